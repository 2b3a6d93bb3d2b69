"""Every page reports overdue periodic work with its likely cause, and no page does so while the work is on time."""

from datetime import timedelta

import pytest
from django.core.management import call_command
from django.db import connection, transaction
from django.db.models import F
from django.db.models.functions import Now
from django.test.utils import CaptureQueriesContext
from django_celery_beat.models import CrontabSchedule, IntervalSchedule, PeriodicTask

from deadletters.groups import refingerprint
from deadletters.models import RecoveryRun
from deadletters.monitoring import health, stalls
from deadletters.recovery import dispatcher, services
from deadletters.schedule import RECOVERY_SCHEDULE
from queues import handles
from queues.drainer import drain_inline
from queues.maintenance import beat_watch, job_runner, periodic
from queues.models import DueWork, ServiceInstance
from queues.workers import schedule
from tests.support.access_table import ACCESS_RULES
from tests.support.budgets import AMPLE_SECONDS
from tests.support.connectors import configure_memory_connector
from tests.support.factories import create_letter, create_user
from tests.support.html import HTMX, get_text, select
from tests.support.locking import open_connection
from tests.support.overview import get_section
from tests.support.queued import create_message, create_pause, create_worker, from_now
from tests.support.runs import start_run
from tests.support.urls import get_url

pytestmark = pytest.mark.django_db

LATE = timedelta(minutes=5)
ON_TIME = ([], set())
WORKER = {"celery_queues": ["recovery"], "is_busy": False, "has_broker": True}


def run_scheduled():
    call_command("dead_letters", "run-scheduled")


def pass_time(duration, *names):
    rows = DueWork.objects.filter(name__in=names) if names else DueWork.objects.all()
    fields = ("created_at", "due_at", "started_at", "succeeded_at", "lease_expiry")
    rows.update(**{field: F(field) - duration for field in fields})


def get_causes(client, url="/runs/"):
    return [problem["data-cause"] for problem in select(client.get(url), "#overdue [data-cause]")]


def get_overdue_metrics(client):
    lines = [line for line in client.get("/metrics").text.splitlines() if line.startswith("deadletters_overdue")]
    return {line.split('"')[1] for line in lines if float(line.split()[1])}


@pytest.mark.slow
def test_every_page_reports_a_new_installation_until_its_first_run(signed_in):
    client = signed_in(create_user("rita", is_superuser=True, is_staff=True))
    names = [name for name, rule in ACCESS_RULES.items() if rule.kind == "page" and "get" in rule.methods]
    urls = [*map(get_url, names), "/missing", "/admin/deadletters/", "/admin/deadletters/deadletter/"]

    for url in [*urls, "/admin/deadletters_alerts/alertrule/add/"]:
        assert select(client.get(url, follow=True), "#overdue [data-cause=no_worker]"), url
    assert select(client.get(get_url("health_notice"), headers=HTMX), "#health #overdue")

    run_scheduled()
    assert not get_causes(client)


def test_notice_needs_the_view_permission(client, signed_in, stranger):
    assert not select(client.get("/", follow=True), "#health")
    assert not select(signed_in(stranger).get("/"), "#health")


def test_cron_raises_no_alarm_until_it_stops(page, settings):
    configure_memory_connector(settings)
    run_scheduled()

    pass_time(timedelta(seconds=100))
    assert (get_causes(page), get_overdue_metrics(page)) == ([], set())

    pass_time(LATE)
    assert (get_causes(page), get_overdue_metrics(page)) == (["no_cron"], set(health.Activity))


def test_healthy_page_reads_only_the_due_times_and_the_schedule():
    run_scheduled()

    with CaptureQueriesContext(connection) as queries:
        assert not health.Health().problems

    assert len(queries) == 2


def age_runs():
    fields = ("created_at", "confirmed_at", "starts_at", "dispatched_at", "failing_since")
    RecoveryRun.objects.update(**{field: F(field) - LATE for field in fields})


@pytest.fixture
def old_run():
    """A started run whose last step was long ago, and a user who may control it."""
    user = create_user("rita", is_superuser=True)
    run_scheduled()
    create_letter(message_type="test.N")
    run_id = start_run(user)
    age_runs()
    return {"user": user, "run_id": run_id}


def watch(page):
    """Return the causes and the activities that are reported once the checks for progress have failed for a while."""
    pass_time(LATE, *(job.name for job in stalls.JOBS))
    with transaction.atomic():  # The work then runs on this thread.
        job_runner.start_due_jobs(celery_queues=[])
    return get_causes(page), get_overdue_metrics(page)


@pytest.mark.django_db(transaction=True)
def test_run_that_another_session_has_locked_is_overdue(page, old_run):
    with open_connection() as vanished:
        vanished.execute("SELECT FROM deadletters_recovery_runs FOR UPDATE")
        dispatcher.dispatch_runs(AMPLE_SECONDS)

        assert watch(page) == (["stalled"], {"recovery"})
        assert str(old_run["run_id"]) in get_text(page.get("/runs/"), "#overdue")

    dispatcher.dispatch_runs(AMPLE_SECONDS)
    assert watch(page) == ON_TIME


