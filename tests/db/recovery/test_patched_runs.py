"""Runs that edit their letters with a JSON Patch."""

import json
import secrets

import pytest
from django.core.exceptions import PermissionDenied, ValidationError
from django.db import connection

from deadletters.base.exceptions import StaleChange
from deadletters.base.filters.selection import Letters
from deadletters.contents.payloads.patches import Patch
from deadletters.letters.queries import versions
from deadletters.letters.services import edit
from deadletters.models import DeadLetter, DeadLetterPayload, Disposition, OperatorAction, RecoveryRun, RunState
from deadletters.recovery import patching, services
from deadletters.recovery.dispatcher import dispatch_runs
from deadletters.recovery.plan import Plan
from queues import send
from queues.models import InboxMessage
from tests.support import shell
from tests.support.budgets import AMPLE_SECONDS
from tests.support.factories import create_letter
from tests.support.runs import (
    ALL_LETTERS,
    SINGLE_BATCH,
    OrderHandler,
    drain_past_letters,
    item_counts,
    reason_counts,
    run_to_completion,
)

pytestmark = pytest.mark.django_db

RENAME_ZIP = '[{"op": "move", "from": "/zip", "path": "/postcode"}]'


@pytest.fixture
def handler(handlers):
    """A handler that fails for payloads without a postcode."""
    handler = OrderHandler()
    handler.fails = lambda payload: "postcode" not in payload
    return handler


def dead_letter(*payloads, stream=None):
    for payload in payloads:
        send("test.N", payload, stream=stream)
    drain_past_letters(len(payloads), stream)


def start_patched(user, patch=RENAME_ZIP, plan=SINGLE_BATCH, scope=ALL_LETTERS):
    run_id = services.prepare(user=user, scope=scope)
    services.set_patch(user=user, run_id=run_id, patch=Patch(patch))
    services.start(user=user, run_id=run_id, plan=plan)
    return run_id


def count_edited():
    return DeadLetter.objects.exclude(edited_version=None).count()


def test_step_that_is_out_of_time_leaves_the_other_letters_to_the_next(lead, handler, monkeypatch):
    monkeypatch.setattr(patching, "STEP_SECONDS", 0)
    dead_letter({"zip": 1}, {"zip": 2}, {"zip": 3})
    run = RecoveryRun.objects.get(pk=start_patched(lead))

    assert patching.send_items(run, SINGLE_BATCH, 3) == ({"wh_inbox": 1}, 0)

    assert item_counts(run_to_completion(run.pk).pk) == {"recovered": 3}


def test_handler_receives_patched_payloads_and_originals_are_kept(lead, handler):
    dead_letter(*({"zip": number} for number in range(25)))

    run = run_to_completion(start_patched(lead, plan=Plan()))

    assert item_counts(run.pk) == {"recovered": 25}
    assert sorted(payload["postcode"] for payload in handler.payloads[25:]) == list(range(25))
    originals = [json.loads(versions.get_text(letter.pk, 1)) for letter in DeadLetter.objects.all()]
    assert sorted(payload["zip"] for payload in originals) == list(range(25))


def test_queued_message_has_the_exact_digits(lead):
    letter = create_letter(payload='{"zip": 12345678901234567890.120}')

    start_patched(lead, scope=Letters(ids=[letter.pk]))
    dispatch_runs(AMPLE_SECONDS)

    assert InboxMessage.objects.get().event_data == '{"postcode": 12345678901234567890.120}'


def test_letter_that_does_not_fit_is_skipped_with_the_reason(lead, handler):
    dead_letter({"zip": 1}, {"city": "Bonn"})
    create_letter(message_type="test.N", source_table="wh_perspective_events", perspective_name="totals")
    create_letter(message_type="test.N", payload='{"zip": 2}', origin={"is_read_only": True}, destination="orders")

    run = run_to_completion(start_patched(lead))

    assert item_counts(run.pk) == {"recovered": 1, "skipped": 3}
    assert reason_counts(run.pk) == {"patch_path_missing": 1, "immutable_event": 1, "read_only_source": 1}
    assert count_edited() == 1


def test_letter_that_already_has_the_value_is_sent_without_an_edit(lead, handler):
    dead_letter({"zip": 1})

    run = run_to_completion(start_patched(lead, '[{"op": "replace", "path": "/zip", "value": 1}]'))

    assert item_counts(run.pk) == {"failed_again": 1}
    assert count_edited() == 0


