"""A beat entry is missed if its job has no success, and nothing accounts for that."""

import json
from datetime import UTC, datetime, timedelta
from uuid import uuid4

import pytest
from celery.schedules import crontab
from django_celery_beat.models import ClockedSchedule, CrontabSchedule, IntervalSchedule, PeriodicTask

from deadletters.connectors.celery.heartbeats import save_heartbeat
from deadletters.connectors.celery.task_counts import add_counts, delete_old_counts, read_latest
from deadletters.models import DeadLetter, Schedule, TaskCount, TaskDelivery
from deadletters.monitoring.schedules import entries
from deadletters.recovery import restores
from queues import Delay, Terminal, handles, send
from queues.core.messages import stream_uuid
from queues.maintenance import beat_watch
from queues.models import DueWork, InboxMessage, Stream
from queues.store.controls import database_now
from queues.tasks import send as send_task
from tests.support.clock import advance
from tests.support.draining import drain
from tests.support.queued import create_message, create_pause, create_worker, from_now, lease_columns
from tests.support.schedules import (
    CAPTURE,
    CARTS,
    count_from,
    create_row,
    get_states,
    get_status,
    record_success,
    sends,
    start_beat,
)

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("handlers")]

REPORT = "shop.build_report"
SIX = datetime(2026, 5, 4, 6, tzinfo=UTC)
HOUR, MINUTE = timedelta(hours=1), timedelta(minutes=1)


@pytest.fixture
def missed():
    """An hourly entry that was added three hours ago."""
    start_beat({"carts": sends()})
    advance(hours=3)
    assert get_status().state == "missed"


@pytest.fixture
def capture(settings):
    settings.DEADLETTERS = {"CONNECTORS": CAPTURE}


def handle(error=None, **options):
    def handler(message):
        if error:
            raise error

    handles(CARTS, **options)(handler)
    send(CARTS, {})
    drain()


def start_capturing_worker(**status):
    save_heartbeat("celery", worker_id=uuid4(), routes={REPORT: "reports"}, **status)
    entries.update()


def test_only_the_projects_own_entries_are_stored_and_without_their_arguments():
    start_beat(
        {
            "carts": sends(),
            "by position": {"task": "queues.send", "schedule": 60, "args": ["mail.Digest", {"to": "ann@example.com"}]},
            "celery.backend_cleanup": {"task": "celery.backend_cleanup", "schedule": 60},
            "faster tick": {"task": "queues.tick", "schedule": 1},
            "dead letters: recover due letters": {"task": "shop.nothing", "schedule": 60},
        }
    )

    assert dict(Schedule.objects.values_list("name", "message_type")) == {"carts": CARTS, "by position": "mail.Digest"}
    assert "ann@" not in json.dumps(list(Schedule.objects.values()), default=str)


@pytest.mark.parametrize(
    ("success_at", "now", "state"),
    [
        (None, SIX - MINUTE, "not_due"),
        (None, SIX + 59 * MINUTE, "due"),
        (None, SIX + HOUR, "missed"),
        (SIX - 5 * MINUTE, SIX + HOUR, "missed"),
        (SIX - timedelta(seconds=20), SIX + HOUR, "on_time"),  # Beat's clock is ahead.
        (SIX + 3 * HOUR, SIX + 4 * HOUR, "on_time"),
        (SIX, SIX + 25 * HOUR, "missed"),
    ],
)
def test_due_time_is_judged_after_its_grace(success_at, now, state):
    start_beat({"carts": sends(schedule=crontab(minute=0, hour=6))})
    count_from(SIX - 2 * HOUR)
    if success_at:
        record_success(success_at)

    assert get_status(now).state == state


def test_only_the_handlers_return_is_a_success(missed):
    send_task.apply(args=[CARTS, {}])
    add_counts("celery", {"queues.send": {"succeeded": 1}, CARTS: {"succeeded": 1}})
    assert get_status().state == "missed"

    handle()

    assert get_status().state == "on_time"


@pytest.mark.parametrize(
    ("error", "state"), [(Terminal("no"), "failed"), (KeyError("total"), "retrying"), (Delay(7200), "retrying")]
)
def test_failure_or_retry_accounts_for_a_due_time(missed, error, state):
    handle(error)

    assert get_status().state == state


def test_failure_accounts_only_for_the_times_before_it_even_if_its_letter_fails_again(missed):
    handle(Terminal("no"))
    advance(hours=3)
    assert get_status().state == "missed"

    DeadLetter.objects.update(dead_lettered_at=database_now())
    add_counts("wh_inbox", {CARTS: {"failed": 1}})
    create_message(message_type=CARTS, dead_letter_id=DeadLetter.objects.get().pk, **lease_columns())

    assert get_status().state == "missed"