def test_run_whose_steps_keep_failing_is_overdue(page, old_run):
    RecoveryRun.objects.update(dispatched_at=Now(), failing_since=Now() - LATE)

    assert watch(page) == (["stalled"], {"recovery"})


def test_paused_run_is_not_overdue(page, old_run):
    services.pause(**old_run)

    assert watch(page) == ON_TIME


@pytest.fixture
def old_message(handlers):
    """A message that has waited long, while the periodic work is on time."""
    run_scheduled()
    handles("test.N")(lambda message: None)
    create_message(message_type="test.N", scheduled_for=from_now(minutes=-5))


def test_backlog_is_overdue_only_while_nothing_drains_its_source(page, old_message):
    create_worker(metadata=WORKER | {"celery_queues": ["inbox"]})
    drain_inline("wh_outbox")
    assert watch(page) == (["stalled"], {"delivery"})

    drain_inline("wh_inbox", should_stop=lambda: True)
    assert watch(page) == ON_TIME

    ServiceInstance.objects.update(last_heartbeat_at=Now() - LATE)
    assert watch(page) == (["stalled"], {"delivery"})


def test_stall_is_described_without_a_class_name(page, old_message):
    assert watch(page) == (["stalled"], {"delivery"})

    assert "inbox" in get_text(page.get("/runs/"), "#overdue")
    assert "NoProgress" not in get_text(page.get("/runs/"), "#overdue")


def test_stall_is_no_longer_reported_once_a_worker_drains_the_queue(page, old_message):
    assert watch(page) == (["stalled"], {"delivery"})

    drain_inline("wh_inbox", should_stop=lambda: True)

    assert (get_causes(page), get_overdue_metrics(page)) == ON_TIME


def test_stall_stays_reported_if_its_check_cannot_be_repeated(page, old_message, monkeypatch):
    watch(page)
    monkeypatch.setattr(stalls.due_messages, "find_due_sources", lambda: connection.cursor().execute("SELECT 1 / 0"))

    assert (get_causes(page), get_overdue_metrics(page)) == (["stalled"], {"delivery"})
    assert "NoProgress" not in get_text(page.get("/runs/"), "#overdue")


def test_check_that_fails_for_another_reason_is_reported(page, old_message):
    watch(page)
    DueWork.objects.filter(name="watch queues").update(error="OperationalError: no connection")

    drain_inline("wh_inbox", should_stop=lambda: True)

    assert get_causes(page) == ["failing"]


def test_check_that_has_stopped_running_is_reported_after_its_stall_has_ended(page, old_message):
    watch(page)
    pass_time(LATE, "watch queues")

    drain_inline("wh_inbox", should_stop=lambda: True)

    assert get_overdue_metrics(page) == {"delivery"}


def test_paused_and_new_messages_are_not_overdue(page, old_message):
    create_pause("test.N")
    handles("test.Other")(lambda message: None)
    create_message(message_type="test.Other")

    assert watch(page) == ON_TIME


REPORT_BUILD = {"types": ["test.Report"], "dedicated_types": {"test.Report": "reports"}}


@pytest.mark.parametrize(("has_handler", "build"), [(True, REPORT_BUILD), (True, {}), (False, REPORT_BUILD)])
def test_dedicated_queue_is_overdue_until_a_worker_consumes_it(page, handlers, has_handler, build):
    run_scheduled()
    if has_handler:
        handles("test.Report", celery_queue="reports")(lambda message: None)
    create_worker(metadata=WORKER | build | {"celery_queues": ["inbox"]})
    create_worker(metadata={"sources": ["wh_inbox"], "worker": "a pool process"})
    create_message(message_type="test.Report", scheduled_for=from_now(minutes=-60))

    assert watch(page) == (["stalled"], {"delivery"})
    assert '"reports"' in get_text(page.get("/runs/"), "#overdue")

    create_worker(metadata=WORKER | REPORT_BUILD | {"celery_queues": ["reports"]})
    assert watch(page) == ON_TIME


@pytest.mark.parametrize(("minutes", "is_paused"), [(0, False), (60, False), (-60, True)])
def test_new_delayed_or_paused_messages_of_a_dedicated_queue_are_not_overdue(page, handlers, minutes, is_paused):
    run_scheduled()
    handles("test.Report", celery_queue="reports")(lambda message: None)
    create_message(message_type="test.Report", scheduled_for=from_now(minutes=minutes))
    if is_paused:
        create_pause("test.Report")

    assert watch(page) == ON_TIME


def test_activities_name_existing_work():
    assert set(health.ACTIVITIES) <= {work.name for work in periodic.get_periodic_jobs()}


@pytest.mark.sweep
@pytest.mark.parametrize(
    ("workers", "cause"),
    [
        ([], "no_worker"),
        ([{"celery_queues": ["inbox"]}], "no_worker"),
        ([{"is_stopped": True}], "no_worker"),
        ([{"has_broker": False}], "no_broker"),
        ([{"is_busy": True}, {"has_broker": False}, {"celery_queues": ["inbox"]}], "busy"),
        ([{"is_busy": True}, {}], "no_beat"),
    ],
)
def test_cause_follows_from_the_workers(page, workers, cause):
    run_scheduled()
    beat_watch.record_tick()
    DueWork.objects.filter(name="group letters").update(error="An error from before the workers stopped")
    pass_time(LATE)
    for metadata in workers:
        create_worker(metadata=WORKER | metadata)

    assert get_causes(page) == [cause]