ADD_LINE = '[{"op": "add", "path": "/lines/-", "value": {"sku": "fee", "cents": 1.50}}]'


def set_field(name, value):
    return json.dumps([{"op": "add", "path": f"/{name}", "value": value}])


@pytest.mark.parametrize("between", [[], [set_field("note", "checked")]], ids=["next", "after another patch"])
def test_patch_is_not_applied_to_a_letter_twice(lead, handler, between):
    dead_letter({"lines": [], "password": secrets.token_hex(8)})
    for patch in (ADD_LINE, *between):
        run_to_completion(start_patched(lead, patch))
    dead_letter({"lines": []})
    prepared = RecoveryRun.objects.get(pk=services.prepare(user=lead, scope=ALL_LETTERS))
    preview = patching.dry_run(prepared, Patch(ADD_LINE))

    run = run_to_completion(start_patched(lead, ADD_LINE))

    assert (preview.changed, [count for _reason, count in preview.skipped]) == (1, [1])
    assert item_counts(run.pk) == {"failed_again": 1, "skipped": 1}
    assert reason_counts(run.pk) == {"patch_applied": 1}
    assert [len(json.loads(versions.get_text(letter.pk))["lines"]) for letter in DeadLetter.objects.all()] == [1, 1]


def test_patch_applies_again_after_the_original_is_restored(lead, handler):
    dead_letter({"lines": []})
    run_to_completion(start_patched(lead, ADD_LINE))
    letter = DeadLetter.objects.get()
    edit.restore_payload(user=lead, dead_letter_id=letter.pk, version=1, reason="Undo", row_version=letter.row_version)

    run_to_completion(start_patched(lead, ADD_LINE))

    assert [len(payload["lines"]) for payload in handler.payloads] == [0, 1, 1]


@pytest.mark.parametrize("name", ["country", "password"])
def test_patch_that_sets_a_value_can_be_repeated(lead, handler, name):
    first, second = secrets.token_hex(8), secrets.token_hex(8)
    dead_letter({name: "old"})

    for value in (first, second, first):
        run_to_completion(start_patched(lead, set_field(name, value)))

    assert [payload[name] for payload in handler.payloads] == ["old", first, second, first]


def test_failed_canary_leaves_the_other_letters_unedited(lead, handler):
    dead_letter(*({"zip": number} for number in range(6)))

    run = run_to_completion(start_patched(lead, '[{"op": "remove", "path": "/zip"}]', Plan(canary=2)))

    assert (run.stop_reason, item_counts(run.pk)) == ("canary_failed", {"failed_again": 2, "skipped": 4})
    assert count_edited() == 2


def test_edit_is_rolled_back_if_the_letter_cannot_be_sent(lead, handler):
    dead_letter({"zip": 1}, {"zip": 2}, {"zip": 3})
    run_id = start_patched(lead)
    held, changed, deleted = (DeadLetter.objects.filter(pk=letter.pk) for letter in DeadLetter.objects.all())
    held.update(operator_disposition=Disposition.HOLD_INDEFINITELY)
    changed.update(row_version=99)
    deleted.delete()

    run_to_completion(run_id)

    assert reason_counts(run_id) == {"held": 1, "changed": 1, "gone": 1}
    assert not DeadLetterPayload.objects.exists()
    assert not OperatorAction.objects.filter(action="edit").exists()


def test_edit_that_the_database_rejects_does_not_affect_other_letters(lead, handler):
    dead_letter({"zip": 1}, {"zip": 2})
    with connection.cursor() as cursor:
        cursor.execute("""ALTER TABLE deadletters_payload_versions ADD CHECK (envelope::text NOT LIKE '%"zip": 2%')""")

    run = run_to_completion(start_patched(lead))

    assert (item_counts(run.pk), reason_counts(run.pk)) == ({"recovered": 1, "skipped": 1}, {"broken": 1})


def test_stream_is_patched_in_order_one_letter_at_a_time(lead, handler):
    dead_letter({"zip": 1}, {"zip": 2}, {"zip": 3}, stream="order-1")
    run_id = start_patched(lead)

    dispatch_runs(AMPLE_SECONDS)
    assert count_edited() == 1

    run_to_completion(run_id)
    assert handler.payloads[3:] == [{"postcode": 1}, {"postcode": 2}, {"postcode": 3}]


