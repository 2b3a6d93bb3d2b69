"""A beat entry is missed if none of its own runs accounts for a due time."""

import json
import math
from datetime import UTC, datetime, timedelta
from uuid import uuid4

import pytest
from celery import Celery
from celery.schedules import crontab
from django_celery_beat.models import ClockedSchedule, CrontabSchedule, IntervalSchedule, PeriodicTask

from deadletters.common.scheduled_runs import CAPABILITY, Step
from deadletters.connectors.celery.heartbeats import save_heartbeat
from deadletters.connectors.celery.task_counts import add_counts, delete_old_counts, read_latest
from deadletters.models import Schedule, TaskCount, TaskDelivery
from deadletters.monitoring.schedules import entries
from deadletters.monitoring.schedules.status import list_statuses
from deadletters.recovery import restores
from queues import Delay, Terminal, handles, send
from queues.maintenance import beat_watch
from queues.models import DueWork
from queues.store.controls import database_now
from tests.support.clock import advance
from tests.support.draining import drain
from tests.support.queued import create_pause, create_worker, from_now
from tests.support.schedules import (
    CAPTURE,
    CARTS,
    count_from,
    count_success,
    create_row,
    create_run_letter,
    get_states,
    get_status,
    record_failure,
    record_retry,
    record_send,
    record_start,
    record_step,
    record_success,
    sends,
    start_beat,
)

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("handlers")]

REPORT = "shop.build_report"
SIX = datetime(2026, 5, 4, 6, tzinfo=UTC)
DAY, HOUR, MINUTE = timedelta(days=1), timedelta(hours=1), timedelta(minutes=1)


@pytest.fixture
def missed():
    """An hourly entry that was added three hours ago."""
    start_beat({"carts": sends()})
    advance(hours=3)
    assert get_status().state == "missed"


@pytest.fixture
def daily():
    """An entry that is first due at `SIX`."""
    start_beat({"carts": sends(schedule=crontab(minute=0, hour=6))})
    count_from(SIX - 2 * HOUR)


@pytest.fixture
def uses_rows():
    start_beat({}, uses_rows=True)


@pytest.fixture
def capture(settings):
    settings.DEADLETTERS = {"CONNECTORS": CAPTURE}


def start_capturing_worker(**status):
    save_heartbeat("celery", worker_id=uuid4(), routes={REPORT: "reports"}, checks=[CAPABILITY], **status)
    entries.update()


def start_drainer(**metadata):
    create_worker(metadata={"types": [CARTS], CAPABILITY: True, **metadata})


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
def test_due_time_is_judged_after_its_grace(daily, success_at, now, state):
    if success_at:
        record_success(at=success_at)

    assert get_status(now).state == state


def test_entries_of_one_task_are_judged_apart(capture):
    start_beat({name: {"task": REPORT, "schedule": 3600} for name in ("healthy", "no worker", "lost", "raises")})
    start_capturing_worker(destinations=["reports"])
    count_from(from_now(hours=-3))
    beat_watch.record_tick()

    record_success("healthy")
    record_send("no worker", queue="mail")
    record_send("lost", queue="reports")
    record_failure("raises")
    add_counts("celery", {REPORT: {"succeeded": 1}})
    TaskDelivery.objects.create(key=uuid4(), source="celery", task=REPORT, record=b"{}")

    assert get_states() == {"healthy": "on_time", "no worker": "missed", "lost": "missed", "raises": "failed"}
    lost, no_worker, *_others = list_statuses(database_now())
    assert (lost.queue, lost.cause) == ("reports", "")
    assert no_worker.queue == "mail"
    assert "“mail”" in no_worker.cause


def test_letter_fails_only_its_own_entry():
    start_beat({"fails": sends(), "later": sends(schedule=13 * 3600)})

    letter_id = create_run_letter("fails", error="KeyError: total")

    assert get_states() == {"fails": "failed", "later": "not_due"}
    failed, later = list_statuses(database_now())
    assert (failed.failure.error, failed.failure.letter_id) == ("KeyError: total", letter_id)
    assert later.failure is None


@pytest.mark.parametrize("error", [None, Terminal("no"), KeyError("total"), Delay(30 * 86_400)], ids=repr)
def test_other_message_of_the_type_accounts_for_nothing(missed, error):
    @handles(CARTS)
    def handler(message):
        if error:
            raise error

    send(CARTS, {})
    drain()

    assert get_status().state == "missed"
    assert get_status().last_success_at is None


