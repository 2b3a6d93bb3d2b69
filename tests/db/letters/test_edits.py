"""Payload edits: versions, masks and restrictions."""

import json

import pytest
from django.contrib.auth.models import Permission
from django.core.exceptions import PermissionDenied, ValidationError

from deadletters.base.exceptions import error_field
from deadletters.letters import services
from deadletters.letters.services import edit as edits
from deadletters.models import DeadLetter, DeadLetterPayload, OperatorAction, RecoveryStatus
from queues.masking.text import MASK
from tests.support.editing import edit, payload_of, restore, set_raw
from tests.support.factories import create_letter, create_user

pytestmark = pytest.mark.django_db


def test_original_and_each_edit_are_kept_as_versions(lead):
    letter = create_letter(payload='{"order_id": "42"}')

    assert edit(letter, '{"order_id": "43"}', lead) == 2
    assert edit(letter, '{"order_id": "44"}', lead, reason="the other one") == 3

    letter.refresh_from_db()
    assert payload_of(letter) == {"order_id": "44"}
    assert (letter.edited_version, letter.row_version, letter.envelope_raw) == (3, 3, None)
    assert letter.envelope_bytes == len('{"order_id":"44"}')
    stored = DeadLetterPayload.objects.order_by("version").values_list("version", "edited_by", "reason")
    assert list(stored) == [(1, None, ""), (2, "lea", "the house number was missing"), (3, "lea", "the other one")]
    assert json.loads(DeadLetterPayload.objects.get(version=1).envelope)["event_data"] == {"order_id": "42"}


def test_edit_is_audited_without_its_content(lead):
    letter = create_letter(payload='{"order_id": "42"}')
    edit(letter, '{"order_id": "secret-43"}', lead)

    action = OperatorAction.objects.get()
    assert (action.action, action.actor, action.dead_letter_id) == ("edit", "lea", letter.pk)
    assert action.reason == "the house number was missing"
    assert (action.before["version"], action.after["version"]) == (1, 2)
    assert "secret-43" not in json.dumps([action.before, action.after])


def test_restored_version_has_its_original_bytes_and_id(lead, sql):
    letter = create_letter(payload="{}")
    raw = b'{"a" : 1e3, "a":2}'
    set_raw(sql, letter, raw)
    edit(letter, '{"a": 5}', lead)

    assert restore(letter, 1, lead) == 3

    letter.refresh_from_db()
    assert (bytes(letter.envelope_raw), letter.envelope_bytes) == (raw, len(raw))
    first, edited, restored = DeadLetterPayload.objects.order_by("version").values_list("message_id", flat=True)
    assert first == restored == letter.source_id
    assert edited != first


def test_message_id_does_not_confirm_a_guessed_secret(lead):
    letter = create_letter(payload='{"pin": "1234"}')
    for guess in ("0000", "1234", "0000"):
        edit(letter, json.dumps({"pin": guess}), lead)

    assert len(set(DeadLetterPayload.objects.values_list("message_id"))) == 4


def test_editor_without_reveal_permission_preserves_secrets_unseen():
    editor = create_user("ed")
    editor.user_permissions.add(Permission.objects.get(codename="edit_payload"))
    letter = create_letter(payload='{"password": "hunter2!", "city": "Bonn"}')

    draft = edits.get_draft(dead_letter_id=letter.pk, user=editor)
    assert "hunter2!" not in draft.text
    edit(letter, draft.text.replace("Bonn", "Köln"), editor)

    assert payload_of(letter) == {"password": "hunter2!", "city": "Köln"}


def test_preview_shows_changes_without_secrets(lead):
    letter = create_letter(payload='{"password": "hunter2!", "city": "Bonn"}')
    edit(letter, f'{{"password": "{MASK}#1", "city": "Köln"}}', lead)
    letter.refresh_from_db()

    text = f'{{"password": "brandnew", "city": "Ulm", "token": "{MASK}#1"}}'
    preview = edits.preview(dead_letter_id=letter.pk, text=text, user=lead, row_version=letter.row_version)

    current = [line.text.strip() for line in preview.from_current if line.kind != "same"]
    original = [line.text.strip() for line in preview.from_original if line.kind != "same"]
    assert any("Köln" in line for line in current)
    assert any("Bonn" in line for line in original)
    assert not any(secret in line for line in [*current, *original] for secret in ("hunter2!", "brandnew"))


