"""The admin in a browser. `open_page` fails these tests on any CSP violation."""

import pytest
from django.urls import reverse
from playwright.sync_api import expect

from deadletters.models import DeadLetter, FailureGroup, OperatorAction
from tests.support.admin_rows import ADMIN_MODELS, admin_url, create_admin_rows
from tests.support.browser import find_accessibility_problems
from tests.support.factories import PASSWORD, create_user

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

COLOURS = """[
    getComputedStyle(document.querySelector("#header") ?? document.documentElement).backgroundColor,
    getComputedStyle(document.querySelector(".brand .icon")).color,
]"""


@pytest.fixture
def rows():
    return create_admin_rows()


def sign_in(page, name):
    page.goto(reverse("admin:index"))
    page.get_by_label("Username").fill(name)
    page.get_by_label("Password").fill(PASSWORD)
    page.get_by_role("button", name="Sign in").click()
    expect(page.locator("#user-tools")).to_be_visible()


def test_operator_can_browse_every_model_and_edit_owners(open_page, rows):
    create_user("olga", "Operators", is_staff=True)
    page = open_page()
    sign_in(page, "olga")

    expect(page.locator("#content-main .model-deadletter")).to_be_visible()
    for model in ADMIN_MODELS:
        page.goto(admin_url(model, "changelist"))
        expect(page.locator("#changelist")).to_be_visible()
        page.goto(admin_url(model, "change", rows[model]))
        expect(page.locator("#content-main form")).to_be_visible()
    _assign(page, DeadLetter, rows)
    _assign(page, FailureGroup, rows)
    assert [action.after["owner"] for action in OperatorAction.objects.filter(reason="by hand")] == ["ann", "ann"]


@pytest.mark.parametrize("theme", ["light", "dark"])
def test_admin_has_the_dashboards_theme_and_leads_back(open_page, rows, theme):
    create_user("root", is_staff=True, is_superuser=True)
    page = open_page(color_scheme="dark" if theme == "light" else "light")
    page.add_init_script(f"localStorage.setItem('deadletters-theme', '{theme}')")
    sign_in(page, "root")

    for url in (page.url, admin_url(DeadLetter, "changelist"), admin_url(DeadLetter, "change", rows[DeadLetter])):
        page.goto(url)
        assert [problem for problem in find_accessibility_problems(page) if "color-contrast" in problem] == []
    background, accent = page.evaluate(COLOURS)
    page.get_by_role("link", name="Back to the dashboard").click()

    expect(page.get_by_role("link", name="Overview")).to_have_attribute("aria-current", "page")
    assert page.evaluate(COLOURS) == [background, accent]


def _assign(page, model, rows):
    page.goto(admin_url(model, "change", rows[model]))
    page.locator("#id_owner").fill("ann")
    page.locator("#id_reason").fill("by hand")
    page.get_by_role("button", name="Save", exact=True).click()
    expect(page.locator(".messagelist .success")).to_be_visible()
    assert model.objects.only("owner").get().owner == "ann"


@pytest.mark.parametrize("width", [1280, 390])
def test_superuser_can_edit_policies_and_open_the_schedule(open_page, rows, width):
    create_user("root", is_staff=True, is_superuser=True)
    page = open_page(viewport={"width": width, "height": 900})
    sign_in(page, "root")

    for name in ("periodictask", "intervalschedule", "crontabschedule", "clockedschedule", "solarschedule"):
        page.goto(reverse(f"admin:django_celery_beat_{name}_changelist"))
        expect(page.locator("#changelist")).to_be_visible()
        page.goto(reverse(f"admin:django_celery_beat_{name}_add"))
        expect(page.get_by_role("button", name="Save", exact=True)).to_be_visible()
    page.goto(reverse("admin:deadletters_recoverypolicy_changelist"))
    page.locator("#result_list th a").first.click()
    page.get_by_label("First delay (seconds)").fill("120")
    page.get_by_role("button", name="Preview").click()
    expect(page.locator("#policy-letters")).to_be_visible()
    expect(page.get_by_label("First delay (seconds)")).to_have_value("120")
    page.get_by_role("button", name="Save", exact=True).click()
    expect(page.locator(".messagelist .success")).to_be_visible()
    assert OperatorAction.objects.filter(action="policy_changed").exists()
