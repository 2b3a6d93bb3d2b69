"""A release by filter keeps the hold of a note, and deleting the note ends that hold only on request."""

import pytest

from deadletters.base.permissions import ADD_NOTE, PURGE
from deadletters.letters.services import bulk_triage, change_letter, recover
from deadletters.lifecycle.rules import HELD, OPEN, RECOVERING, Event
from deadletters.lifecycle.transitions import apply_event
from deadletters.models import DeadLetter, HoldReason, Note, OperatorAction
from deadletters.notes.services import add_note_and_hold
from deadletters.recovery.restores import hold_backup
from queues.core.outcomes import Terminal
from tests.db.conftest import configure as configure
from tests.db.erasure.test_erasure import erase
from tests.db.recovery.test_noted_letters import deploy_and_wait
from tests.db.recovery.test_pausing import get_decision
from tests.db.recovery.test_pausing import shop as shop
from tests.db.recovery.test_scheduled_runs import BillingShop
from tests.support.bulk import confirm, request_confirmation
from tests.support.factories import create_letter, create_user
from tests.support.html import get_text, select
from tests.support.scheduling import refreshed
from tests.support.shell import run
from tests.support.teams import join
from tests.support.urls import get_url
from tests.web.notes.test_holds import ORDER, TEXT, in_bulk, on_letter, on_subject
from tests.web.notes.test_holds import support as support

pytestmark = pytest.mark.django_db


def release_by_command(_page):
    result = run("release", "--all", "--source", "inbox", "--yes")
    assert result.code == 0
    return result.err


def release_on_page(page):
    confirmation = request_confirmation(page, "release", scope="matching", filter="status=held")
    assert select(confirmation, "#noted")
    assert not select(confirmation, "#skipped, #bulk-confirm button[disabled]")
    return get_text(page.get(confirm(page, confirmation).url), ".messages")


def get_deletion_url(note):
    return get_url("note_delete", note) + ("?type=order&id=7" if note.subject_key else "")


def offers_release(client, note):
    return bool(select(client.get(get_deletion_url(note)), "button[name=release]"))


def delete(client, note, *, release=True):
    response = client.post(get_deletion_url(note), {"release": "on"} if release else {}, follow=True)
    assert not Note.objects.filter(pk=note.pk).exists()
    return get_text(response, ".messages")


@pytest.mark.parametrize("is_noted_first", [True, False])
@pytest.mark.parametrize("release", [release_by_command, release_on_page])
def test_release_by_filter_skips_and_counts_the_noted_letters(shop, page, support, release, is_noted_first):
    refunded, other = shop.fail(ConnectionRefusedError(), count=2)
    if is_noted_first:
        on_letter(support, refunded)
    run("hold", "--all", "--source", "inbox", "--yes")
    if not is_noted_first:
        on_letter(support, refunded)

    output = release(page)
    assert refreshed(other).recovery_status == OPEN
    deploy_and_wait(shop)

    assert shop.calls == 1
    assert refreshed(refunded).recovery_status == HELD
    assert get_decision(refunded).needs_attention
    assert "1 held by a note" in output


@pytest.mark.parametrize("add_note", [on_subject, in_bulk])
def test_release_by_id_ends_the_hold_of_a_note(support, add_note):
    letter = create_letter(subjects=ORDER)
    add_note(support, letter)

    release_by_command(None)
    assert refreshed(letter).recovery_status == HELD
    run("release", letter.pk)

    assert refreshed(letter).recovery_status == OPEN


def test_selected_letter_is_released_after_a_warning_about_its_note(page):
    letter = create_letter()
    on_letter(page, letter)

    confirmation = request_confirmation(page, "release", scope="selected", letter=[letter.pk])
    confirm(page, confirmation)

    assert select(confirmation, "#noted")
    assert refreshed(letter).recovery_status == OPEN


def test_release_by_filter_ends_the_holds_that_no_note_is_behind(support):
    note_only, overruled, deleted = (create_letter() for _ in range(3))
    on_letter(support, note_only, note_only=True)
    on_letter(support, overruled)
    run("release", overruled.pk)
    on_letter(support, deleted)
    delete(support, deleted.notes.get(), release=False)
    apply_event([note_only.pk, overruled.pk], Event.HOLD, HoldReason.INSPECT)

    release_by_command(None)

    assert not DeadLetter.objects.filter(recovery_status=HELD).exists()


@pytest.mark.parametrize("action", ["note_hold", "hold_noted"])
def test_hold_whose_audit_entry_names_no_note_is_skipped_and_not_offered(support, action):
    letter = create_letter()
    on_letter(support, letter, note_only=True)
    apply_event([letter.pk], Event.HOLD, HoldReason.INSPECT)
    OperatorAction.objects.create(actor="sue", action=action, dead_letter_id=letter.pk)

    release_by_command(None)
    message = delete(support, Note.objects.get())

    assert refreshed(letter).recovery_status == HELD
    assert "1 letter stays held" in message


def test_release_by_filter_keeps_the_hold_of_a_recovery_that_got_a_note(shop, operator, support):
    (letter,) = shop.fail(Terminal("declined"))
    recover(dead_letter_id=letter.pk, user=operator)
    on_letter(support, letter)

    release_by_command(None)
    shop.fail(Terminal("declined"), count=0)
    release_by_command(None)

    assert refreshed(letter).recovery_status == HELD


@pytest.mark.parametrize(("release", "status"), [(True, OPEN), (False, HELD)])
@pytest.mark.parametrize("add_note", [on_letter, on_subject, in_bulk])
def test_author_who_deletes_a_note_chooses_whether_to_release_its_letter(support, add_note, release, status):
    letter = create_letter(subjects=ORDER)
    add_note(support, letter)
    note = Note.objects.get()
    assert offers_release(support, note)

    message = delete(support, note, release=release)

    assert refreshed(letter).recovery_status == status
    assert ("Released 1 letter" if release else "1 letter stays held") in message
    assert OperatorAction.objects.filter(action="triage", actor="sue", dead_letter_id=letter.pk).exists() == release


