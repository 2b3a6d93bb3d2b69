"""The holds and stops that the upgrade to 0.5.0 has left in a database keep their effect."""

from datetime import timedelta

import pytest

from deadletters.models import DeadLetter, FailureGroup, HoldReason, RecoveryStatus, RunState
from deadletters.models.run_reasons import StopReason
from deadletters.recovery.dispatcher import dispatch_runs
from deadletters.triage.letters.services import recover
from queues import handles, send
from queues.store.controls import database_now
from tests.db.alerts.conftest import timeline as timeline
from tests.db.migrations.old_incidents import create_old_incidents, old_incident_tables
from tests.support.budgets import AMPLE_SECONDS
from tests.support.draining import drain
from tests.support.factories import NOON, create_letter, create_run
from tests.support.protocol import RemoteWorker
from tests.support.runs import item_counts
from tests.support.waiting import automate_imports, run_schedule

pytestmark = pytest.mark.django_db

PACE_REMOVED = {"state": RunState.RUNNING, "stop_reason": StopReason.PACE_REMOVED}


@pytest.fixture
def refused(timeline):
    """A letter that a default policy would recover."""

    @handles("shop.Notify", max_attempts=1)
    def notify(_message):
        raise ConnectionRefusedError

    send("shop.Notify", {})
    drain()
    timeline.check()
    timeline.sent.clear()
    return DeadLetter.objects.get()


def hold_letters():
    DeadLetter.objects.update(
        recovery_status=RecoveryStatus.HELD, hold_reason=HoldReason.UPGRADED, last_event="hold", next_recovery_at=None
    )


def upgrade_with_held_letters():
    with old_incident_tables() as apps:
        hold_letters()
        create_old_incidents(apps, DeadLetter.objects.all(), due_at=database_now())


def test_letter_stays_held_but_later_ones_of_its_group_are_sent():
    automate_imports()
    worker = RemoteWorker()
    old = worker.fail(id="old")
    hold_letters()

    new = worker.fail(id="new")
    run_schedule(after=timedelta(minutes=5))

    statuses = dict(DeadLetter.objects.values_list("pk", "recovery_status"))
    assert statuses == {old.pk: RecoveryStatus.HELD, new.pk: RecoveryStatus.RECOVERING}


@pytest.mark.parametrize("has_stopped_run", [False, True])
@pytest.mark.slow
def test_held_letter_is_announced_once(timeline, refused, has_stopped_run):
    if has_stopped_run:
        create_run([refused], starts_at=NOON, **PACE_REMOVED)

    upgrade_with_held_letters()
    timeline.run(30, step=10)

    ((_minute, notification),) = timeline.sent["default"]
    assert "upgrade" in notification.body
    assert notification.needs_person

    timeline.run(60, step=30)
    assert timeline.get_pages() == [(60, "trigger")]
    assert DeadLetter.objects.get().recoveries_total == 0


@pytest.mark.slow
def test_held_letter_of_a_muted_group_is_announced_when_the_mute_ends(timeline, refused):
    FailureGroup.objects.update(muted_until=database_now() + timedelta(minutes=15))

    upgrade_with_held_letters()
    timeline.run(30, step=10)

    assert [(minute, each.needs_person) for minute, each in timeline.sent["default"]] == [(20, True)]


def test_letter_is_held_if_the_recovery_that_was_under_way_fails(timeline, refused, operator):
    recover(dead_letter_id=refused.pk, user=operator)
    DeadLetter.objects.update(hold_reason=HoldReason.UPGRADED)

    timeline.run(30, step=10)

    refused.refresh_from_db()
    assert refused.hold_reason == HoldReason.UPGRADED
    assert refused.recoveries_total == 1


@pytest.mark.parametrize(
    "times", [{}, {"starts_at": NOON}, {"starts_at": NOON, "started_at": NOON}], ids=["draft", "scheduled", "started"]
)
def test_run_whose_pace_was_removed_stops_without_sending(times):
    run = create_run([create_letter()], **PACE_REMOVED, **times)

    dispatch_runs(AMPLE_SECONDS)

    run.refresh_from_db()
    assert run.state == RunState.STOPPED
    assert run.stop_reason == StopReason.PACE_REMOVED
    assert item_counts(run.pk) == {"skipped": 1}
