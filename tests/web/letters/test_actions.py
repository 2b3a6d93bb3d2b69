"""Actions on a letter's page, with and without htmx."""

from uuid import uuid4

import pytest
from django.core.exceptions import PermissionDenied

from deadletters.letters import services
from deadletters.models import DeadLetter, Disposition, Note, OperatorAction, RecoveryStatus
from deadletters.notes import services as note_services
from queues import handles
from queues.models import InboxMessage
from queues.workers import wakeups
from tests.support.draining import drain
from tests.support.factories import create_letter
from tests.support.html import HTMX, get_form_data, get_invalid_fields, get_text, select
from tests.support.letter_page import submit
from tests.support.urls import get_url

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("woken")]

with_and_without_htmx = pytest.mark.parametrize("headers", [{}, HTMX], ids=["page", "htmx"])


def test_recover_queues_the_message(page, woken):
    letter = create_letter()
    data = get_form_data(page.get(letter.get_absolute_url()), "form[action$='/recover']")

    response = page.post(get_url("letter_recover", letter), data)

    assert response.url == letter.get_absolute_url()
    assert InboxMessage.objects.get().message_id == letter.source_id
    assert woken == ["wh_inbox"]
    assert list(OperatorAction.objects.values_list("actor", "action", "after")) == [
        ("olga", "recover", {"outcome": "sent"})
    ]


@with_and_without_htmx
def test_only_the_status_reports_a_started_recovery(page, headers):
    letter = create_letter()

    response = page.post(get_url("letter_recover", letter), headers=headers, follow=True)

    assert select(response, ".status.recovering")
    assert not select(response, ".messages, .letter-result")


def test_htmx_action_refreshes_everything_but_the_note_form(page):
    response = submit(page, "letter_recover", create_letter(), headers=HTMX)

    assert select(response, "#state .state-recovering")
    assert {part["id"] for part in select(response, "[hx-swap-oob]")} == {
        "letter-contents",
        "details",
        "note-list",
    }
    assert select(response, "#letter-contents #timeline")
    assert not select(response, "html, #notes")


@with_and_without_htmx
@pytest.mark.parametrize("status", [RecoveryStatus.RECOVERING, RecoveryStatus.RECOVERED])
def test_second_recover_names_the_first_user(page, headers, status):
    response = submit(page, "letter_recover", create_letter(status=status, actor="<b>vera</b>"), headers=headers)

    assert response.status_code == 409
    assert "<b>vera</b>" in get_text(response, ".conflict")
    assert not InboxMessage.objects.exists()
    assert OperatorAction.objects.get().after == {"outcome": status.name.lower()}


def test_resubmitted_recover_does_not_run_the_handler_again(page, handlers):
    payloads = []
    handles("test.Order")(lambda message: payloads.append(message.payload))
    letter = create_letter(message_type="test.Order", payload="42")
    submit(page, "letter_recover", letter)
    drain()

    assert submit(page, "letter_recover", letter).status_code == 409
    drain()
    assert payloads == [42]


@pytest.mark.parametrize(
    ("fields", "outcome"),
    [({"status": RecoveryStatus.PERMANENTLY_FAILED}, "given_up"), ({"source_table": "elsewhere"}, "unsupported")],
)
def test_unrecoverable_letter_is_409(page, fields, outcome):
    assert submit(page, "letter_recover", create_letter(**fields)).status_code == 409
    assert OperatorAction.objects.get().after == {"outcome": outcome}
    assert not InboxMessage.objects.exists()


def test_recover_of_an_already_queued_id_is_409(page):
    letter = create_letter()
    submit(page, "letter_recover", letter)
    DeadLetter.objects.update(recovery_status=RecoveryStatus.PENDING)

    assert submit(page, "letter_recover", letter).status_code == 409
    assert InboxMessage.objects.count() == 1
    assert DeadLetter.objects.get().recovery_status == RecoveryStatus.PENDING


def test_failed_recover_is_rolled_back(operator, monkeypatch):
    def fail(source):
        raise RuntimeError(source)

    letter = create_letter()
    monkeypatch.setattr(wakeups, "wake", fail)
    with pytest.raises(RuntimeError):
        services.recover(dead_letter_id=letter.pk, user=operator)

    assert not OperatorAction.objects.exists()
    assert DeadLetter.objects.get().recovery_status == RecoveryStatus.PENDING


@pytest.mark.sweep
@pytest.mark.parametrize(
    ("before", "decision", "after", "disposition"),
    [
        (RecoveryStatus.PENDING, "hold", RecoveryStatus.HELD, 2),
        (RecoveryStatus.PENDING, "give_up", RecoveryStatus.PERMANENTLY_FAILED, 3),
        (RecoveryStatus.HELD, "release", RecoveryStatus.PENDING, 0),
        (RecoveryStatus.HELD, "give_up", RecoveryStatus.PERMANENTLY_FAILED, 3),
        (RecoveryStatus.PERMANENTLY_FAILED, "reopen", RecoveryStatus.PENDING, 0),
        (RecoveryStatus.RECOVERING, "hold", RecoveryStatus.RECOVERING, 2),
    ],
)
@pytest.mark.parametrize("set_by", ["operator", "policy"])
def test_status_change(page, before, decision, after, disposition, set_by):
    dispositions = {RecoveryStatus.HELD: 2, RecoveryStatus.PERMANENTLY_FAILED: 3} if set_by == "operator" else {}
    letter = create_letter(status=before, operator_disposition=dispositions.get(before, 0))
    data = get_form_data(page.get(letter.get_absolute_url()), f"form:has([name=decision][value={decision}])")

    response = page.post(get_url("letter_set_status", letter), {**data, "decision": decision})

    assert response.url == letter.get_absolute_url()
    letter.refresh_from_db()
    assert (letter.recovery_status, letter.operator_disposition) == (after, disposition)
    assert OperatorAction.objects.get().action == "triage"