def test_letter_that_a_deletion_has_released_follows_its_policy(shop, support):
    (letter,) = shop.fail(ConnectionRefusedError())
    on_letter(support, letter)
    run("hold", "--all", "--source", "inbox", "--yes")
    release_by_command(None)

    delete(support, Note.objects.get())
    deploy_and_wait(shop)

    assert shop.calls == 1


def test_only_the_last_note_behind_a_hold_releases_it(support, operator):
    letter = create_letter(subjects=ORDER)
    on_subject(support, letter)
    on_letter(support, letter)
    first, second = Note.objects.order_by("pk")

    assert not offers_release(support, first)
    assert "1 letter stays held" in delete(support, first)
    assert refreshed(letter).recovery_status == HELD
    delete(support, second)

    assert refreshed(letter).recovery_status == OPEN


def test_note_that_an_operator_has_overruled_does_not_keep_a_later_hold(support, operator):
    letter = create_letter()
    add_note_and_hold(dead_letter_id=letter.pk, text="Checking", user=operator)
    run("release", letter.pk)
    on_letter(support, letter)

    delete(support, Note.objects.get(text=TEXT))

    assert refreshed(letter).recovery_status == OPEN


@pytest.mark.parametrize("reason", [HoldReason.INSPECT, HoldReason.RESTORED, HoldReason.REFUSED])
def test_deletion_leaves_the_hold_that_the_letter_had_before(support, reason):
    letter = create_letter()
    apply_event([letter.pk], Event.HOLD, reason)
    on_letter(support, letter)

    message = delete(support, Note.objects.get())

    assert (refreshed(letter).recovery_status, refreshed(letter).hold_reason) == (HELD, reason)
    assert "1 letter stays held" in message
    assert "Released" not in message


def by_operator(letter, operator, _support):
    change_letter(dead_letter_id=letter.pk, user=operator, action="hold")


def by_restore(_letter, operator, _support):
    hold_backup(user=operator)


def by_reopening(letter, operator, _support):
    for action in ("hold", "give_up", "reopen"):
        change_letter(dead_letter_id=letter.pk, user=operator, action=action)


@pytest.mark.parametrize("hold_again", [by_operator, by_restore, by_reopening])
def test_deletion_leaves_a_hold_that_was_placed_after_the_note(support, operator, hold_again):
    letter = create_letter()
    on_letter(support, letter)
    hold_again(letter, operator, support)

    message = delete(support, Note.objects.get(text=TEXT))

    assert refreshed(letter).recovery_status == HELD
    assert "1 letter stays held" in message


def test_new_note_cannot_release_a_hold_that_was_kept_on_purpose(support, page):
    letter = create_letter()
    on_letter(page, letter)
    delete(page, Note.objects.get(), release=False)
    on_letter(support, letter)

    delete(support, Note.objects.get())

    assert refreshed(letter).recovery_status == HELD


def test_deletion_spares_a_running_recovery_the_hold(shop, operator, support):
    (letter,) = shop.fail(Terminal("declined"))
    recover(dead_letter_id=letter.pk, user=operator)
    on_letter(support, letter)

    delete(support, Note.objects.get())
    assert refreshed(letter).recovery_status == RECOVERING
    shop.fail(Terminal("declined"), count=0)

    assert refreshed(letter).recovery_status == OPEN


@pytest.mark.parametrize(("is_lead", "status"), [(True, OPEN), (False, HELD)])
def test_releasing_for_another_users_note_needs_the_recover_permission(support, signed_in, stranger, is_lead, status):
    letter = create_letter(source_table="billing")
    on_letter(support, letter)
    user = create_user("lea", "Leads") if is_lead else join(stranger, ["billing"], PURGE)

    delete(signed_in(user), Note.objects.get())

    assert refreshed(letter).recovery_status == status


def test_author_releases_only_the_letters_of_their_sources(signed_in, stranger):
    billing, payroll = (create_letter(source_table=source) for source in ("billing", "payroll"))
    author = create_user("sam-before", "Support")
    author.username = stranger.username
    ids = [billing.pk, payroll.pk]
    bulk_triage(user=author, ids=ids, action="note", changes={"text": TEXT}, description="", hold_noted=True)

    delete(signed_in(join(stranger, ["billing"], ADD_NOTE)), billing.notes.get())

    assert refreshed(billing).recovery_status == OPEN
    assert refreshed(payroll).recovery_status == HELD


def test_note_on_a_scheduled_call_takes_the_hold_of_its_older_calls_with_it(settings, handlers, operator, page):
    BillingShop(settings).fail_runs([7, 7, 7])
    newest = DeadLetter.objects.latest("first_dead_lettered_at")
    note, hold = add_note_and_hold(dead_letter_id=newest.pk, user=operator, text=TEXT)
    assert hold.held == 3

    assert "3 held by a note" in run("release", "--all", "--status", "held", "--yes").err
    delete(page, note)

    assert not DeadLetter.objects.filter(hold_reason=HoldReason.INSPECT).exists()


def test_deletion_says_that_an_erasure_still_holds_the_letter(client):
    lead = create_user("lea", "Leads")
    letter = create_letter(subjects=[("customer", "ash"), ("customer", "birch")])
    note, _hold = add_note_and_hold(dead_letter_id=letter.pk, user=lead, text=TEXT)
    erase(lead, "ash")
    client.force_login(lead)

    assert "1 letter stays held" in delete(client, note)
    assert refreshed(letter).hold_reason == HoldReason.ERASED
