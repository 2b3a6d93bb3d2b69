"""Typed text is kept until the server has stored it, and no longer."""

import pytest
from django.contrib.sessions.models import Session
from playwright.sync_api import Page, expect

from deadletters.models import FailureGroup, Note
from tests.support.browser import sign_in, submit_login_form
from tests.support.factories import create_letter
from tests.support.grouping import create_group

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True), pytest.mark.usefixtures("operator")]

DRAFT = "An unfinished note"
LOGIN_FORM = "<form>The project's own login page</form>"


@pytest.fixture
def letter():
    return create_letter()


@pytest.fixture
def page(open_page, letter) -> Page:
    """Open a letter and type a note without submitting it."""
    page = open_page()
    sign_in(page, "olga", letter.get_absolute_url())
    page.get_by_label("New note").fill(DRAFT)
    return page


def submit_note(page):
    page.get_by_role("button", name="Add note").click()


def type_owner(page):
    """Type into the Assign form, and return the URL to which it is submitted."""
    page.locator("summary", has_text="Assign").click()
    page.get_by_label("Owner").fill("night shift")
    return page.get_by_label("Owner").evaluate("field => field.form.getAttribute('action')")


def test_note_is_kept_when_middleware_redirects_to_the_login_page(page):
    page.route("**/notes", lambda route: route.fulfill(status=302, headers={"Location": "/accounts/login/"}))
    Session.objects.all().delete()

    submit_note(page)
    expect(page.locator("#notes").get_by_role("alert")).to_contain_text("signed out")
    page.reload()
    submit_login_form(page, "olga")

    expect(page.get_by_label("New note")).to_have_value(DRAFT)


@pytest.mark.parametrize(("status", "body"), [(200, LOGIN_FORM), (204, "")], ids=["login form", "no content"])
def test_response_from_another_server_is_not_a_success(page, status, body):
    page.route("**/notes", lambda route: route.fulfill(status=status, content_type="text/html", body=body))

    submit_note(page)
    expect(page.locator("#notes").get_by_role("alert")).to_contain_text("signed out")
    page.reload()

    expect(page.get_by_label("New note")).to_have_value(DRAFT)


def test_older_note_with_the_same_text_does_not_delete_the_draft(page, letter):
    Note.objects.create(dead_letter=letter, text=DRAFT, author="vera")

    page.reload()

    expect(page.get_by_label("New note")).to_have_value(DRAFT)


def test_draft_is_deleted_when_its_note_appears_after_a_lost_response(page):
    page.route("**/notes", lambda route: (route.fetch(), route.abort("connectionreset")))
    submit_note(page)
    expect(page.locator("#notes").get_by_role("alert")).to_be_visible()

    page.reload()

    expect(page.locator("#notes .text")).to_have_text(DRAFT)
    expect(page.get_by_label("New note")).to_have_value("")


@pytest.mark.parametrize("button", ["Add note", "Note only"])
def test_draft_is_deleted_although_its_note_is_shown_masked(page, button):
    page.get_by_label("New note").fill("It works with password=" + "x" * 12)

    page.get_by_role("button", name=button).click()
    expect(page.locator("#notes li")).to_have_count(1)
    page.reload()

    expect(page.get_by_label("New note")).to_have_value("")


@pytest.mark.parametrize(("sent", "result"), [(DRAFT, "#notes li"), (" ", "#note-error")], ids=["saved", "rejected"])
def test_text_typed_during_the_request_is_kept(page, sent, result):
    field = page.get_by_label("New note")
    field.fill(sent)
    page.route("**/notes", lambda route: (field.fill("A second thought"), route.continue_()))

    submit_note(page)

    expect(page.locator(result)).to_be_visible()
    expect(field).to_have_value("A second thought")
    page.reload()
    expect(field).to_have_value("A second thought")


def test_input_is_restored_after_another_page_has_answered_a_plain_form(open_page):
    url = create_group().get_absolute_url()
    page = open_page()
    sign_in(page, "olga", url)
    action = type_owner(page)
    page.route(action, lambda route: route.fulfill(content_type="text/html", body=LOGIN_FORM), times=1)

    page.get_by_label("Owner").press("Enter")
    expect(page.get_by_text("own login page")).to_be_visible()
    page.goto(url)
    expect(page.get_by_label("Owner")).to_have_value("night shift")

    with page.expect_navigation():
        page.get_by_label("Owner").press("Enter")
    assert FailureGroup.objects.get().owner == "night shift"
    assert "night shift" not in page.evaluate("JSON.stringify(sessionStorage)")
    expect(page.locator("#toasts")).not_to_contain_text("restored")
