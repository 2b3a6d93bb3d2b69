"""Finding a subject, annotating it and acting on its letters in a browser."""

import pytest
from playwright.sync_api import expect

from deadletters.groups import rollup
from deadletters.models import DeadLetter, RecoveryRun, RecoveryStatus
from tests.support.browser import find_accessibility_problems, find_overflow, sign_in
from tests.support.factories import create_letter, create_user

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True), pytest.mark.usefixtures("operator")]

ORDER_ID = "a/../b?c=d&e#f%2F אבג 🦆 <b>\"'"


@pytest.mark.parametrize(
    "script", [True, pytest.param(False, marks=pytest.mark.slow)], ids=["with JavaScript", "without JavaScript"]
)
def test_order_is_found_annotated_and_recovered(open_page, script):
    for number in range(3):
        create_letter(subjects=[("order", ORDER_ID), ("line", str(number))])
    create_letter(subjects=[("order", f"{ORDER_ID} 2")])
    rollup.roll_up()
    page = open_page(java_script_enabled=script)
    sign_in(page, "olga", "/subjects/")

    page.get_by_role("searchbox").fill(f"order {ORDER_ID}")
    page.get_by_role("button", name="Search").click()
    expect(page.get_by_role("heading", level=1)).to_have_text(f"order {ORDER_ID}")
    expect(page.locator(".event-dead-lettered")).to_have_count(3)
    expect(page.locator("#subject-header .subject")).to_have_count(3)

    page.get_by_label("New note").fill("refunded")
    page.get_by_role("button", name="Note only").click()
    expect(page.locator("#notes .text")).to_have_text("refunded")

    page.get_by_role("button", name="Recover 3 letters").click()
    page.wait_for_url("**/runs/*/")
    assert RecoveryRun.objects.get().snapshot_size == 3


def test_new_failure_appears_while_a_note_is_being_written(open_page):
    create_letter(subjects=[("order", "42")])
    page = open_page()
    sign_in(page, "olga", "/subject/?type=order&id=42")
    page.get_by_label("New note").fill("draft")

    create_letter(subjects=[("order", "42")], error="OSError: disk full")

    page.locator("#timeline").get_by_text("disk full").wait_for()
    expect(page.get_by_label("New note")).to_have_value("draft")


def test_open_letters_are_held_after_confirmation(open_page):
    letters = {create_letter(subjects=[("order", "42")]) for _ in range(2)}
    create_letter(subjects=[("order", "43")])
    rollup.roll_up()
    page = open_page()
    sign_in(page, "olga", "/subject/?type=order&id=42")

    page.get_by_text("More", exact=True).click()
    page.get_by_role("button", name="Hold 2 letters").click()
    page.wait_for_url("**/letters/**")
    page.get_by_role("button", name="Hold 2 letters").click()

    expect(page.locator(".messages .success")).to_be_visible()
    assert set(DeadLetter.objects.filter(recovery_status=RecoveryStatus.HELD)) == letters


def test_erasure_continues_by_itself_until_it_has_finished(open_page, monkeypatch):
    monkeypatch.setattr("deadletters.erasure.services.REQUEST_SECONDS", 0.5)
    create_user("lea", "Leads")
    create_letter(subjects=[("order", "42")])
    recovering = create_letter(subjects=[("order", "42")], status=RecoveryStatus.RECOVERING)
    rollup.roll_up()
    page = open_page(viewport={"width": 390, "height": 800})
    sign_in(page, "lea", "/subject/?type=order&id=42")

    page.get_by_text("More", exact=True).click()
    page.get_by_role("link", name="Erase").click()
    page.get_by_label("Comment").fill("request")
    assert find_accessibility_problems(page) == find_overflow(page) == []
    page.get_by_role("button", name="Erase order 42").click()

    page.locator("#erased").wait_for()
    assert find_accessibility_problems(page) == find_overflow(page) == []
    assert list(DeadLetter.objects.all()) == [recovering]