@pytest.mark.parametrize(
    "status", [RecoveryStatus.RECOVERING, RecoveryStatus.RECOVERED, RecoveryStatus.PERMANENTLY_FAILED]
)
def test_recovering_or_closed_letter_cannot_be_edited(lead, status):
    letter = create_letter(status=RecoveryStatus(status))

    with pytest.raises(ValidationError):
        edit(letter, "{}", lead)
    assert not DeadLetterPayload.objects.exists()


@pytest.mark.parametrize("status", [RecoveryStatus.PENDING, RecoveryStatus.HELD])
def test_edit_keeps_an_open_or_held_status(lead, status):
    letter = create_letter(status=RecoveryStatus(status))
    edit(letter, "{}", lead)

    letter.refresh_from_db()
    assert letter.recovery_status == status


def test_perspective_event_cannot_be_edited(lead):
    letter = create_letter(source_table="wh_perspective_events")

    with pytest.raises(ValidationError, match="immutable"):
        edit(letter, "{}", lead)


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ('{"a": ]', "line 1, column 7"),
        ("[" * 101 + "]" * 101, "deeper than 100 levels"),
        ('{"a": Infinity}', "not valid JSON"),
        ("1" * 20_001, "digits"),
        ('{"order_id": "42"}', "unchanged"),
        (f'{{"password": "{MASK}"}}', "unknown mask"),
    ],
)
def test_invalid_payload_is_rejected(lead, text, problem):
    with pytest.raises(ValidationError, match=problem) as raised:
        edit(create_letter(payload='{"order_id": "42"}'), text, lead)
    assert error_field(raised.value) == "payload"


def test_oversized_payload_is_rejected(lead, configure):
    configure(MAX_PAYLOAD_BYTES=100)

    with pytest.raises(ValidationError, match="cannot be sent"):
        edit(create_letter(), json.dumps("x" * 200), lead)


def test_payload_that_jsonb_cannot_represent_is_stored_as_bytes(lead):
    letter = create_letter()
    edit(letter, '{"a": "\\u0000", "n": 1e3}', lead)

    letter.refresh_from_db()
    assert bytes(letter.envelope_raw) == b'{"a":"\\u0000","n":1e3}'


def test_edit_requires_a_reason(lead):
    with pytest.raises(ValidationError) as raised:
        edit(create_letter(), "{}", lead, reason=" ")
    assert error_field(raised.value) == "reason"


@pytest.mark.parametrize("group", ["Operators", "Viewers", None])
def test_edit_requires_permission(group):
    user, letter = create_user("ann", group), create_letter()

    with pytest.raises(PermissionDenied):
        edit(letter, "{}", user)
    with pytest.raises(PermissionDenied):
        restore(letter, 1, user)
    with pytest.raises(PermissionDenied):
        edits.preview(dead_letter_id=letter.pk, text="{}", user=user, row_version=1)
    assert not OperatorAction.objects.exists()


def test_unknown_letter_or_version_raises_does_not_exist(lead):
    letter = create_letter()
    with pytest.raises(DeadLetterPayload.DoesNotExist):
        restore(letter, 7, lead)
    letter.delete()
    with pytest.raises(DeadLetter.DoesNotExist):
        services.edit_payload(user=lead, dead_letter_id=letter.pk, text="{}", reason="x", row_version=1)
    assert not DeadLetterPayload.objects.exists()


def test_number_of_versions_is_limited(lead, monkeypatch):
    monkeypatch.setattr(edits, "MAX_VERSIONS", 2)
    letter = create_letter()
    edit(letter, "1", lead)

    with pytest.raises(ValidationError, match="maximum number"):
        edit(letter, "2", lead)


def test_unreadable_bytes_can_be_replaced_by_json(lead, sql):
    letter = create_letter(source_table="broker", cause="unreadable")
    set_raw(sql, letter, b"\xff\xfe password=hunter2!")

    draft = edits.get_draft(dead_letter_id=letter.pk, user=lead)
    assert (draft.is_json, "hunter2!" in draft.text) == (False, False)
    edit(letter, '{"order_id": "42"}', lead)

    letter.refresh_from_db()
    assert (payload_of(letter), letter.envelope_raw) == ({"order_id": "42"}, None)
    assert bytes(DeadLetterPayload.objects.get(version=1).envelope_raw) == b"\xff\xfe password=hunter2!"


def test_payload_over_the_size_limit_can_be_replaced_but_not_shown(lead, sql):
    letter = create_letter(payload="{}")
    set_raw(sql, letter, b" " * edits.MAX_PAYLOAD_BYTES + b"{}")

    with pytest.raises(ValidationError):
        edits.get_draft(dead_letter_id=letter.pk, user=lead)
    edit(letter, '{"a": 1}', lead)

    assert payload_of(letter) == {"a": 1}
