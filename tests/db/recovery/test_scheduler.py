"""Which letters the scheduler recovers, postpones or holds."""

from datetime import timedelta
from uuid import uuid4

import pytest
from django.utils import timezone

from deadletters.base.filters.selection import Letters
from deadletters.groups import rollup
from deadletters.letters import services
from deadletters.models import (
    DeadLetter,
    Disposition,
    FailureGroup,
    RecoveryItem,
    RecoveryPolicy,
    RecoveryRun,
    RecoveryStatus,
    RunState,
)
from deadletters.recovery import services as runs
from deadletters.recovery.dispatcher import dispatch_runs
from queues.core.decorators import handles
from tests.support.budgets import AMPLE_SECONDS
from tests.support.rows import insert_row
from tests.support.scheduling import create_due_letter, id_set, refreshed, scan, scheduled_letter_ids
from tests.support.waiting import settle

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("automatic_default")]


def test_due_letters_are_recovered_in_one_run(handlers):
    @handles("test.N")
    def handle(message): ...

    letters = [create_due_letter(message_type="test.N") for _ in range(3)]

    assert scan() == 3
    settle()

    assert scheduled_letter_ids() == [id_set(*letters)]
    run = RecoveryRun.objects.get()
    assert (run.actor, run.snapshot_size) == ("schedule", 3)
    assert {refreshed(letter).recovery_status for letter in letters} == {3}
    assert {letter.recovery_attempts for letter in letters} == {1}


@pytest.mark.parametrize(
    "fields",
    [
        {"next_recovery_at": None},
        {"next_recovery_at": timezone.now() + timedelta(hours=1)},
        {"status": RecoveryStatus.HELD},
        {"status": RecoveryStatus.PERMANENTLY_FAILED},
        {"status": RecoveryStatus.RECOVERING},
        {"status": RecoveryStatus.RECOVERED},
    ],
    ids=["unscheduled", "later", "held", "given up", "in flight", "recovered"],
)
def test_letters_that_are_not_due_are_not_scanned(fields):
    create_due_letter(**fields)

    assert scan() == 0
    assert scheduled_letter_ids() == []


@pytest.mark.parametrize(
    ("fields", "status", "disposition"),
    [
        ({"failure_reason": 8, "recovery_attempts": 10}, 2, 0),
        ({"recovery_attempts": 1}, 2, 0),
        ({"operator_disposition": Disposition.HOLD_INDEFINITELY}, 2, 2),
        ({"operator_disposition": Disposition.MARK_PERMANENTLY_FAILED}, 4, 3),
        ({"cause": "terminal"}, 0, 0),
        ({"cause": "of_the_future"}, 0, 0),
        ({"source_table": "other_queue"}, 0, 0),
        ({"source_table": "other_queue", "operator_disposition": Disposition.RETRY_NOW}, 0, 1),
        ({"cause": None, "failure_reason": 6}, 0, 0),
    ],
    ids=[
        "throttled, exhausted",
        "any, exhausted",
        "operator hold",
        "operator gave up",
        "never",
        "unknown",
        "foreign",
        "foreign, retry",
        "lost",
    ],
)
def test_unrecoverable_letter_leaves_the_schedule(fields, status, disposition):
    letter = create_due_letter(**fields)

    assert scan() == 1
    assert scan() == 0

    assert scheduled_letter_ids() == []
    assert (refreshed(letter).recovery_status, letter.operator_disposition) == (status, disposition)
    assert letter.next_recovery_at is None


def test_letter_without_a_cause_uses_its_reason():
    letter = create_due_letter(cause=None, failure_reason=8)
    DeadLetter.objects.filter(pk=letter.pk).update(cause=None)

    scan()

    assert scheduled_letter_ids() == [id_set(letter)]


def test_current_policy_is_used():
    letter = create_due_letter(recovery_attempts=1)
    RecoveryPolicy.objects.filter(cause="attempts_exhausted", failure_reason=None).update(max_recoveries=2)

    scan()

    assert scheduled_letter_ids() == [id_set(letter)]


@pytest.mark.parametrize("fields", [{"cause": "terminal"}, {"recovery_attempts": 9}, {"failure_reason": 4}])
def test_retry_now_bypasses_the_policy(operator, fields):
    letter = create_due_letter(next_recovery_at=None, **fields)
    services.change_letter(
        dead_letter_id=letter.pk, user=operator, changes={"operator_disposition": Disposition.RETRY_NOW}
    )

    scan()
    dispatch_runs(AMPLE_SECONDS)

    assert scheduled_letter_ids() == [id_set(letter)]
    assert refreshed(letter).recovery_status == RecoveryStatus.RECOVERING
    assert (letter.operator_disposition, letter.recovery_attempts) == (0, fields.get("recovery_attempts", 0))


def test_letter_of_a_muted_group_is_recovered():
    letter = create_due_letter()
    rollup.roll_up()
    FailureGroup.objects.update(muted_until=timezone.now() + timedelta(days=3))

    scan()

    assert scheduled_letter_ids() == [id_set(letter)]


def test_letter_inherits_a_group_hold():
    letter = create_due_letter()
    rollup.roll_up()
    FailureGroup.objects.update(operator_disposition=Disposition.HOLD_INDEFINITELY, held_at=timezone.now())

    scan()

    assert scheduled_letter_ids() == []
    assert (refreshed(letter).recovery_status, letter.held_by_group) == (2, FailureGroup.objects.get().pk)


def test_letter_in_an_active_run_is_postponed(operator):
    letter = create_due_letter()
    run_id = runs.prepare(user=operator, scope=Letters(ids=[letter.pk]))
    RecoveryRun.objects.filter(pk=run_id).update(state=RunState.PAUSED, starts_at=timezone.now())

    scan()

    assert scheduled_letter_ids() == []
    assert refreshed(letter).next_recovery_at > timezone.now() + timedelta(minutes=5)


def test_unstarted_run_does_not_postpone_a_letter(operator):
    letter = create_due_letter()
    runs.prepare(user=operator, scope=Letters(ids=[letter.pk]))

    scan()

    assert scheduled_letter_ids() == [id_set(letter)]


def test_skipped_letter_is_checked_again_later():
    letter = create_due_letter()
    insert_row("wh_inbox", message_id=letter.source_id)

    scan()
    dispatch_runs(AMPLE_SECONDS)

    assert RecoveryItem.objects.get().state == "skipped"
    assert refreshed(letter).next_recovery_at
    assert letter.recovery_attempts == 0


def test_giving_up_unblocks_the_stream(sql):
    stream = uuid4()
    letter = create_due_letter(operator_disposition=Disposition.MARK_PERMANENTLY_FAILED, stream_id=stream)
    sql(
        "INSERT INTO wh_streams (queue, stream_id, due_at, held_by) VALUES ('wh_inbox', %s, now(), %s)",
        stream,
        letter.pk,
    )

    scan()

    assert refreshed(letter).recovery_status == RecoveryStatus.PERMANENTLY_FAILED
    assert sql("SELECT held_by FROM wh_streams") == [{"held_by": None}]


def test_manual_recovery_does_not_count_against_the_policy(shop, operator):
    letter = create_due_letter(message_type="test.N")

    services.recover(dead_letter_id=letter.pk, user=operator)
    settle()

    assert refreshed(letter).occurrence_count == 2
    assert letter.recovery_attempts == 0
    assert letter.next_recovery_at
