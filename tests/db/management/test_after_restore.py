"""`dead_letters after-restore`: a restored backup does not repeat the recoveries that followed it."""

import pytest
from django.utils import timezone

from deadletters.base.filters.selection import Letters
from deadletters.lifecycle.rules import HELD, OPEN, Event
from deadletters.lifecycle.transitions import apply_event
from deadletters.models import (
    DeadLetter,
    FailureGroup,
    HoldReason,
    Note,
    RecoveryPolicy,
    RecoveryRun,
    RecoveryStatus,
    RunState,
)
from deadletters.recovery.dispatcher import dispatch_runs
from deadletters.triage.groups import rollup
from deadletters.triage.groups.refingerprint import update_groups
from queues.db import fetch_value
from tests.support import shell
from tests.support.budgets import AMPLE_SECONDS
from tests.support.factories import create_user
from tests.support.protocol import RemoteWorker, acknowledgement, check_workers, failure
from tests.support.runs import start_run
from tests.support.scheduling import refreshed
from tests.support.waiting import MINUTE, pass_time

pytestmark = pytest.mark.django_db


@pytest.fixture
def worker():
    RecoveryPolicy.objects.create(
        name="Billing", source="billing", cause="imported", max_recoveries=3, first_delay_seconds=60
    )
    return RemoteWorker()


def recover_by_policy(letter):
    update_groups()
    pass_time(MINUTE)
    return fetch_value("SELECT recover_dead_letter(%s, 'schedule', true)", [letter.pk])


def test_no_letter_of_the_backup_is_sent(worker):
    due, queued = worker.fail(id="1"), worker.fail(id="2")
    assert recover_by_policy(queued) == "sent"

    assert shell.run("after-restore").code == 0

    assert recover_by_policy(due) == "inspect"
    assert worker.claim() == []
    assert set(DeadLetter.objects.values_list("recovery_status", flat=True)) == {RecoveryStatus.HELD}
    assert {note.dead_letter for note in Note.objects.all()} == {due, queued}


def test_later_failures_follow_their_policy(worker):
    shell.run("after-restore")

    assert recover_by_policy(worker.fail()) == "sent"


def test_active_run_is_stopped(worker):
    start_run(create_user("lea", "Leads"), Letters(ids=[worker.fail().pk]))

    shell.run("after-restore")
    dispatch_runs(AMPLE_SECONDS)

    assert RecoveryRun.objects.get().state == RunState.STOPPED
    assert worker.claim() == []


def test_command_warns_that_erased_subjects_return():
    assert "erased" in shell.run("after-restore").err


def test_release_ends_only_the_holds_of_the_restore(worker):
    in_group = worker.fail(id="group", error="ValueError: no card")
    rollup.roll_up()
    assert shell.run("triage", "--group", FailureGroup.objects.get().pk, "--decision", "hold").code == 0
    free, by_operator = worker.fail(id="free"), worker.fail(id="operator")
    shell.run("hold", by_operator.pk)
    for reason in (HoldReason.INSPECT, HoldReason.REFUSED, HoldReason.NEEDS_BUILD, HoldReason.NO_OUTCOME):
        apply_event([worker.fail(id=reason.value).pk], Event.HOLD, reason)
    shell.run("after-restore")
    listed = shell.run("list", "--hold", "restored").out
    assert {letter for letter in DeadLetter.objects.all() if str(letter.pk) in listed} == {free, by_operator, in_group}

    assert shell.run("after-restore", "--release").code == 0

    assert list(DeadLetter.objects.exclude(recovery_status=HELD).values_list("pk", "recovery_status")) == [
        (free.pk, OPEN)
    ]
    assert not DeadLetter.objects.filter(hold_reason="restored").exists()


def test_hold_outlasts_the_failure_of_a_recovery_that_had_been_sent(worker):
    letter = worker.fail()
    recover_by_policy(letter)
    (recovery,) = worker.claim()
    worker.send(acknowledgement(recovery))

    shell.run("after-restore")
    worker.fail(token=recovery["token"])

    assert (refreshed(letter).recovery_status, letter.hold_reason) == (HELD, "restored")


def test_task_that_was_running_during_the_backup_is_held(worker):
    witness = RemoteWorker()
    witness.beat()
    running = {"kind": "running", "worker_id": worker.id, "failed_at": timezone.now().isoformat()}
    assert worker.send(failure(id="before", **running)) == ["stored"]
    shell.run("after-restore")
    assert worker.send(failure(id="after", **running)) == ["stored"]

    check_workers(5, witness.id)

    states = DeadLetter.objects.values_list("origin__identity", "recovery_status", "hold_reason")
    assert set(states) == {("before", HELD, "restored"), ("after", OPEN, None)}
