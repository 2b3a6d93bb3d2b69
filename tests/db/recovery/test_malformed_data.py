"""Recovery runs with malformed letters, plans and comments."""

import json
from datetime import timedelta

import pytest
from django.db import IntegrityError, transaction

from deadletters.filters.selection import Letters
from deadletters.letters.services import recover
from deadletters.letters.services.transitions import RecoverResult
from deadletters.models import DeadLetter, OperatorAction, RecoveryItem, RecoveryRun, RecoveryStatus
from deadletters.recovery import services
from deadletters.recovery.dispatcher import dispatch_runs
from deadletters.recovery.queries import runs
from queues import Delay, handles
from tests.support.runs import (
    ALL_LETTERS,
    SINGLE_BATCH,
    dead_letter_messages,
    drain_inbox,
    item_counts,
    reason_counts,
    run_to_completion,
    start_run,
)

pytestmark = pytest.mark.django_db(transaction=True)


@pytest.mark.parametrize("stored", ['"text"', '{"status": "high"}', '{"cycle": 7, "max_attempts": 0}', "[]", "7"])
def test_unrestorable_letter_is_skipped(shop, operator, sql, stored):
    dead_letter_messages(4)
    shop.fix()
    letter = DeadLetter.objects.first()
    sql("UPDATE wh_dead_letters SET source_row = %s WHERE dead_letter_id = %s", stored, letter.pk)
    run_id = start_run(operator)
    run_to_completion(run_id)

    assert item_counts(run_id) == {"recovered": 3, "skipped": 1}
    assert reason_counts(run_id) == {"broken": 1}
    assert recover(dead_letter_id=letter.pk, user=operator).result is RecoverResult.BROKEN
    assert DeadLetter.objects.get(pk=letter.pk).recovery_status == RecoveryStatus.PENDING


@pytest.mark.parametrize("position", ["abc", 1.5, None, [1], "9" * 40])
def test_malformed_position_sorts_last(shop, operator, sql, position):
    dead_letter_messages(3)
    letter = DeadLetter.objects.first()
    row = json.loads(letter.source_row) | {"position": position}
    sql("UPDATE wh_dead_letters SET source_row = %s WHERE dead_letter_id = %s", json.dumps(row), letter.pk)

    run_id = services.prepare(user=operator, scope=ALL_LETTERS)

    assert runs.get_run(run_id).snapshot_size == 3
    assert RecoveryItem.objects.get(run=run_id, dead_letter_id=letter.pk).position == 3


def test_missing_selected_letters_are_reported(shop, operator, sql):
    dead_letter_messages(4)
    ids = list(DeadLetter.objects.order_by("dead_lettered_at").values_list("pk", flat=True))
    sql("DELETE FROM wh_dead_letters WHERE dead_letter_id = %s", ids[0])
    sql("UPDATE wh_dead_letters SET superseded_by = %s WHERE dead_letter_id = %s", ids[2], ids[1])

    run_id = services.prepare(user=operator, scope=Letters(ids=ids))

    assert runs.get_run(run_id).snapshot_size == 4
    assert item_counts(run_id) == {"waiting": 2, "skipped": 2}
    assert reason_counts(run_id) == {"gone": 1, "superseded": 1}


@pytest.mark.parametrize(
    "change",
    [
        "starts_at = 'infinity'",
        "dispatched_at = '-infinity'",
        "state = 'weird'",
        "kind = 'weird'",
        "plan = '[]'",
        "scope = 'null'",
    ],
)
def test_constraints_reject_a_malformed_run(shop, operator, sql, change):
    dead_letter_messages(1)
    services.prepare(user=operator, scope=ALL_LETTERS)

    with pytest.raises(IntegrityError), transaction.atomic():
        sql(f"UPDATE deadletters_recovery_runs SET {change}")


def test_delay_uses_default_timeout_if_plan_is_invalid(handlers, operator):
    fixed = []

    @handles("test.N", max_attempts=1)
    def handle(message):
        if not fixed:
            raise ValueError("no")
        raise Delay(timedelta(hours=3))

    dead_letter_messages(1)
    fixed.append(True)
    run_id = start_run(operator)
    dispatch_runs(5)
    RecoveryRun.objects.update(plan={"deadline_seconds": "soon"})
    drain_inbox()

    item = RecoveryItem.objects.get(run=run_id)
    assert item.state == "sent"
    assert item.deadline_at - item.delayed_until == timedelta(hours=1)


def test_unstorable_reason_is_escaped(shop, operator):
    dead_letter_messages(1)
    run_id = services.prepare(user=operator, scope=ALL_LETTERS, reason="a\x00b \ud800")
    services.start(user=operator, run_id=run_id, plan=SINGLE_BATCH, reason="c\x00d")
    services.stop(user=operator, run_id=run_id, reason="e\x00f")

    assert RecoveryRun.objects.get().reason == "c\\x00d"
    entries = OperatorAction.objects.filter(run_id=run_id).order_by("id").values_list("action", "reason")
    assert list(entries) == [("run_prepare", "a\\x00b \\ud800"), ("run_start", "c\\x00d"), ("run_stop", "e\\x00f")]