@pytest.mark.parametrize("step", [Step.STARTED, Step.SUCCEEDED, Step.FAILED])
def test_recovery_of_mondays_letter_does_not_account_for_later_days(daily, step):
    create_run_letter(sent_at=SIX)
    thursday = SIX + 3 * DAY + 2 * HOUR

    record_step(step, at=thursday, sent_at=SIX)

    assert get_status(thursday).state == "missed"
    assert get_status(thursday).due_at == SIX + DAY


@pytest.mark.parametrize(
    ("success_day", "failure_day", "state"), [(0, 1, "failed"), (1, 1, "on_time"), (1, 0, "on_time")]
)
@pytest.mark.parametrize("success_hours", [26, 28])
def test_newest_run_decides_whichever_outcome_came_last(daily, success_day, failure_day, state, success_hours):
    record_success(at=SIX + success_hours * HOUR, sent_at=SIX + success_day * DAY)
    record_failure(at=SIX + 27 * HOUR, sent_at=SIX + failure_day * DAY)

    assert get_status(SIX + 30 * HOUR).state == state


@pytest.mark.parametrize(("record", "state"), [(record_start, "running"), (record_retry, "retrying")])
@pytest.mark.parametrize(("seconds", "hours"), [(300, 1), (6 * 3600, 6), (86_400, 24), (30 * 86_400, 24)])
def test_unfinished_run_postpones_a_miss_by_the_interval_between_an_hour_and_a_day(record, state, seconds, hours):
    start_beat({"carts": sends(schedule=seconds)})
    count_from(SIX - 40 * DAY)
    before = SIX - timedelta(seconds=seconds)
    record_send(at=before)
    record_success(at=before)
    record_send(at=SIX)
    record(at=SIX + MINUTE, sent_at=SIX)

    assert get_status(SIX + hours * HOUR - MINUTE).state == state

    status = get_status(SIX + hours * HOUR)
    assert status.state == "missed"
    assert getattr(status, f"{state}_since") == SIX + MINUTE


def test_later_runs_that_hang_too_postpone_nothing(daily):
    record_start(at=SIX)
    record_start(at=SIX + DAY)

    assert get_status(SIX + DAY + MINUTE).state == "missed"


@pytest.mark.parametrize("is_reported_late", [False, True])
@pytest.mark.parametrize(("end", "state"), [(Step.SUCCEEDED, "on_time"), (Step.ENDED, "missed")])
def test_slow_run_postpones_a_miss_while_later_runs_are_ignored(daily, is_reported_late, end, state):
    steps = [(Step.STARTED, SIX)]
    steps += [(step, SIX + minutes * MINUTE) for minutes in (5, 10) for step in (Step.STARTED, Step.ENDED)]
    for step, at in reversed(steps) if is_reported_late else steps:
        record_step(step, at=at)

    status = get_status(SIX + 2 * HOUR)
    assert (status.state, status.running_since) == ("running", SIX)
    assert get_status(SIX + DAY).state == "missed"

    record_step(end, at=SIX + 2 * HOUR, sent_at=SIX)
    assert get_status(SIX + 2 * HOUR).state == state


def test_run_whose_end_was_lost_hides_neither_a_later_success_nor_a_later_slow_run(daily):
    record_start(at=SIX)
    record_success(at=SIX + HOUR)
    assert get_status(SIX + 2 * HOUR).state == "on_time"

    record_start(at=SIX + DAY)
    record_step(Step.ENDED, at=SIX + DAY + HOUR)
    assert get_status(SIX + DAY + 2 * HOUR).running_since == SIX + DAY


def test_slow_run_postpones_a_miss_while_the_next_waits_in_its_stream():
    start_beat({"carts": sends(schedule=300)})
    count_from(SIX - 5 * MINUTE)
    record_start(at=SIX)
    record_step(Step.QUEUED, at=SIX + 25 * MINUTE)

    status = get_status(SIX + 29 * MINUTE)

    assert (status.state, status.running_since, status.sent_at) == ("running", SIX, SIX + 25 * MINUTE)


def test_entry_that_fails_after_its_retries_stays_failed_while_the_next_run_retries():
    start_beat({"carts": sends(schedule=300)})
    count_from(SIX - HOUR)
    create_run_letter(sent_at=SIX)
    record_retry(at=SIX + 30 * MINUTE)

    assert get_status(SIX + 31 * MINUTE).state == "failed"


def test_run_from_before_a_restore_postpones_nothing(daily):
    record_start(at=SIX - 3 * DAY)

    status = get_status(SIX + HOUR)

    assert (status.state, status.running_since) == ("missed", None)


