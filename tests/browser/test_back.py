"""Going back leads to pages that are there, and sends nothing again."""

import pytest
from django.apps import apps
from playwright.sync_api import expect

from deadletters.bootstrap import create_auth_groups
from deadletters.models import OperatorAction
from tests.support.browser import open_hold_confirmation, sign_in
from tests.support.factories import create_letter, create_user

pytestmark = pytest.mark.django_db(transaction=True)


@pytest.mark.parametrize("script", [True, False], ids=["script", "no script"])
def test_back_from_what_was_done_to_many_shows_what_was_asked_and_then_the_list(open_page, script):
    create_auth_groups(apps.get_app_config("deadletters"), using="default")
    create_user("olga", "Operators")
    for _ in range(2):
        create_letter()
    page = open_page(java_script_enabled=script)
    open_hold_confirmation(page, "olga")
    page.get_by_role("button", name="Hold 1 letter").click()
    expect(page.locator(".messages")).to_contain_text("Held 1 of 1 letter.")
    done = OperatorAction.objects.count()

    page.go_back()
    expect(page.get_by_role("heading", level=1)).to_contain_text("Hold 1 letter")
    page.go_back()
    expect(page.get_by_role("heading", level=1)).to_have_text("Dead letters")
    page.go_forward()
    expect(page.get_by_role("heading", level=1)).to_contain_text("Hold 1 letter")
    expect(page.get_by_role("button", name="Hold 1 letter")).to_have_count(0)
    assert OperatorAction.objects.count() == done


@pytest.mark.parametrize("script", [True, False], ids=["script", "no script"])
def test_back_from_an_edit_shows_what_was_typed_and_its_difference_and_sends_nothing(open_page, script):
    create_auth_groups(apps.get_app_config("deadletters"), using="default")
    create_user("lea", "Leads")
    letter = create_letter(payload='{"city": "Bonn"}')
    page = open_page(java_script_enabled=script)
    sign_in(page, "lea", f"/letters/{letter.pk}/edit")
    page.locator("textarea[name=text]").fill('{"city": "Ulm"}')
    page.locator("[name=reason]").fill("the city")
    page.get_by_role("button", name="Show the difference").click()
    expect(page.get_by_role("heading", level=2).first).to_have_text("Difference to the present payload")

    page.get_by_role("link", name="Cancel").click()
    page.go_back()
    expect(page.get_by_role("heading", level=2).first).to_have_text("Difference to the present payload")
    expect(page.locator("textarea[name=text]")).to_have_value('{"city": "Ulm"}')
    expect(page.locator("[name=reason]")).to_have_value("the city")
    page.go_back()
    expect(page.locator("textarea[name=text]")).to_be_visible()
    page.go_forward()
    page.get_by_role("button", name="Save", exact=True).click()
    expect(page.locator(".messages")).to_contain_text("Saved as version 2.")
    done = OperatorAction.objects.count()

    page.go_back()
    expect(page.locator(".notice")).to_contain_text("was sent, or is not kept any more")
    expect(page.locator("textarea[name=text]")).to_have_value('{\n  "city": "Ulm"\n}')
    assert OperatorAction.objects.count() == done == 1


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
