"""The admin in a browser. `open_page` fails these tests on any CSP violation."""

import re

import pytest
from django.urls import reverse
from playwright.sync_api import expect

from deadletters.models import DeadLetter, FailureGroup, OperatorAction
from queues.models import DeliveryLogEntry, InboxMessage, OutboxMessage, PerspectiveEvent
from tests.support.admin_rows import ADMIN_MODELS, admin_url, create_admin_rows
from tests.support.browser import find_accessibility_problems, open_menu
from tests.support.factories import NOON, PASSWORD, create_letter, create_user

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
    page.get_by_role("button", name="Save", exact=True).first.click()
    expect(page.locator(".messagelist .success")).to_be_visible()
    assert model.objects.only("owner").get().owner == "ann"


@pytest.mark.parametrize("width", [1280, 390])
def test_superuser_can_edit_policies_and_open_the_schedule(open_page, rows, width):
    create_user("root", is_staff=True, is_superuser=True)
    page = open_page(viewport={"width": width, "height": 900})
    sign_in(page, "root")

    for name in ("periodictask", "intervalschedule", "crontabschedule"):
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


@pytest.fixture
def desktop(open_page):
    """A superuser's page, in a window of 1440 by 900 pixels and the time zone of Tokyo."""
    create_user("root", is_staff=True, is_superuser=True)
    page = open_page(viewport={"width": 1440, "height": 900}, timezone_id="Asia/Tokyo", locale="en-GB")
    sign_in(page, "root")
    return page


def test_lists_fit_the_window_with_long_names_and_errors(desktop, rows):
    name = "shop.fulfilment.tasks." + "ReserveStock" * 12
    error = "shop.carriers.CarrierBusy: GET https://carrier.example/" + "slots/" * 200
    create_letter(error=error, message_type=name, subjects=[("order", "1234-" * 30)], owner="fulfilment" * 8)
    InboxMessage.objects.update(message_type=name, error=error)
    OutboxMessage.objects.update(message_type=name, destination=name, error=error)
    PerspectiveEvent.objects.update(perspective_name=name, error=error)
    DeliveryLogEntry.objects.update(message_type=name, failure_message=error, outcome="worker_lost")

    for model in (DeadLetter, InboxMessage, OutboxMessage, PerspectiveEvent, DeliveryLogEntry):
        desktop.goto(admin_url(model, "changelist"))
        table = desktop.get_by_role("table").filter(has=desktop.get_by_role("columnheader", name="Error"))
        expect(table.get_by_role("columnheader").last).to_be_in_viewport(ratio=0.99)
        expect(desktop.get_by_role("search", name="Filter")).to_be_in_viewport()
        assert table.get_by_role("row").nth(1).bounding_box()["height"] < 110, model


def test_letter_is_edited_in_the_admin_without_scrolling(desktop):
    letter = create_letter(error="ValueError: " + "x" * 2_000)
    desktop.goto(letter.get_absolute_url())

    open_menu(desktop)
    desktop.get_by_role("link", name="Open in the admin").click()

    save = desktop.get_by_role("button", name="Save", exact=True).first
    expect(save).to_be_in_viewport(ratio=1)
    expect(desktop.get_by_role("textbox", name="Comment")).to_be_in_viewport(ratio=1)
    desktop.get_by_role("textbox", name="Owner").fill("ann")
    save.click()
    expect(desktop.get_by_role("cell", name="ann", exact=True)).to_be_visible()


def test_dashboard_and_admin_each_name_their_time_zone(desktop, settings):
    settings.TIME_ZONE = "America/Chicago"
    letter = create_letter(dead_lettered_at=NOON)

    desktop.goto(letter.get_absolute_url())
    expect(desktop.get_by_role("region", name="Details")).to_contain_text("21:00:00 GMT+9")
    for url in (admin_url(DeadLetter, "changelist"), admin_url(DeadLetter, "change", letter.pk)):
        desktop.goto(url)
        expect(desktop.get_by_role("main").get_by_text("America/Chicago")).to_be_in_viewport()
        expect(desktop.get_by_role("main")).to_contain_text(re.compile(r"06:00|6 a\.m\."))