def test_give_up_records_its_reason(page):
    submit(page, "letter_set_status", create_letter(), decision="give_up", reason="order cancelled")

    assert OperatorAction.objects.get().reason == "order cancelled"


def test_recovered_letter_offers_and_accepts_no_status_change(page):
    letter = create_letter(status=RecoveryStatus.RECOVERED)

    response = submit(page, "letter_set_status", letter, decision="give_up")

    assert response.status_code == 422
    assert not select(response, "[name=decision]:not([value=assign])")
    assert not OperatorAction.objects.exists()


@pytest.mark.parametrize(
    ("data", "status"), [({"decision": "explode"}, 400), ({"digest": ""}, 422), ({"digest": "forged"}, 409)]
)
def test_malformed_status_form_is_rejected(page, data, status):
    response = submit(page, "letter_set_status", create_letter(), **{"decision": "hold", **data})

    assert response.status_code == status
    assert status == 400 or select(response, "#state [role=alert]")
    assert DeadLetter.objects.get().operator_disposition == Disposition.NONE


def test_assign_proposes_the_current_user(page):
    letter = create_letter()
    data = get_form_data(page.get(letter.get_absolute_url()), "form[action$='/assign']")

    assert get_text(page.post(get_url("letter_assign", letter), data, follow=True), "[data-owner]") == "olga"


def test_assign_to_an_unknown_name_suggests_a_user(page):
    response = submit(page, "letter_assign", create_letter(), headers=HTMX, owner="ogla")

    assert "olga" in get_text(response, ".letter-result")
    assert DeadLetter.objects.get().owner == "ogla"


def test_empty_owner_unassigns(page):
    submit(page, "letter_assign", create_letter(owner="vera"), owner="")

    assert DeadLetter.objects.get().owner is None


def test_note_is_stored_audited_and_shown(page):
    data = {"text": " first\r\nsecond ", "note_only": "on"}
    response = page.post(get_url("letter_add_note", create_letter()), data, headers=HTMX)

    note = Note.objects.get()
    assert (note.text, note.author) == ("first\nsecond", "olga")
    assert OperatorAction.objects.get().after == {"note_id": note.pk}
    assert get_text(response, "#notes .text") == "first second"


@with_and_without_htmx
@pytest.mark.parametrize("text", ["  ", "é" * 4_001], ids=["blank", "too long"])
def test_invalid_note_keeps_the_input(page, headers, text):
    response = page.post(get_url("letter_add_note", create_letter()), {"text": text}, headers=headers)

    assert response.status_code == 422
    assert get_invalid_fields(response) == {"text"}
    assert get_form_data(response, "#notes form")["text"] == [text]
    assert not Note.objects.exists()


def test_nul_in_a_note_is_escaped(page):
    page.post(get_url("letter_add_note", create_letter()), {"text": "a\x00b"})

    assert Note.objects.get().text == "a\\x00b"


@pytest.mark.parametrize("name", ["letter_recover", "letter_set_status", "letter_assign", "letter_add_note"])
def test_action_on_an_unknown_letter_is_404(page, name):
    assert page.post(get_url(name, uuid4()), {"text": "x"}).status_code == 404
    assert not OperatorAction.objects.exists()


def test_viewer_is_offered_no_actions(signed_in, viewer):
    assert not select(signed_in(viewer).get(create_letter().get_absolute_url()), "main form")


def test_services_check_permissions(viewer):
    letter = create_letter()

    with pytest.raises(PermissionDenied):
        services.recover(dead_letter_id=letter.pk, user=viewer)
    with pytest.raises(PermissionDenied):
        note_services.add_note(dead_letter_id=letter.pk, text="x", user=viewer)


def test_services_reject_an_unknown_letter(operator):
    with pytest.raises(DeadLetter.DoesNotExist):
        services.recover(dead_letter_id=uuid4(), user=operator)
    with pytest.raises(DeadLetter.DoesNotExist):
        note_services.add_note(dead_letter_id=uuid4(), text="x", user=operator)


@pytest.mark.parametrize(
    ("disposition", "expected"),
    [(Disposition.HOLD_INDEFINITELY, "held"), (Disposition.MARK_PERMANENTLY_FAILED, "given up")],
)
def test_recovery_that_has_left_says_what_follows_its_failure(admin_client, disposition, expected):
    letter = create_letter(status=RecoveryStatus.RECOVERING, operator_disposition=disposition)

    assert expected in get_text(admin_client.get(letter.get_absolute_url()), "[data-afterwards]")
