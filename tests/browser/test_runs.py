"""Recovery runs in a real browser, with and without JavaScript."""

import re

import pytest
from playwright.sync_api import expect

from deadletters.base.filters.selection import Letters
from deadletters.groups import rollup
from deadletters.models import DeadLetter, RecoveryRun, RecoveryStatus
from deadletters.recovery.dispatcher import dispatch_runs
from deadletters.recovery.services import prepare
from queues import send
from tests.support.browser import find_accessibility_problems, sign_in
from tests.support.budgets import AMPLE_SECONDS
from tests.support.factories import create_letter, create_run
from tests.support.protocol import RemoteWorker
from tests.support.runs import OrderHandler, dead_letter_messages, drain_inbox, run_to_completion

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]


@pytest.mark.parametrize("javascript", [True, pytest.param(False, marks=pytest.mark.slow)])
def test_group_is_recovered_in_three_clicks_from_the_overview(open_page, operator, handlers, javascript):
    handler = OrderHandler()
    dead_letter_messages(8)
    rollup.roll_up()
    handler.fix()
    page = open_page(java_script_enabled=javascript)
    sign_in(page, "olga", "/")

    page.get_by_role("link", name=re.compile("ValueError|no such order")).first.click()
    page.wait_for_url("**/groups/*/")
    page.get_by_role("button", name="Recover").first.click()
    expect(page.locator("[data-warning=failing_now]")).to_be_visible()
    page.get_by_role("button", name="Recover 8 letters").click()

    expect(page.locator("#progress")).to_be_visible()
    dispatch_runs(AMPLE_SECONDS)
    if not javascript:
        page.get_by_role("link", name="Refresh").click()
    expect(page.locator("#items .outcome-sent")).to_have_count(5)
    expect(page.get_by_role("button", name="End the wait")).to_be_visible()

    run_to_completion(RecoveryRun.objects.get().pk)
    if not javascript:
        page.get_by_role("link", name="Refresh").click()
    expect(page.locator("#items .outcome-recovered")).to_have_count(8)
    expect(page.locator("#run[hx-trigger]")).to_have_count(0)
    assert set(DeadLetter.objects.values_list("recovery_status", flat=True)) == {RecoveryStatus.RECOVERED}


def test_letters_are_patched_after_a_preview(open_page, lead, handlers):
    handler = OrderHandler()
    send("test.N", {"zip": 1})
    drain_inbox()
    handler.fix()
    page = open_page()
    sign_in(page, "lea", "/letters/")
    page.locator("tbody [name=letter]").check()
    page.locator("button[formaction$='/runs/prepare']").first.click()

    page.get_by_text("More", exact=True).click()
    page.get_by_role("link", name="Edit payloads").click()
    page.get_by_label("JSON Patch").fill('[{"op": "move", "from": "/zip", "path": "/postcode"}]')
    page.get_by_role("button", name="Preview").click()
    expect(page.locator("#dry-run ins")).to_contain_text("postcode")
    assert find_accessibility_problems(page) == []
    page.get_by_role("button", name="Save patch").click()
    page.get_by_text("Advanced").click()
    assert find_accessibility_problems(page) == []
    page.get_by_role("button", name="Recover 1 letter").click()
    expect(page.locator("#progress")).to_be_visible()

    run_to_completion(RecoveryRun.objects.get().pk)
    assert handler.payloads == [{"postcode": 1}]


def test_note_that_was_added_on_the_same_page_does_not_stop_a_recovery(open_page, operator, handlers):
    OrderHandler()
    dead_letter_messages(1)
    page = open_page()
    sign_in(page, "olga", DeadLetter.objects.get().get_absolute_url())
    page.get_by_label("New note").fill("Fixed.")
    page.get_by_role("button", name="Add note").click()
    expect(page.locator("#notes .text")).to_have_text("Fixed.")

    page.get_by_role("button", name="Recover", exact=True).click()

    expect(page.locator("#state .state-recovering")).to_be_visible()


def test_buttons_of_a_review_do_not_break_words_on_a_phone(open_page, lead):
    run = RecoveryRun.objects.get(pk=prepare(user=lead, scope=Letters(ids=[RemoteWorker().fail().pk])))
    page = open_page(viewport={"width": 390, "height": 800})
    sign_in(page, "lea", run.get_absolute_url())

    page.get_by_text("More", exact=True).click()
    lines = page.get_by_role("link", name="Choose destination").evaluate(
        """link => {
            const range = new Range(), text = link.firstChild, start = text.data.indexOf("destination");
            range.setStart(text, start);
            range.setEnd(text, start + "destination".length);
            return range.getClientRects().length;
        }"""
    )

    assert lines == 1


def test_choice_to_skip_survives_reading_all_notes(open_page, operator):
    letters = [create_letter() for _ in range(12)]
    for letter in letters[:11]:
        letter.notes.create(text="Paid by phone", author="vera")
    page = open_page()
    sign_in(page, "olga", create_run(letters).get_absolute_url())
    skip = page.get_by_label("Skip 11 letters")
    skip.check()

    page.locator("#noted-letters [rel=next]").click()

    expect(page.locator("#noted-letters li")).to_have_count(1)
    expect(skip).to_be_checked()


def test_note_form_holds_its_letter(open_page, operator):
    letter = create_letter()
    page = open_page()
    sign_in(page, "olga", letter.get_absolute_url())
    page.goto(f"{page.url}#notes")  # As in the links of a review.
    page.get_by_label("New note").fill("Paid by phone")

    page.get_by_role("button", name="Add note").click()

    expect(page.locator("[data-wait=inspect]")).to_be_visible()
    expect(page.get_by_label("New note")).to_be_empty()
    assert letter.notes.count() == 1


@pytest.mark.parametrize("javascript", [True, False])
def test_start_button_follows_the_option_to_include_held_letters(open_page, operator, javascript):
    run = create_run([create_letter(), create_letter(), create_letter(status=RecoveryStatus.HELD)])
    page = open_page(java_script_enabled=javascript)
    sign_in(page, "olga", run.get_absolute_url())
    label = page.locator("#start-label")
    expect(label).to_have_text("Recover 2 letters")

    page.get_by_label("Include held letters").check()

    if javascript:
        expect(label).to_have_text("Recover 3 letters")
        expect(page.get_by_role("heading", level=1)).to_contain_text("Recover 3 letters")
        expect(page.locator("#reasons")).to_have_count(0)
    else:
        expect(label).to_have_css("font-size", "0px")
