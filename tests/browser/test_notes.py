"""A support user writes a note and deletes it."""

import pytest
from playwright.sync_api import expect

from deadletters.base.fields import MAX_NOTE
from deadletters.models import DeadLetter, Note, RecoveryStatus
from tests.support.browser import sign_in
from tests.support.factories import create_letter, create_user

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.slow]


@pytest.mark.parametrize("script", [True, False])
def test_note_on_the_wrong_order_is_deleted(open_page, script):
    create_user("sue", "Support")
    create_letter(subjects=[("order", "42")])
    page = open_page(java_script_enabled=script)
    sign_in(page, "sue", "/subject/?type=order&id=42")
    page.get_by_label("New note").fill("Refunded, see https://help.example/7")
    page.get_by_role("button", name="Add note").click()
    expect(page.get_by_role("link", name="https://help.example/7")).to_be_visible()

    page.get_by_role("link", name="Delete note").click()
    page.get_by_role("button", name="Delete and release").click()

    expect(page.get_by_text("Note deleted.")).to_be_visible()
    expect(page.get_by_role("heading", level=1)).to_contain_text("42")
    assert not Note.objects.exists()
    assert DeadLetter.objects.get().recovery_status == RecoveryStatus.PENDING


@pytest.mark.parametrize("is_on_subject", [True, False])
def test_note_only_keeps_long_text_and_then_confirms_the_note(open_page, is_on_subject):
    create_user("sue", "Support")
    letter = create_letter(subjects=[("order", "42")])
    page = open_page()
    sign_in(page, "sue", "/subject/?type=order&id=42" if is_on_subject else letter.get_absolute_url())
    page.evaluate("() => { const now = Date.now; Date.now = () => now() - 60000; }")  # As after a slow page load.
    field = page.get_by_label("New note")
    field.click()
    page.keyboard.insert_text("x" * (MAX_NOTE + 93))
    page.get_by_role("button", name="Note only").click()
    expect(page.locator("#note-error")).to_be_visible()
    expect(field).to_have_value("x" * (MAX_NOTE + 93))

    field.fill("Called")
    page.get_by_role("button", name="Note only").click()

    expect(page.locator("#toasts")).to_contain_text("Note added")
    expect(field).to_be_focused()
    expect(page.locator("#notes time").first).not_to_contain_text("in ")
    expect(page.locator("#keys [data-shortcut=n]").last).to_contain_text("hold")