def test_message_id_does_not_confirm_a_guessed_secret(lead):
    letter = create_letter(payload='{"pin": "1234"}')

    start_patched(lead, '[{"op": "replace", "path": "/pin", "value": "1234"}]', scope=Letters(ids=[letter.pk]))
    dispatch_runs(AMPLE_SECONDS)

    assert InboxMessage.objects.get().pk != letter.source_id


def test_patch_is_audited_without_its_values_and_cleared_when_the_run_ends(lead, handler):
    dead_letter({"zip": 1})

    run = run_to_completion(start_patched(lead, '[{"op": "add", "path": "/postcode", "value": "hunter2"}]'))

    assert OperatorAction.objects.get(action="run_patch").after == {"operations": ["add /postcode"]}
    assert OperatorAction.objects.get(action="edit").actor == "lea"
    assert "hunter2" not in str([*OperatorAction.objects.values(), *RecoveryRun.objects.values()])
    assert run.patched_by == "lea"


def test_setting_and_starting_a_patch_require_the_edit_permission(lead, other_operator):
    run_id = services.prepare(user=other_operator, scope=Letters(ids=[create_letter().pk]))

    with pytest.raises(PermissionDenied):
        services.set_patch(user=other_operator, run_id=run_id, patch=Patch(RENAME_ZIP))
    services.set_patch(user=lead, run_id=run_id, patch=Patch(RENAME_ZIP))
    with pytest.raises(PermissionDenied):
        services.start(user=other_operator, run_id=run_id, plan=Plan())


def test_start_is_stale_after_the_patch_changed(lead):
    run = RecoveryRun.objects.get(pk=services.prepare(user=lead, scope=Letters(ids=[create_letter().pk])))
    services.set_patch(user=lead, run_id=run.pk, patch=Patch(RENAME_ZIP))

    with pytest.raises(StaleChange):
        services.start(user=lead, run_id=run.pk, plan=Plan(), row_version=run.row_version)


def test_patch_of_a_started_run_cannot_change(lead):
    run_id = start_patched(lead, scope=Letters(ids=[create_letter().pk]))

    with pytest.raises(ValidationError):
        services.set_patch(user=lead, run_id=run_id, patch=None)


def test_dry_run_counts_a_bounded_sample_and_changes_nothing(lead, handler, monkeypatch):
    monkeypatch.setattr(patching, "DRY_RUN_LETTERS", 3)
    dead_letter({"zip": 1}, {"zip": 2}, {}, {"zip": 4})
    run = RecoveryRun.objects.get(pk=services.prepare(user=lead, scope=ALL_LETTERS))

    result = patching.dry_run(run, Patch(RENAME_ZIP))

    assert (result.checked, result.changed, len(result.diffs)) == (3, 2, 2)
    assert [count for _reason, count in result.skipped] == [1]
    assert count_edited() == 0


def test_command_patches_a_single_letter(handler, tmp_path):
    dead_letter({"zip": 1})
    (tmp_path / "patch.json").write_text(RENAME_ZIP)

    result = shell.run("recover", DeadLetter.objects.get().pk, "--patch-file", tmp_path / "patch.json", "--yes")

    assert result.code == 0
    assert item_counts(run_to_completion(RecoveryRun.objects.get().pk).pk) == {"recovered": 1}


def test_command_dry_run_prints_a_masked_diff_and_discards_the_run(handler, tmp_path):
    dead_letter({"zip": 1, "pin": "hunter2"})
    (tmp_path / "patch.json").write_text(RENAME_ZIP)

    result = shell.run("recover", "--everything", "--patch-file", tmp_path / "patch.json", "--dry-run")

    assert '+  "postcode": 1' in result.err
    assert "hunter2" not in result.err
    assert (result.code, RecoveryRun.objects.get().state, count_edited()) == (0, RunState.STOPPED, 0)


@pytest.mark.parametrize(("patch", "username"), [("[1]", "lea"), (RENAME_ZIP, "olga")])
def test_command_creates_no_run_for_an_invalid_or_forbidden_patch(lead, other_operator, tmp_path, patch, username):
    create_letter()
    (tmp_path / "patch.json").write_text(patch)

    result = shell.run("recover", "--everything", "--patch-file", tmp_path / "patch.json", "--yes", "--as", username)

    assert result.code != 0
    assert not RecoveryRun.objects.exists()
