"""A canary reports its first failure, and a recovery that is never drained times out."""

from datetime import timedelta

import pytest
from django.db.models import F

from deadletters.base.filters.selection import Letters
from deadletters.lifecycle.transitions import recover
from deadletters.models import DeadLetter, Occurrence, RecoveryItem, RecoveryOutcome, RecoveryStatus
from deadletters.recovery import timeouts
from deadletters.recovery.dispatcher import dispatch_runs
from deadletters.recovery.plan import Plan
from deadletters.recovery.queries.runs import get_run
from tests.support.budgets import AMPLE_SECONDS
from tests.support.rows import move_with_sql
from tests.support.runs import start_run
from tests.support.sources import always_fail
from tests.support.unrelated import own

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("unrelated_rows")]


def advance_two_hours():
    elapsed = timedelta(hours=2)
    own(DeadLetter).update(last_recovery_at=F("last_recovery_at") - elapsed)
    own(RecoveryItem).update(deadline_at=F("deadline_at") - elapsed, ended_at=F("ended_at") - elapsed)


def test_run_stops_after_one_attempt_per_canary(work, operator):
    letter_ids = [move_with_sql(work.put(number), source=work.source) for number in range(4)]
    work.side_effect = always_fail
    run_id = start_run(operator, Letters(ids=letter_ids), Plan(canary=2))

    dispatch_runs(AMPLE_SECONDS)
    work.drain()
    dispatch_runs(AMPLE_SECONDS)

    assert (get_run(run_id).stop_reason, len(work.calls), work.rows()) == ("canary_failed", 2, [])


@pytest.mark.parametrize("max_attempts", [None, 7])
def test_failed_canary_keeps_its_attempt_limit(work, operator, max_attempts):
    letter_id = move_with_sql(work.put(max_attempts=max_attempts), source=work.source)
    work.side_effect = always_fail
    start_run(operator, Letters(ids=[letter_id]), Plan())
    dispatch_runs(AMPLE_SECONDS)
    work.drain()

    recover(letter_id, "ann")

    assert [row["max_attempts"] for row in work.rows()] == [max_attempts]


def test_undrained_single_recovery_times_out(work):
    letter_id = move_with_sql(work.put(), source=work.source)
    recover(letter_id, "ann")
    assert timeouts.sweep() == 0
    advance_two_hours()

    assert timeouts.sweep() == 1

    assert (own(DeadLetter).get().recovery_status, work.rows()) == (RecoveryStatus.PENDING, [])
    assert own(Occurrence).get().outcome == RecoveryOutcome.TIMED_OUT
    recover(letter_id, "ann")
    work.drain()
    assert own(DeadLetter).get().recovery_status == RecoveryStatus.RECOVERED


def test_undrained_run_letter_is_open_again_after_its_item_times_out(work, operator):
    start_run(operator, Letters(ids=[move_with_sql(work.put(), source=work.source)]))
    dispatch_runs(AMPLE_SECONDS)

    for status in (RecoveryStatus.RECOVERING, RecoveryStatus.PENDING):
        advance_two_hours()
        assert timeouts.sweep() == 1
        assert own(DeadLetter).get().recovery_status == status


@pytest.mark.parametrize("state", ["leased", "retrying"])
def test_recovery_in_progress_does_not_time_out(work, state):
    recover(move_with_sql(work.put(), source=work.source), "ann")
    if state == "leased":
        work.claim()
    else:
        work.side_effect = always_fail
        work.drain()
    advance_two_hours()

    assert timeouts.sweep() == 0
    assert len(work.rows()) == 1
