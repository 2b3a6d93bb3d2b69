"""Recovery runs with letters that are missing or that the database rejects, and with unstorable comments."""

import pytest

from deadletters.base.filters.selection import Letters
from deadletters.letters.services import recover
from deadletters.lifecycle.transitions import RecoverResult
from deadletters.models import DeadLetter, OperatorAction, RecoveryRun, RecoveryStatus
from deadletters.recovery import services
from deadletters.recovery.queries import runs
from tests.support.runs import (
    ALL_LETTERS,
    SINGLE_BATCH,
    dead_letter_messages,
    item_counts,
    reason_counts,
    run_to_completion,
    start_run,
)

pytestmark = pytest.mark.django_db(transaction=True)


def test_unrestorable_letter_is_skipped(shop, operator, sql):
    dead_letter_messages(4)
    shop.fix()
    letter = DeadLetter.objects.first()
    stored = '{"cycle": 7, "max_attempts": 0}'
    sql("UPDATE wh_dead_letters SET source_row = %s WHERE dead_letter_id = %s", stored, letter.pk)
    run_id = start_run(operator)
    run_to_completion(run_id)

    assert item_counts(run_id) == {"recovered": 3, "skipped": 1}
    assert reason_counts(run_id) == {"broken": 1}
    assert recover(dead_letter_id=letter.pk, user=operator).result is RecoverResult.BROKEN
    assert DeadLetter.objects.get(pk=letter.pk).recovery_status == RecoveryStatus.PENDING


def test_missing_selected_letters_are_reported(shop, operator, sql):
    dead_letter_messages(4)
    ids = list(DeadLetter.objects.order_by("dead_lettered_at").values_list("pk", flat=True))
    sql("DELETE FROM wh_dead_letters WHERE dead_letter_id = %s", ids[0])

    run_id = services.prepare(user=operator, scope=Letters(ids=ids))

    assert runs.get_run(run_id).snapshot_size == 3  # The letters that it will send
    assert item_counts(run_id) == {"waiting": 3, "skipped": 1}
    assert reason_counts(run_id) == {"gone": 1}


def test_unstorable_reason_is_escaped(shop, operator):
    dead_letter_messages(1)
    run_id = services.prepare(user=operator, scope=ALL_LETTERS, reason="a\x00b \ud800")
    services.start(user=operator, run_id=run_id, plan=SINGLE_BATCH, reason="c\x00d")
    services.stop(user=operator, run_id=run_id, reason="e\x00f")

    assert RecoveryRun.objects.get().reason == "c\\x00d"
    entries = OperatorAction.objects.filter(run_id=run_id).order_by("id").values_list("action", "reason")
    assert list(entries) == [("run_prepare", "a\\x00b \\ud800"), ("run_start", "c\\x00d"), ("run_stop", "e\\x00f")]


def test_run_that_was_prepared_with_a_longer_comment_starts(shop, operator):
    dead_letter_messages(1)
    run_id = services.prepare(user=operator, scope=ALL_LETTERS)
    RecoveryRun.objects.update(reason="word " * 140)

    services.start(user=operator, run_id=run_id, plan=SINGLE_BATCH)

    assert RecoveryRun.objects.get().reason == "word " * 140