def test_failure_without_a_letter_accounts_for_a_due_time(missed):
    add_counts("wh_inbox", {CARTS: {"failed": 1}})

    assert get_status().state == "failed"


def test_retry_that_no_worker_takes_accounts_for_nothing(missed):
    handle(KeyError("total"))
    advance(hours=1)

    assert get_status().state == "missed"


@pytest.mark.parametrize("stream", [None, "carts"])
def test_running_message_accounts_for_a_due_time_and_a_waiting_one_does_not(missed, stream):
    send(CARTS, {}, stream=stream)
    assert get_status().state == "missed"

    if stream:
        Stream.objects.create(queue="wh_inbox", stream_id=stream_uuid(stream), due_at=from_now(), **lease_columns())
    else:
        InboxMessage.objects.update(**lease_columns())

    assert get_status().state == "running"


@pytest.mark.parametrize(("value", "state"), [("", "paused"), (CARTS, "paused"), ("other.Type", "missed")])
def test_pause_accounts_for_a_due_time(missed, value, state):
    create_pause(value)

    assert get_status().state == state


@pytest.mark.parametrize(
    ("item", "state"),
    [(sends(), "missed"), (sends(schedule=1800), "not_due"), (sends("carts.Other"), "not_due")],
    ids=["unchanged", "another schedule", "another type"],
)
def test_entry_counts_from_its_change_and_not_from_a_deploy(missed, item, state):
    start_beat({"carts": item | {"options": {"expires": 60}}})

    assert get_status().state == state


def test_entry_that_beat_no_longer_has_is_deleted(missed):
    start_beat({"other": sends()})

    assert get_states() == {"other": "not_due"}


def test_entry_counts_from_a_restore(missed, operator):
    restores.hold_backup(user=operator)

    assert get_status().state == "not_due"


def test_row_is_read_at_once_and_counts_from_when_it_was_enabled():
    create_row()
    assert get_states() == {"carts": "not_due"}
    entries.update()
    advance(hours=3)
    PeriodicTask.objects.update(last_run_at=database_now(), total_run_count=3, description="Edited")
    assert get_states() == {"carts": "missed"}

    PeriodicTask.objects.update(enabled=False)
    assert get_states() == {"carts": "disabled"}
    entries.update()
    advance(hours=3)
    PeriodicTask.objects.update(enabled=True)
    assert get_states() == {"carts": "not_due"}

    PeriodicTask.objects.filter(name="carts").delete()
    entries.update()
    assert not Schedule.objects.exists()


def test_row_takes_over_from_a_reported_entry_when_the_scheduler_changes(missed):
    create_row(enabled=False)
    assert get_states() == {"carts": "missed"}

    entries.report(None, uses_rows=True)

    assert get_states() == {"carts": "disabled"}


def test_rows_that_beat_does_not_send_are_not_missed():
    create_row("expired", expires=from_now(hours=-1))
    create_row("starts later", start_time=from_now(days=2))
    create_row("30 February", crontab=CrontabSchedule.objects.create(day_of_month="30", month_of_year="2"))
    create_row("invalid", crontab=CrontabSchedule.objects.create(minute="sometimes"))
    create_row("next week", one_off=True, clocked=ClockedSchedule.objects.create(clocked_time=from_now(days=7)))
    entries.update()

    assert get_states(from_now(days=1)) == {
        "expired": "disabled",
        "starts later": "not_due",
        "30 February": "not_watched",
        "invalid": "not_watched",
        "next week": "not_due",
    }


@pytest.mark.parametrize(
    ("period", "days", "state"), [("weeks", 6, "not_due"), ("weeks", 8, "missed"), ("months", 40, "not_watched")]
)
def test_row_can_have_a_period_that_the_admin_does_not_offer(period, days, state):
    create_row(interval=IntervalSchedule.objects.create(every=1, period=period))
    entries.update()

    assert get_status(from_now(days=days)).state == state


@pytest.mark.parametrize(
    ("ran_days_ago", "starts_in_hours", "due_in_hours"),
    [(1, 1, 6 * 24), (1, -1, 6 * 24), (1, 10 * 24, 10 * 24), (9, 1, 1), (None, 1, 1)],
)
def test_start_time_does_not_shorten_an_interval(ran_days_ago, starts_in_hours, due_in_hours):
    now = database_now()
    create_row(
        interval=IntervalSchedule.objects.create(every=7, period="days"),
        last_run_at=ran_days_ago and now - ran_days_ago * 24 * HOUR,
        start_time=now + starts_in_hours * HOUR,
    )
    entries.update()
    due_at = now + due_in_hours * HOUR

    assert get_status(due_at - MINUTE).state == "not_due"
    assert get_status().get_next_run(now) == due_at
    assert get_status(due_at + HOUR).state == "missed"

    PeriodicTask.objects.update(last_run_at=due_at)  # Beat has sent the row, but the task is lost.
    assert get_status(due_at + HOUR).state == "missed"