def test_run_that_has_not_started_names_its_queue_and_postpones_nothing(daily):
    record_send(at=SIX, queue="slow")

    for now, state in [(SIX + 5 * MINUTE, "due"), (SIX + HOUR, "missed")]:
        status = get_status(now)
        assert (status.state, status.sent_at, status.queue) == (state, SIX, "slow")

    record_start(at=SIX + HOUR, sent_at=SIX)

    assert get_status(SIX + HOUR).sent_at is None


@pytest.mark.parametrize("step", [Step.NOT_SENT, Step.FAILED], ids=["beat", "queues.send without capture"])
def test_send_that_fails_is_overdue_after_the_grace(daily, step):
    record_step(step, at=SIX, error="TypeError: unexpected keyword")

    status = get_status(SIX + 59 * MINUTE)
    assert (status.state, status.failure) == ("failed", (SIX, "TypeError: unexpected keyword", None))
    assert not status.is_send_overdue
    assert get_status(SIX + HOUR).is_send_overdue


def test_failure_with_a_letter_is_not_overdue(daily):
    create_run_letter(sent_at=SIX)

    assert not get_status(SIX + 2 * HOUR).is_send_overdue


def test_manual_run_does_not_move_the_next_run():
    start_beat({"carts": sends()})
    count_from(SIX - HOUR)
    record_send(at=SIX)
    record_step(Step.SENT_MANUALLY, at=SIX + 20 * MINUTE)
    record_success(at=SIX + 20 * MINUTE)

    assert get_status(SIX + 30 * MINUTE).get_next_run(SIX + 30 * MINUTE) == SIX + HOUR


def test_interval_restarts_when_a_row_is_enabled_again(uses_rows):
    create_row()
    entries.update()
    record_send(at=SIX)
    record_success(at=SIX)
    count_from(SIX + 50 * MINUTE)  # Disabling a row clears its `last_run_at`.

    assert get_status(SIX + 2 * HOUR + 30 * MINUTE).state == "due"


def test_entry_of_an_earlier_version_is_watched_once_beat_and_the_workers_are_upgraded():
    start_beat({"carts": sends()})
    Schedule.objects.update(app="", reported_at=None, has_current_beat=False, has_current_workers=False)
    worker = create_worker(metadata={"types": [CARTS], "generation": "old"})
    count_from(from_now(days=-3))
    assert get_status().state == "not_watched"
    assert "beat" in get_status().cause

    start_beat({"carts": sends()})
    assert get_status(from_now(days=1)).state == "not_watched"
    assert "workers" in get_status().cause

    worker.delete()
    start_drainer(generation="new")
    entries.update()
    assert get_status().state == "not_due"
    assert get_status(from_now(hours=3)).state == "missed"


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


def test_entry_of_another_apps_silent_beat_is_missed_before_it_is_deleted():
    other = Celery("billing", set_as_current=False)
    monthly = sends(schedule=30 * 86_400)
    other.conf.beat_schedule = {"monthly": monthly, "hourly": sends(), "disabled": monthly | {"enabled": False}}
    entries.report(other)

    for days, states in [(8, {"monthly": "not_due"}), (36, {"monthly": "missed"}), (38, {})]:
        Schedule.objects.update(reported_at=from_now(days=-days), counts_from=from_now(days=-days))
        start_beat({})
        assert get_states() == states


@pytest.mark.parametrize(("minutes", "state"), [(34, "due"), (37, "missed")])
def test_countdown_extends_the_grace(minutes, state):
    start_beat({"carts": sends(schedule=300) | {"options": {"countdown": 1_200}}})

    advance(minutes=minutes)

    assert get_status().state == state


@pytest.mark.parametrize("countdown", ["soon", -600, math.inf, math.nan, 1e300], ids=str)
def test_invalid_countdown_hides_no_missed_run(countdown):
    start_beat({"carts": sends() | {"options": {"countdown": countdown}}})
    assert get_status().state == "not_due"

    advance(hours=3)

    assert get_status().state == "missed"


def test_entry_counts_from_a_restore(missed, operator):
    restores.hold_backup(user=operator)

    assert get_status().state == "not_due"


def test_row_is_read_at_once_and_counts_from_when_it_was_enabled(uses_rows):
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

    start_beat({}, uses_rows=True)

    assert get_states() == {"carts": "disabled"}


def test_rows_that_beat_does_not_send_are_not_missed(uses_rows):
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
def test_row_can_have_a_period_that_the_admin_does_not_offer(uses_rows, period, days, state):
    create_row(interval=IntervalSchedule.objects.create(every=1, period=period))
    entries.update()

    assert get_status(from_now(days=days)).state == state


