"""A note holds the letters that it is about, so that no policy or deploy repeats work that was done by hand."""

import pytest
from django.urls import reverse

from deadletters.base.permissions import ADD_NOTE
from deadletters.letters.services import bulk, change_letter, recover
from deadletters.lifecycle.rules import GIVEN_UP, HELD, OPEN, RECOVERED, RECOVERING
from deadletters.models import DeadLetter, Decision, Note, OperatorAction
from deadletters.recovery.dispatcher import dispatch_runs
from queues.core.outcomes import Terminal
from tests.db.conftest import configure as configure
from tests.db.recovery.test_noted_letters import deploy_and_wait
from tests.db.recovery.test_pausing import by_deploy, by_policy, get_decision, wait
from tests.db.recovery.test_pausing import shop as shop
from tests.support.api import APIClient
from tests.support.budgets import AMPLE_SECONDS
from tests.support.bulk import confirm, request_confirmation
from tests.support.factories import create_letter, create_user
from tests.support.html import get_form_data, get_text, select, select_one
from tests.support.protocol import RemoteWorker
from tests.support.runs import drain_inbox
from tests.support.scheduling import refreshed
from tests.support.shell import run
from tests.support.teams import join
from tests.support.urls import get_url
from tests.support.waiting import automate_imports

pytestmark = pytest.mark.django_db

TEXT = "Refunded by hand"
ORDER = [("order", "7")]
SUBJECT_PAGE = "/subject/?type=order&id=7"
SUBJECT_NOTES = "/subject/notes?type=order&id=7"


@pytest.fixture
def support(signed_in):
    return signed_in(create_user("sue", "Support"))


def press(response, selector, note_only):
    """Return the data that the form's second button submits if `note_only`, and otherwise that of its first."""
    first, second = select(response, f"{selector} button")
    button = second if note_only else first
    return {button["name"]: button["value"]} if button.has_attr("name") else {}


def on_page(client, url, note_only):
    response = client.get(url)
    data = {"text": TEXT, **press(response, ".note-form", note_only)}
    client.post(select_one(response, ".note-form")["action"], data)


def on_letter(client, letter, note_only=False):
    on_page(client, letter.get_absolute_url(), note_only)


def on_subject(client, _letter, note_only=False):
    on_page(client, SUBJECT_PAGE, note_only)


def in_bulk(client, letter, note_only=False):
    confirmation = request_confirmation(client, "note", scope="selected", letter=[letter.pk])
    confirm(client, confirmation, text=TEXT, **press(confirmation, "#bulk-confirm", note_only))


def in_admin(client, letter, note_only=False):
    client.force_login(create_user("ada", "Operators", is_staff=True))
    url = reverse("admin:deadletters_deadletter_change", args=[letter.pk])
    data = get_form_data(client.get(url), "#deadletter_form")
    client.post(url, {**data, "reason": TEXT, "note_only": "on" if note_only else ""})


def by_command(_client, letter, note_only=False):
    assert run("note", letter.pk, "--text", TEXT, *(["--note-only"] if note_only else [])).code == 0


@pytest.mark.parametrize(("note_only", "status"), [(False, HELD), (True, OPEN)])
@pytest.mark.parametrize("add_note", [on_letter, on_subject, in_bulk, in_admin, by_command])
def test_note_holds_its_letter_unless_it_is_a_note_only(support, add_note, note_only, status):
    letter, other = create_letter(subjects=ORDER), create_letter(subjects=[("order", "8")])

    add_note(support, letter, note_only)

    assert Note.objects.get().text == TEXT
    assert refreshed(letter).recovery_status == status
    assert refreshed(other).recovery_status == OPEN
    assert OperatorAction.objects.filter(action="note_hold", dead_letter_id=letter.pk).exists() != note_only


@pytest.mark.parametrize("is_queued", [False, True])
@pytest.mark.parametrize("sender", [by_policy, by_deploy])
def test_automation_does_not_send_a_noted_letter(shop, operator, support, sender, is_queued):
    letter, schedule = sender(shop, operator)
    if is_queued:
        schedule()
        dispatch_runs(AMPLE_SECONDS)
        assert refreshed(letter).recovery_status == RECOVERING

    on_letter(support, letter)
    deploy_and_wait(shop)

    assert shop.calls == 0
    assert get_decision(letter).needs_attention


def test_note_does_not_cancel_an_operators_recovery_but_holds_the_letter_if_that_fails(shop, operator, support):
    (letter,) = shop.fail(Terminal("declined"))
    recover(dead_letter_id=letter.pk, user=operator)

    on_letter(support, letter)
    assert refreshed(letter).recovery_status == RECOVERING
    shop.fail(Terminal("declined"), count=0)

    assert get_decision(letter).decision == Decision.INSPECT

    recover(dead_letter_id=letter.pk, user=operator)
    shop.fail(Terminal("declined"), count=0)

    assert refreshed(letter).recovery_status == OPEN


def test_noted_recovery_that_succeeds_closes_its_letter(shop, operator, support):
    (letter,) = shop.fail(Terminal("declined"))
    recover(dead_letter_id=letter.pk, user=operator)

    on_letter(support, letter)
    drain_inbox()

    assert refreshed(letter).recovery_status == RECOVERED
    assert refreshed(letter).hold_reason is None