@pytest.mark.parametrize("is_clocked", [True, False])
def test_one_off_is_due_once(is_clocked):
    schedule = {"clocked": ClockedSchedule.objects.create(clocked_time=from_now(hours=1))} if is_clocked else {}
    create_row(one_off=True, **schedule)
    entries.update()
    record_success(from_now(minutes=5))  # Another call of the type.
    assert get_status(from_now(hours=3)).state == "missed"

    record_success(from_now(minutes=61))

    assert get_status(from_now(days=3)).state == "on_time"
    assert get_status(from_now(days=3)).get_next_run(from_now(days=3)) is None


def test_task_is_watched_from_when_a_worker_registers_it_and_stays_watched(capture):
    start_beat({"report": {"task": REPORT, "schedule": 3600}})
    advance(hours=3)
    entries.update()
    assert get_status().state == "not_watched"
    assert "registered" in get_status().cause

    start_capturing_worker()
    assert get_status().state == "not_due"

    advance(hours=3)
    start_beat({"report": {"task": REPORT, "schedule": 3600}})
    assert get_status().state == "missed"

    TaskDelivery.objects.create(key=uuid4(), source="celery", task=REPORT, record=b"{}")
    assert get_status().state == "running"

    add_counts("celery", {REPORT: {"logged_error": 1}})
    assert get_status().state == "on_time"


def test_excluded_task_is_not_watched(settings):
    settings.DEADLETTERS = {"CONNECTORS": {"celery": CAPTURE["celery"] | {"OPTIONS": {"exclude": ["shop.*"]}}}}
    start_beat({"report": {"task": REPORT, "schedule": 3600}})
    start_capturing_worker()

    assert get_status(from_now(hours=3)).state == "not_watched"


def test_task_of_another_service_is_neither_watched_nor_counted():
    start_beat({"report": {"task": REPORT, "schedule": 3600}})
    save_heartbeat("billing", worker_id=uuid4(), routes={REPORT: "reports"})
    add_counts("billing", {REPORT: {"succeeded": 1}})
    entries.update()

    assert get_status().state == "not_watched"
    assert get_status().last_success_at is None
    assert "capture" in get_status().cause


@pytest.mark.parametrize(("queues", "is_named"), [(["inbox"], True), (["inbox", "celery"], False)])
def test_cause_names_the_queue_without_a_worker(missed, queues, is_named):
    beat_watch.record_tick()
    create_worker(metadata={"types": [CARTS], "consumed_queues": queues})

    assert ("“celery”" in get_status().cause) == is_named


@pytest.mark.parametrize(("queues", "is_named"), [(["celery"], True), (["reports"], False)])
def test_cause_follows_the_route_of_a_rows_task(capture, queues, is_named):
    create_row(task=REPORT)
    start_capturing_worker(destinations=queues)
    count_from(from_now(hours=-3))
    beat_watch.record_tick()

    assert ("“reports”" in get_status().cause) == is_named


def test_cause_names_the_handlers_own_queue_once_the_message_is_in_the_inbox(missed):
    create_worker(metadata={"types": [CARTS], "dedicated_types": {CARTS: "slow"}, "celery_queues": ["inbox"]})
    send(CARTS, {})

    assert "“slow”" in get_status().cause


def test_cause_names_a_stopped_beat(missed):
    DueWork.objects.create(name=beat_watch.TICK, succeeded_at=from_now(hours=-3), due_at=from_now(hours=-2))

    assert "beat has stopped" in get_status().cause


def test_last_success_outlives_the_counts(capture):
    start_beat({"report": {"task": REPORT, "schedule": crontab(minute=0, hour=0, day_of_month=1)}})
    start_capturing_worker()
    latest = from_now(days=-20)
    for at in (from_now(days=-50), latest):
        for source, name in [("celery", REPORT), ("wh_inbox", CARTS), ("celery", "shop.unscheduled")]:
            record_success(at, name, source)

    delete_old_counts()

    assert sorted(TaskCount.objects.values_list("task", "last_success_at")) == [(CARTS, latest), (REPORT, latest)]
    assert read_latest([("wh_inbox", CARTS)])["wh_inbox", CARTS].success_at == latest