@pytest.mark.parametrize(
    ("ran_days_ago", "starts_in_hours", "due_in_hours"),
    [(1, 1, 6 * 24), (1, -1, 6 * 24), (1, 10 * 24, 10 * 24), (9, 1, 1), (None, 1, 1)],
)
def test_start_time_does_not_shorten_an_interval(uses_rows, ran_days_ago, starts_in_hours, due_in_hours):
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
def test_one_off_is_due_once(uses_rows, is_clocked):
    schedule = {"clocked": ClockedSchedule.objects.create(clocked_time=SIX)} if is_clocked else {}
    create_row(one_off=True, **schedule)
    entries.update()
    count_from(SIX - HOUR)
    record_success(at=SIX - 30 * MINUTE)  # A manual run.
    assert get_status(SIX + 2 * HOUR).state == "missed"

    record_success(at=SIX)

    assert get_status().state == "on_time"
    assert get_status().get_next_run(database_now()) is None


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

    record_success("report")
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
    start_drainer(consumed_queues=queues)

    assert ("“celery”" in get_status().cause) == is_named


@pytest.mark.parametrize(("queues", "is_named"), [(["celery"], True), (["reports"], False)])
def test_cause_follows_the_route_of_a_rows_task(capture, uses_rows, queues, is_named):
    create_row(task=REPORT)
    start_capturing_worker(destinations=queues)
    count_from(from_now(hours=-3))
    beat_watch.record_tick()

    assert ("“reports”" in get_status().cause) == is_named


def test_cause_names_the_handlers_own_queue_once_the_message_is_in_the_inbox(missed):
    start_drainer(dedicated_types={CARTS: "slow"}, celery_queues=["inbox"])
    record_step(Step.QUEUED)

    assert "“slow”" in get_status().cause


@pytest.mark.parametrize(
    ("step", "words"), [(None, "No send"), (Step.QUEUED, "inbox"), (Step.ENDED, "revoked"), (Step.FAILED, "No send")]
)
def test_cause_says_how_far_the_last_run_got(missed, step, words):
    beat_watch.record_tick()
    start_drainer(consumed_queues=["celery"], celery_queues=["inbox"])
    if step:
        record_step(step, at=from_now(minutes=-150))

    assert words in get_status().cause


def test_cause_names_a_stopped_beat(missed):
    DueWork.objects.create(name=beat_watch.TICK, succeeded_at=from_now(hours=-3), due_at=from_now(hours=-2))

    assert "beat has stopped" in get_status().cause


def test_handlers_last_success_outlives_the_counts():
    latest = from_now(days=-20)
    for at in (from_now(days=-50), latest):
        count_success(at)
        count_success(at, REPORT, "celery")

    delete_old_counts()

    assert list(TaskCount.objects.values_list("task", "last_success_at")) == [(CARTS, latest)]
    assert read_latest([("wh_inbox", CARTS)])["wh_inbox", CARTS].success_at == latest


class Beat:
    """A beat of the app "shop", which reports its entries when it starts, and again on request."""

    def __init__(self, items):
        self.app = Celery("shop", set_as_current=False)
        self.app.conf.beat_schedule = items
        self.times = entries.report(self.app)

    def report(self):
        self.times = entries.report(self.app, earlier=self.times)


@pytest.fixture
def later(monkeypatch):
    """A function that moves the time of the following reports forward."""
    offset = timedelta()

    def move(**duration):
        nonlocal offset
        offset += timedelta(**duration)

    monkeypatch.setattr(entries, "database_now", lambda: database_now() + offset)
    return move


def test_two_beats_of_one_app_name_keep_each_others_entries_and_facts(later):
    first = Beat({"carts": sends()})
    record_success("carts")
    second = Beat({"mail": sends()})

    for _ in range(3):
        later(minutes=5)
        first.report()
        second.report()
        assert get_states() == {"carts": "on_time", "mail": "not_due"}


def test_entry_that_a_deploy_removes_is_gone_although_the_old_beat_reports_once_more(later):
    old = Beat({"carts": sends(), "removed": sends()})
    later(minutes=5)
    new = Beat({"carts": sends()})
    assert get_states().keys() == {"carts"}

    later(seconds=20)
    old.report()
    later(minutes=5)
    new.report()
    assert get_states().keys() == {"carts"}

    later(hours=1)
    new.report()
    assert Schedule.objects.get().name == "carts"


def test_entry_that_a_running_beat_drops_is_gone(later):
    beat = Beat({"carts": sends(), "removed": sends()})
    later(minutes=5)
    beat.report()

    beat.app.conf.beat_schedule = {"carts": sends()}
    later(minutes=5)
    beat.report()

    assert get_states().keys() == {"carts"}