def test_letter_needs_attention_if_a_recovery_that_had_already_left_fails(support):
    automate_imports()
    worker = RemoteWorker()
    letter = worker.fail()
    wait(minutes=5)
    assert worker.claim()

    response = support.post(get_url("letter_add_note", letter), {"text": TEXT}, follow=True)
    assert "may still run" in response.text
    worker.fail(id=letter.origin["identity"])

    assert refreshed(letter).occurrence_count == 2
    assert get_decision(letter).decision == Decision.INSPECT


def test_note_keeps_what_operators_have_decided(operator, support):
    held, given_up = create_letter(subjects=ORDER), create_letter(subjects=ORDER)
    recovered = create_letter(subjects=ORDER, status=RECOVERED)
    change_letter(dead_letter_id=held.pk, user=operator, action="hold")
    change_letter(dead_letter_id=given_up.pk, user=operator, action="give_up")

    on_subject(support, held)

    assert get_decision(held).decision == Decision.HELD
    assert refreshed(given_up).recovery_status == GIVEN_UP
    assert refreshed(recovered).recovery_status == RECOVERED
    assert not select(support.get(recovered.get_absolute_url()), ".note-form [name=note_only]")


def test_subject_note_holds_only_the_letters_of_the_users_sources_and_counts_the_rest(signed_in, stranger):
    client = signed_in(join(stranger, ["billing"], ADD_NOTE))
    for source in ("billing", "payroll", "payroll"):
        create_letter(source_table=source, subjects=ORDER)

    response = client.post(SUBJECT_NOTES, {"text": TEXT}, follow=True)

    assert DeadLetter.objects.get(recovery_status=HELD).source_table == "billing"
    assert "2 letters" in get_text(response, ".messages")


def test_subject_with_too_many_letters_takes_a_note_only(support, monkeypatch):
    monkeypatch.setattr(bulk, "MAX_LETTERS", 1)
    create_letter(subjects=ORDER), create_letter(subjects=ORDER)

    assert support.post(SUBJECT_NOTES, {"text": TEXT}).status_code == 422
    assert not Note.objects.exists()
    assert support.post(SUBJECT_NOTES, {"text": TEXT, "note_only": "on"}).status_code == 302


@pytest.mark.parametrize("url", [None, SUBJECT_NOTES])
def test_invalid_note_holds_nothing(support, url):
    letter = create_letter(subjects=ORDER)

    assert support.post(url or get_url("letter_add_note", letter), {"text": " "}).status_code == 422
    assert refreshed(letter).recovery_status == OPEN


def test_notes_of_programs_and_on_groups_hold_nothing(shop, operator, page):
    letter = create_letter(subjects=ORDER)
    shop.fail(ValueError("bug"))
    api = APIClient("Operators")

    api.post(f"letters/{letter.pk}/notes/", {"text": TEXT})
    api.post("subjects/notes/", {"type": "order", "id": "7", "text": TEXT})
    page.post(get_url("group_add_note"), {"text": TEXT})

    assert Note.objects.count() == 3
    assert not DeadLetter.objects.filter(recovery_status=HELD).exists()


def test_admin_comment_on_a_change_is_no_note(signed_in):
    letter = create_letter()
    client = signed_in(create_user("ada", "Operators", is_staff=True))
    url = reverse("admin:deadletters_deadletter_change", args=[letter.pk])

    client.post(url, {**get_form_data(client.get(url), "#deadletter_form"), "owner": "ada", "reason": "Mine"})

    assert (refreshed(letter).owner, refreshed(letter).recovery_status) == ("ada", OPEN)
    assert not Note.objects.exists()


def test_subject_page_recovers_the_letter_that_its_note_holds(shop, page):
    letter = create_letter(subjects=ORDER)
    on_subject(page, letter)
    response = page.get(SUBJECT_PAGE)

    page.post(select_one(response, "#recover-letter")["action"], get_form_data(response, "#recover-letter"))

    assert refreshed(letter).recovery_status == RECOVERING


@pytest.mark.parametrize(
    ("actions", "calls"),
    [
        (["hold", "give_up", "reopen"], 0),
        (["hold", "give_up", "reopen", "give_up", "reopen"], 0),
        (["hold", "give_up", "reopen", "release"], 1),
        (["hold", "release", "give_up", "reopen"], 1),
    ],
)
def test_undoing_a_give_up_holds_a_held_letter_again(shop, operator, actions, calls):
    (letter,) = shop.fail(ConnectionRefusedError())
    for action in actions:
        change_letter(dead_letter_id=letter.pk, user=operator, action=action)

    deploy_and_wait(shop)

    assert shop.calls == calls
    assert refreshed(letter).recovery_status == (RECOVERED if calls else HELD)


def test_hold_is_remembered_when_a_queued_recovery_is_given_up(shop, operator):
    (letter,) = shop.fail(ConnectionRefusedError())
    change_letter(dead_letter_id=letter.pk, user=operator, action="hold")
    recover(dead_letter_id=letter.pk, user=operator)

    for action in ("give_up", "reopen"):
        change_letter(dead_letter_id=letter.pk, user=operator, action=action)

    assert refreshed(letter).recovery_status == HELD