@pytest.mark.parametrize(("seconds", "is_stopped"), [(30, False), (61, True)])
def test_stopped_beat_is_reported_as_soon_as_its_alert_is_due(page, seconds, is_stopped):
    run_scheduled()
    beat_watch.record_tick()
    pass_time(LATE, beat_watch.TICK)
    beat_watch.record_stand_in()

    pass_time(timedelta(seconds=seconds), beat_watch.TICK)

    assert beat_watch.is_beat_stopped() == is_stopped
    report = get_causes(page, get_url("worker_list")), get_overdue_metrics(page)
    assert report == ((["beat_stopped"], {"maintenance"}) if is_stopped else ON_TIME)

    beat_watch.record_tick()
    assert (get_causes(page), get_overdue_metrics(page)) == ON_TIME


def test_disabled_tick_is_a_fault(page):
    create_worker(metadata=WORKER)
    PeriodicTask.objects.filter(task=schedule.get_tick().task).update(enabled=False)

    assert get_causes(page) == ["tick_disabled"]


@pytest.mark.parametrize(
    ("lease", "cause"), [(timedelta(seconds=10), "hanging"), (timedelta(seconds=-10), "interrupted")]
)
def test_run_that_does_not_end_is_reported(page, lease, cause):
    run_scheduled()
    pass_time(LATE, "check alerts")
    DueWork.objects.filter(name="check alerts").update(lease_expiry=Now() + lease)

    assert (get_causes(page), get_overdue_metrics(page)) == ([cause], {"alerts"})


def test_work_that_keeps_failing_is_reported_with_its_masked_error(page, monkeypatch):
    secret = "hunter" + "2"

    def fail():
        raise ValueError(f"<b>Refused</b> password={secret}")

    run_scheduled()
    monkeypatch.setattr(refingerprint, "refingerprint", fail)
    job_runner.start_due_jobs(everything=True)
    assert not get_causes(page)

    pass_time(LATE)
    job_runner.start_due_jobs()

    assert get_causes(page) == ["failing"]
    text = get_text(page.get("/runs/"), "#overdue")
    assert ("<b>Refused</b>" in text, secret in text) == (True, False)


@pytest.mark.slow
def test_connector_that_no_worker_knows_is_reported(page, settings):
    run_scheduled()
    beat_watch.record_tick()
    create_worker(metadata=WORKER)
    connector = configure_memory_connector(settings)

    assert get_causes(page) == ["not_started"]
    assert connector.name in get_text(page.get("/runs/"), "#overdue")
    assert "Imports are overdue" in get_text(page.get("/letters/"), ".empty-state")


@pytest.mark.parametrize("kind", ["interval", "crontab"])
def test_edited_recovery_schedule_is_overdue_only_after_its_own_time(page, kind):
    run_scheduled()
    if kind == "interval":
        timetable = {"interval": IntervalSchedule.objects.create(every=1, period="hours")}
    else:
        minute = (health.Health().now + timedelta(minutes=10)).minute
        timetable = {"interval": None, "crontab": CrontabSchedule.objects.create(minute=str(minute))}
    PeriodicTask.objects.filter(name=RECOVERY_SCHEDULE.name).update(**timetable)

    pass_time(timedelta(minutes=40), "recover due letters")
    assert not get_causes(page)

    pass_time(timedelta(minutes=30), "recover due letters")
    assert get_overdue_metrics(page) == {"recovery"}


def test_disabled_recovery_schedule_is_stated_but_is_no_fault(page):
    run_scheduled()
    assert not select(page.get("/runs/"), "#recovery-disabled")

    PeriodicTask.objects.filter(name=RECOVERY_SCHEDULE.name).update(enabled=False)
    pass_time(timedelta(days=1), "recover due letters")

    assert (get_causes(page), get_overdue_metrics(page)) == ([], set())
    assert select(page.get("/runs/"), "#recovery-disabled")
    assert "deadletters_automatic_recovery_enabled 0.0" in page.get("/metrics").text


def test_page_renders_and_warns_if_the_due_times_cannot_be_read(page):
    with connection.cursor() as cursor:
        cursor.execute("ALTER TABLE queues_due_work RENAME TO unreadable")

    assert select(page.get("/runs/"), "#overdue")


@pytest.mark.parametrize("disturb", [create_letter, lambda: pass_time(LATE)])
def test_empty_lists_of_groups_do_not_claim_health_while_grouping_is_behind(page, disturb):
    def get_empty_states():
        overview = get_text(get_section(page, "groups"), "#needs-attention p")
        return overview, get_text(page.get("/groups/"), ".empty-state p")

    run_scheduled()
    healthy = get_empty_states()

    disturb()

    assert not set(healthy) & set(get_empty_states())
