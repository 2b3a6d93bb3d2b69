"""The page of a group in a browser: its numbers after a decision, and its chart without colour."""

import pytest
from playwright.sync_api import expect

from tests.support.browser import sign_in
from tests.support.grouping import create_group
from tests.support.urls import get_url

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]


@pytest.fixture
def page(open_page, operator):
    """The page of a group with one letter, which does not renew itself by the clock."""
    page = open_page()
    page.add_init_script("{ const later = setTimeout; window.setTimeout = (f, ms) => ms === 5000 || later(f, ms); }")
    sign_in(page, "olga", get_url("group_detail", create_group()))
    return page


def test_the_numbers_follow_a_decision_at_once(page):
    page.locator("#triage [name=operator_disposition]").select_option("2")
    page.locator("#triage").get_by_role("button", name="Save").click()

    expect(page.locator("#standing")).to_contain_text("Open 0")


def test_builds_in_the_chart_are_woven(page):
    expect(page.locator(".chart .hatch").first).not_to_have_css("stroke", "none")
