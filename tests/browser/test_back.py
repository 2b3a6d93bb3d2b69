"""Going back leads to pages that are there, and sends nothing again."""

import pytest
from django.apps import apps
from playwright.sync_api import expect

from deadletters.bootstrap import create_auth_groups
from tests.support.browser import sign_in
from tests.support.factories import create_letter, create_user

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]


def test_back_after_a_filter_is_the_page_as_it_was_with_all_that_works_on_it(open_page):
    create_auth_groups(apps.get_app_config("deadletters"), using="default")
    create_user("olga", "Operators")
    create_letter()
    page = open_page()
    sign_in(page, "olga", "/letters/?status=held")
    box, state = page.locator("#search"), page.locator("#choose-status")

    def shows(name):
        expect(box).to_have_value(f"status:{name}")
        expect(state).to_have_value(name)
        expect(page).to_have_title(f"Dead letters (Status: {name.capitalize()}) · Deadletters")
        page.keyboard.press("?")
        expect(page.get_by_role("dialog", name="Keyboard shortcuts")).to_be_visible()
        page.keyboard.press("Escape")

    shows("held")
    state.select_option("open")
    page.wait_for_url("**/letters/?status=open")
    shows("open")
    page.go_back()
    shows("held")
    page.go_forward()
    shows("open")
