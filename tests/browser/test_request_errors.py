"""Failed htmx requests and polls: the user is told, and keeps the page and their input."""

import pytest
from django.contrib.sessions.models import Session
from playwright.sync_api import Page, expect

from deadletters.models import Note, RecoveryStatus
from queues import upgrading
from tests.support.browser import sign_in, submit_login_form
from tests.support.factories import create_letter, create_user
from tests.support.newer_schema import migrate_to_next_release, reverse_next_release

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True), pytest.mark.usefixtures("operator")]

DRAFT = "An unfinished note"
PROXY_PAGE = "<!doctype html><html><body><h1>Proxy error</h1></body></html>"


@pytest.fixture
def page(open_page) -> Page:
    """Open a letter and type a note without submitting it."""
    page = open_page()
    sign_in(page, "olga", create_letter().get_absolute_url())
    page.get_by_label("New note").fill(DRAFT)
    return page


@pytest.fixture
def polling_page(open_page) -> Page:
    """Open a list, which polls every five seconds. The test advances the clock."""
    create_letter(status=RecoveryStatus.RECOVERING)
    page = open_page()
    page.clock.install()
    sign_in(page, "olga", "/letters/?status=recovering")
    return page


def submit_note(page):
    page.get_by_role("button", name="Add note").click()


def expect_error(page, string_name):
    """Expect the form to show the message with this name in `js_strings.html`, and to keep its input."""
    message = page.locator("#js-strings").get_attribute(f"data-{string_name}")
    expect(page.locator("#notes").get_by_role("alert")).to_have_text(message)
    expect(page.get_by_label("New note")).to_have_value(DRAFT)
    expect(page.get_by_role("button", name="Add note")).to_be_focused()


def test_full_page_responses_are_reported_instead_of_swapped_in(page):
    errors = {200: "unexpected", 400: "invalid", 403: "forbidden", 409: "conflict", 500: "failed", 504: "timeout"}
    statuses = iter(errors)
    page.route(
        "**/notes", lambda route: route.fulfill(status=next(statuses), content_type="text/html", body=PROXY_PAGE)
    )

    for string_name in errors.values():
        submit_note(page)
        expect_error(page, string_name)

    assert "Proxy error" not in page.content()


def test_retry_after_a_lost_response_saves_the_note_once(page):
    page.route("**/notes", lambda route: (route.fetch(), route.abort("connectionreset")), times=1)
    submit_note(page)
    expect_error(page, "offline")

    submit_note(page)

    expect(page.get_by_label("New note")).to_have_value("")
    assert Note.objects.get().text == DRAFT


def test_servers_explanation_is_shown_in_the_form(page, operator):
    operator.groups.clear()

    with page.expect_response("**/notes") as response:
        submit_note(page)

    expect(page.locator("#notes").get_by_role("alert")).to_have_text(response.value.text())
    expect(page.get_by_label("New note")).to_have_value(DRAFT)


def test_input_of_every_form_is_restored_after_signing_in_again(page):
    page.locator("summary", has_text="Assign").click()
    page.get_by_label("Owner").fill("night shift")
    Session.objects.all().delete()

    page.get_by_label("Owner").press("Enter")
    submit_login_form(page, "olga")

    expect(page.get_by_label("New note")).to_have_value(DRAFT)
    expect(page.get_by_label("Owner")).to_have_value("night shift")
    expect(page.get_by_label("Owner")).to_be_visible()


def test_drafts_are_deleted_when_another_user_signs_in(page):
    create_user("vera", "Operators")
    Session.objects.all().delete()

    submit_note(page)
    submit_login_form(page, "vera")

    expect(page.get_by_label("New note")).to_have_value("")
    assert DRAFT not in page.evaluate("JSON.stringify(sessionStorage)")


def test_signing_out_deletes_the_drafts_of_every_tab(page):
    assert DRAFT in page.evaluate("JSON.stringify(sessionStorage)")
    other_tab = page.context.new_page()
    other_tab.goto("/letters/")

    other_tab.get_by_label("Account").click()
    other_tab.get_by_role("button", name="Sign out").click()
    expect(other_tab.get_by_label("Password")).to_be_visible()
    page.reload()

    assert DRAFT not in page.evaluate("JSON.stringify(sessionStorage)")


def test_background_request_does_not_leave_a_page_with_unsaved_input(page):
    Session.objects.all().delete()

    page.locator("summary", has_text="Assign").click()
    page.get_by_label("Owner").focus()  # This loads the owner suggestions.

    expect(page.locator("#poll-status.stale")).to_be_visible()
    expect(page.get_by_label("New note")).to_have_value(DRAFT)


def test_selection_is_restored_after_signing_in_again(open_page):
    create_letter(), create_letter()
    page = open_page()
    sign_in(page, "olga")
    page.locator("[data-select-row]").first.check()
    Session.objects.all().delete()

    page.locator("#selection").get_by_role("button", name="Hold").click()
    submit_login_form(page, "olga")

    expect(page.locator("[data-select-row]:checked")).to_have_count(1)


def test_failing_poll_marks_the_page_as_stale_until_it_succeeds(polling_page):
    polling_page.route("**/newer?*", lambda route: route.abort())
    polling_page.clock.fast_forward(5000)
    expect(polling_page.locator("#poll-status.stale")).to_be_visible()

    polling_page.unroute("**/newer?*")
    polling_page.clock.fast_forward(5000)

    expect(polling_page.locator("#poll-status")).to_be_empty()


def test_poll_says_that_an_upgrade_is_under_way_until_it_ends(polling_page):
    migrate_to_next_release()
    try:
        polling_page.clock.fast_forward(5000)
        expect(polling_page.locator("#poll-status.stale")).to_contain_text(upgrading.get_message())
    finally:
        reverse_next_release()
    polling_page.clock.fast_forward(5000)

    expect(polling_page.locator("#poll-status")).to_be_empty()


def test_poll_redirects_to_the_login_page_when_the_session_ends(polling_page):
    Session.objects.all().delete()

    polling_page.clock.fast_forward(5000)

    expect(polling_page.get_by_label("Password")).to_be_visible()
