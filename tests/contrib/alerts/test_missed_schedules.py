"""A missed schedule is reported once, and a job that is only late or interrupted is not."""

from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest
from celery.schedules import crontab
from django_celery_beat.models import PeriodicTask

from deadletters.connectors.celery.task_counts import add_counts
from deadletters.contrib.alerts.models import AlertKind, AlertRule
from deadletters.contrib.alerts.schedules import check_schedules
from deadletters.monitoring.schedules import entries
from queues.maintenance import beat_watch
from queues.models import DueWork, InboxMessage
from tests.support.queued import create_message, from_now, lease_columns
from tests.support.schedules import CARTS, count_from, create_row, record_success, sends, start_beat

MINUTE = timedelta(minutes=1)


def check_for(timeline, minutes, step=1):
    for _ in range(minutes // step):
        timeline.check()
        timeline.wait(step)


def list_alerts(timeline, channel="default"):
    return [(minute, each) for minute, each in timeline.sent[channel] if "Rule: Schedule missed" in each.body]


def succeed(name=CARTS):
    add_counts("wh_inbox", {name: {"succeeded": 1}})


def test_miss_is_reported_once_within_five_minutes_of_its_grace_and_resolved_by_a_success(timeline):
    start_beat({"carts": sends(schedule=600)})

    check_for(timeline, 26)
    check_for(timeline, 180, step=60)

    ((minute, alert),) = list_alerts(timeline)
    assert 20 <= minute <= 25
    assert "No success was recorded for “carts”" in alert.title
    assert alert.link == "https://shop.example/queues/schedules/"
    assert timeline.sent["pager"] == []

    succeed()
    check_for(timeline, 2)

    assert [each.is_success for _, each in list_alerts(timeline)] == [False, True]


def test_success_that_is_recorded_just_after_its_run_causes_no_alert(timeline):
    start_beat({"carts": sends()})
    timeline.wait(180)

    check_for(timeline, 2)
    succeed()
    check_for(timeline, 5)

    assert list_alerts(timeline) == []


def test_failure_neither_resolves_nor_repeats_the_alert(timeline):
    start_beat({"carts": sends()})
    check_for(timeline, 240, step=60)

    add_counts("wh_inbox", {CARTS: {"failed": 1}})
    check_for(timeline, 300, step=60)

    assert len(list_alerts(timeline)) == 1


@pytest.mark.parametrize("end", [lambda rows: rows.update(enabled=False), lambda rows: rows.delete()])
def test_alert_is_resolved_when_its_entry_is_disabled_or_deleted(timeline, end):
    create_row()
    entries.update()
    check_for(timeline, 300, step=60)

    end(PeriodicTask.objects.filter(name="carts"))
    check_for(timeline, 2)

    assert [each.is_success for _, each in list_alerts(timeline)] == [False, True]


def test_entries_that_are_missed_together_share_a_notification_and_a_page(timeline):
    AlertRule.objects.create(name="Schedule missed", kind=AlertKind.SCHEDULE_MISSED, channel="pager")
    start_beat({f"job {number}": sends(f"jobs.Job{number % 2}") for number in range(500)})
    check_for(timeline, 300, step=60)

    ((_, alert),) = list_alerts(timeline)
    assert "500 schedules" in alert.title

    succeed("jobs.Job0")
    timeline.check()
    (page,) = timeline.list_opened_pages()
    assert page.resolved_at is None

    succeed("jobs.Job1")
    timeline.check()
    assert timeline.list_opened_pages()[0].resolved_at is not None


@pytest.mark.parametrize("runs_again", [True, False])
def test_alert_is_suppressed_while_beat_is_reported_and_for_one_grace(timeline, runs_again):
    start_beat({"carts": sends(schedule=900)})
    DueWork.objects.create(name=beat_watch.TICK, succeeded_at=from_now(minutes=-5), due_at=from_now(minutes=-2))
    check_for(timeline, 180, step=60)
    timeline.check()
    assert len(timeline.sent["default"]) == 1  # About beat.

    beat_watch.record_tick()
    check_for(timeline, 15, step=5)
    assert list_alerts(timeline) == []

    if runs_again:
        succeed()
    check_for(timeline, 3)
    assert len(list_alerts(timeline)) == (0 if runs_again else 1)


def test_alert_is_suppressed_while_the_types_workers_are_reported(timeline):
    start_beat({"carts": sends(schedule=600), "other": sends("carts.Other", schedule=600)})
    AlertRule.objects.create(name="Workers", kind=AlertKind.WORKER_SILENT, channel="default").alerts.create(
        key="worker_silent:shop", last_seen_at=from_now(hours=5)
    )

    check_for(timeline, 120, step=30)

    assert list_alerts(timeline) == []


def test_rule_for_another_type_reports_nothing(timeline):
    AlertRule.objects.update(message_type="billing.")
    start_beat({"carts": sends()})

    check_for(timeline, 300, step=60)

    assert list_alerts(timeline) == []


def disturb(due_names, now, hour):
    """Return the jobs that succeed now. The nightly job runs until 05:00, and the hourly one retries from 11 to 14."""
    if hour == 2:
        create_message(message_type="+nightly", **lease_columns() | {"lease_expiry": now + timedelta(hours=4)})
    elif hour == 11:
        create_message(message_type="+hourly", failing_since=now, scheduled_for=now + timedelta(hours=3))
    elif hour in (5, 14):
        InboxMessage.objects.all().delete()
    unfinished = set(InboxMessage.objects.values_list("message_type", flat=True))
    return {*due_names, *(["+nightly"] if hour == 5 else [])} - unfinished


@pytest.mark.slow
def test_month_reports_each_stopped_job_once_and_nothing_else(timeline):
    """The clocks go back on 1 November. Each day has a deploy, a run that is retried, and a run of three hours."""
    zone = ZoneInfo("America/New_York")
    start = datetime(2026, 10, 14, tzinfo=zone).astimezone(UTC)
    schedules = {
        "hourly": crontab(minute=0),
        "nightly": crontab(minute=0, hour=2),
        "monthly": crontab(minute=0, hour=4, day_of_month=1),
    }
    items = {f"{prefix}{name}": sends(f"{prefix}{name}", each) for name, each in schedules.items() for prefix in "+-"}
    first_missed = {
        "-hourly": datetime(2026, 10, 20, 9, tzinfo=zone),
        "-nightly": datetime(2026, 11, 5, 2, tzinfo=zone),
        "-monthly": datetime(2026, 11, 1, 4, tzinfo=zone),
    }
    start_beat(items, str(zone))
    count_from(start - 30 * MINUTE)
    rule = AlertRule.objects.get(kind=AlertKind.SCHEDULE_MISSED)
    reports = []

    for hour in range(31 * 24):
        now = start + timedelta(hours=hour)
        local = now.astimezone(zone)
        is_due = {"hourly": not local.fold, "nightly": local.hour == 2, "monthly": (local.day, local.hour) == (1, 4)}
        running = [name for name in items if is_due[name[1:]] and now < first_missed.get(name, now + MINUTE)]
        succeeding = disturb(running, now, local.hour)
        is_deploy = local.hour == 16
        if is_deploy:  # It holds the workers up for 20 minutes.
            start_beat(items, str(zone))
        for name in () if is_deploy else succeeding:
            record_success(now + timedelta(seconds=20), name)
        for at in (now + 2 * MINUTE, now + 4 * MINUTE):
            reports += [(finding, at) for finding in check_schedules(rule, at, is_pager=False)]
        for name in succeeding if is_deploy else ():
            record_success(now + 20 * MINUTE, name)

    assert len(reports) == len(first_missed)
    for name, due_at in first_missed.items():
        (reported_at,) = [at for finding, at in reports if f"“{name}”" in finding.summary]
        assert 60 * MINUTE <= reported_at - due_at <= 65 * MINUTE


@pytest.mark.parametrize("control", ["\n", "\r", "\N{LINE SEPARATOR}", "\x1b[2K"])
def test_names_of_an_entry_and_its_queue_cannot_forge_a_line(timeline, control):
    start_beat({f"carts{control}Resolved": sends(options={"queue": f"mail{control}Resolved"})})

    check_for(timeline, 300, step=60)

    ((_, alert),) = list_alerts(timeline)
    assert alert.body.count("Resolved") == 2
    assert f"{control}Resolved" not in alert.body
