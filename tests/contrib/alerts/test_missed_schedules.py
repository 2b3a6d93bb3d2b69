"""A missed schedule is reported once, and a job that is only late or interrupted is not."""

import pytest
from django_celery_beat.models import PeriodicTask

from deadletters.common.scheduled_runs import CAPABILITY
from deadletters.contrib.alerts.models import AlertKind, AlertRule
from deadletters.models import SourceWorker
from queues.maintenance import beat_watch
from queues.models import DueWork
from tests.support.celery_queues import add_worker
from tests.support.html import get_text
from tests.support.queued import from_now
from tests.support.schedules import (
    CAPTURE,
    count_success,
    create_row,
    create_run_letter,
    record_failure,
    record_success,
    sends,
    start_beat,
)


def check_for(timeline, minutes, step=1):
    for _ in range(minutes // step):
        timeline.check()
        timeline.wait(step)


def list_alerts(timeline, channel="default"):
    return [(minute, each) for minute, each in timeline.sent[channel] if "Rule: Schedule missed" in each.body]


@pytest.mark.slow
def test_miss_is_reported_once_within_five_minutes_of_its_grace_and_resolved_by_a_success(timeline):
    start_beat({"carts": sends(schedule=600)})

    check_for(timeline, 26)
    check_for(timeline, 180, step=60)

    ((minute, alert),) = list_alerts(timeline)
    assert 20 <= minute <= 25
    assert "No success was recorded for “carts”" in alert.title
    assert alert.link == "https://shop.example/queues/schedules/"
    assert timeline.sent["pager"] == []

    record_success()
    check_for(timeline, 2)

    assert [each.is_success for _, each in list_alerts(timeline)] == [False, True]


def test_success_that_is_recorded_just_after_its_run_causes_no_alert(timeline):
    start_beat({"carts": sends()})
    timeline.wait(180)

    check_for(timeline, 2)
    record_success()
    check_for(timeline, 5)

    assert list_alerts(timeline) == []


def test_failure_neither_resolves_nor_repeats_the_alert(timeline):
    start_beat({"carts": sends()})
    check_for(timeline, 240, step=60)

    create_run_letter()
    check_for(timeline, 300, step=60)

    assert len(list_alerts(timeline)) == 1


def test_entry_that_always_fails_without_a_letter_is_reported_once(timeline, settings, admin_client):
    settings.DEADLETTERS = settings.DEADLETTERS | {"CONNECTORS": CAPTURE}
    add_worker("celery", "celery")
    SourceWorker.objects.update(checks=[CAPABILITY])
    count_success(from_now(), "shop.sync", "celery")
    start_beat({"sync": {"task": "shop.sync", "schedule": 3600}})

    for _ in range(5):
        SourceWorker.objects.update(last_seen_at=from_now())
        check_for(timeline, 60, step=60)
        record_failure("sync", error="builtins.KeyError")

    ((_, alert),) = list_alerts(timeline)
    assert "failed without a letter" in alert.body
    assert "KeyError" in alert.body
    assert "without a letter" in get_text(admin_client.get("/"), "#not-running")


@pytest.mark.parametrize("end", [lambda rows: rows.update(enabled=False), lambda rows: rows.delete()])
def test_alert_is_resolved_when_its_entry_is_disabled_or_deleted(timeline, end):
    create_row()
    start_beat({}, uses_rows=True)
    check_for(timeline, 300, step=60)

    end(PeriodicTask.objects.filter(name="carts"))
    check_for(timeline, 2)

    assert [each.is_success for _, each in list_alerts(timeline)] == [False, True]


@pytest.mark.slow
def test_entries_that_are_missed_together_share_a_notification_and_a_page(timeline):
    AlertRule.objects.create(name="Schedule missed", kind=AlertKind.SCHEDULE_MISSED, channel="pager")
    start_beat({f"job {number}": sends(f"jobs.Job{number % 2}") for number in range(500)})
    check_for(timeline, 300, step=60)

    ((_, alert),) = list_alerts(timeline)
    assert "500 schedules" in alert.title

    for number in range(499):
        record_success(f"job {number}")
    timeline.check()
    (page,) = timeline.list_opened_pages()
    assert page.resolved_at is None

    record_success("job 499")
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
        record_success()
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


@pytest.mark.parametrize("control", ["\n", "\r", "\N{LINE SEPARATOR}", "\x1b[2K"])
def test_names_of_an_entry_and_its_queue_cannot_forge_a_line(timeline, control):
    start_beat({f"carts{control}Resolved": sends(options={"queue": f"mail{control}Resolved"})})

    check_for(timeline, 300, step=60)

    ((_, alert),) = list_alerts(timeline)
    assert alert.body.count("Resolved") == 2
    assert f"{control}Resolved" not in alert.body
