"""Celery tasks, and the periodic tasks and policies that `migrate` creates."""

from datetime import timedelta
from types import SimpleNamespace
from uuid import uuid4
from zoneinfo import ZoneInfo

import pytest
from celery import current_app
from celery.beat import Scheduler
from django.core.management import call_command
from django.utils import timezone
from django_celery_beat.models import CrontabSchedule, IntervalSchedule, PeriodicTask
from django_celery_beat.schedulers import ModelEntry

from deadletters import periodic_work
from deadletters.base.wakeups import wake_scheduler
from deadletters.contents.errors import fingerprints
from deadletters.models import (
    ConnectorState,
    DeadLetter,
    Disposition,
    FailureGroup,
    GroupDelta,
    GroupHour,
    PolicyUpdateJob,
    RecoveryItem,
    RecoveryPolicy,
    RecoveryRun,
)
from deadletters.recovery import builds, scheduler
from deadletters.recovery.policies.defaults import DEFAULT_POLICIES
from deadletters.standalone.celery import app
from queues.maintenance import job_runner, periodic
from queues.models import DueWork
from queues.tasks import tick
from queues.workers import schedule
from queues.workers.schedule import add_to_beat, create_database_entries
from tests.support.connectors import configure_memory_connector
from tests.support.factories import NOON, create_letter
from tests.support.scheduling import create_due_letter

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("automatic_default")]


def test_roll_up_creates_groups():
    create_letter()

    periodic_work.roll_up_counts()
    periodic_work.roll_up_counts()

    assert FailureGroup.objects.count() == 1
    assert not GroupDelta.objects.exists()


def test_periodic_tasks_upgrade_fingerprints_and_delete_old_trends():
    letter = create_letter(error="ValueError: order 17")
    create_letter(dead_lettered_at=timezone.now() - timedelta(days=91))
    periodic_work.roll_up_counts()
    assert GroupHour.objects.exclude(occurrence_count=0).count() == 2

    periodic_work.cleanup()

    letter.refresh_from_db()
    assert letter.error_fingerprint_version == fingerprints.VERSION
    assert not GroupHour.objects.filter(hour__lt=timezone.now() - timedelta(days=90)).exists()


def test_cleanup_marks_old_groups_as_ongoing():
    create_letter(dead_lettered_at=timezone.now() - timedelta(days=2))
    create_letter(error="Other: x", dead_lettered_at=timezone.now())
    periodic_work.roll_up_counts()

    periodic_work.cleanup()

    assert sorted(FailureGroup.objects.values_list("state", flat=True)) == ["new", "ongoing"]


def test_periodic_tasks_use_registered_tasks_and_queues():
    app.loader.import_default_modules()
    rows = PeriodicTask.objects.exclude(name="celery.backend_cleanup")

    assert {row.task for row in rows} == {"queues.tick", "deadletters.recover_due"}
    for row in rows:
        assert row.task in app.tasks
        assert row.queue in {"inbox", "outbox", "perspective", "recovery"}
        assert row.expire_seconds is None


def test_migrate_preserves_edited_defaults():
    assert RecoveryPolicy.objects.count() == len(DEFAULT_POLICIES)
    RecoveryPolicy.objects.filter(name="throttled").update(max_recoveries=7)
    RecoveryPolicy.objects.filter(name="transport failed").delete()
    PeriodicTask.objects.filter(task="deadletters.recover_due").update(enabled=False)

    call_command("migrate", verbosity=0)

    assert RecoveryPolicy.objects.get(name="throttled").max_recoveries == 7
    assert RecoveryPolicy.objects.count() == len(DEFAULT_POLICIES) - 1
    assert not PeriodicTask.objects.get(task="deadletters.recover_due").enabled


def test_periodic_tasks_follow_renamed_queues_unless_edited(settings):
    rows = PeriodicTask.objects.exclude(name="celery.backend_cleanup")
    rows.filter(task="deadletters.recover_due").update(headers="{}")  # As an earlier version created it.
    rows.filter(task="queues.tick").update(queue="slow")

    for name in ("first", "second", "recovery"):
        settings.QUEUES = {**settings.QUEUES, "CELERY_QUEUES": {"recovery": name}}
        create_database_entries()

        assert dict(rows.exclude(queue=name).values_list("task", "queue")) == {"queues.tick": "slow"}


@pytest.mark.parametrize(("task", "is_first"), [("deadletters.recover_due", True), ("queues.run_due", False)])
def test_only_the_recovery_task_starts_the_recovery_before_other_jobs(db, monkeypatch, task, is_first):
    schedule.create_database_entries()
    periodic.create_rows()
    DueWork.objects.filter(name="clean up queues").update(due_at=timezone.now() - timedelta(hours=1))
    started = []
    monkeypatch.setattr(job_runner, "start_runs", lambda states: started.extend(state.job.name for state in states))

    app.tasks[task]()

    assert {"recover due letters", "clean up queues"} <= set(started)
    assert (started[0] == "recover due letters") is is_first


@pytest.mark.parametrize("task", ["queues.tick", "deadletters.recover_due"])
@pytest.mark.parametrize("edit", [{}, {"headers": "{}"}, {"headers": "{"}, {"task": "shop.x"}, {"task": "queues.tick"}])
def test_renamed_row_is_not_created_again(task, edit):
    PeriodicTask.objects.filter(task=task).update(name="renamed", enabled=False, **edit)
    rows = PeriodicTask.objects.values_list("name", "task", "enabled")
    before = set(rows)

    create_database_entries()

    assert set(rows.all()) == before


@pytest.mark.parametrize("has_rows", [True, False])
def test_renamed_override_governs_recovery(has_rows, monkeypatch):
    monkeypatch.setattr("queues.workers.schedule.apps", SimpleNamespace(is_installed=lambda _: has_rows))
    entry = {"task": "deadletters.recover_due", "schedule": 3600}
    monkeypatch.setitem(current_app.conf.beat_schedule, "hourly", entry)
    ModelEntry.from_entry("hourly", app=app, **entry)
    edit_schedule(last_run_at=timezone.now())

    assert (is_recovered_after(minutes=59), is_recovered_after(minutes=61)) == (False, True)


@pytest.mark.parametrize(
    ("name", "task", "added"),
    [
        ("renamed", "deadletters.recover_due", "queues.tick"),
        ("renamed", "queues.tick", "deadletters.recover_due"),
        ("dead letters: recover due letters", "queues.tick", "queues.tick"),
    ],
)
def test_beat_adds_only_entries_without_an_override(name, task, added, monkeypatch):
    monkeypatch.setitem(app.conf.beat_schedule, name, {"task": task, "schedule": 3600})
    beat = Scheduler(app, lazy=True)

    add_to_beat(SimpleNamespace(app=app, scheduler=beat))

    assert [entry.task for entry in beat.schedule.values()] == [added]


def test_missed_schedule_runs_once():
    row = PeriodicTask.objects.get(task="deadletters.recover_due")
    row.last_run_at = timezone.now() - timedelta(hours=3)
    entry = ModelEntry(row, app=app)

    assert entry.is_due().is_due
    assert not next(entry).is_due().is_due


def test_duplicate_task_recovers_each_letter_once():
    letter = create_letter(next_recovery_at=timezone.now())

    periodic_work.recover_due_letters()
    periodic_work.recover_due_letters()

    (run,) = RecoveryRun.objects.all()
    assert run.items.get().dead_letter_id == letter.pk


def test_backlog_of_due_letters_continues_without_waiting_for_the_schedule(monkeypatch, configure):
    monkeypatch.setattr(scheduler, "SCAN_ROWS", 1)
    configure(DRAIN_SECONDS=0.000_001)
    letters = [create_due_letter() for _ in range(3)]

    for _ in letters:
        tick()

    assert RecoveryItem.objects.count() == len(letters)


def edit_schedule(**values):
    PeriodicTask.objects.filter(task="deadletters.recover_due").update(**values)


def is_recovered_after(**age):
    """Return whether any path adds a due letter to a run, if the last scan had this age."""
    create_due_letter()
    items = RecoveryItem.objects.count()
    DueWork.objects.update(due_at=None, started_at=timezone.now() - timedelta(**age))
    app.tasks["deadletters.recover_due"]()
    tick()
    job_runner.start_due_jobs(["recovery"], beside_handlers=True)
    return RecoveryItem.objects.count() > items


def test_edited_interval_governs_recovery():
    edit_schedule(interval=IntervalSchedule.objects.create(every=1, period="hours"))

    assert (is_recovered_after(minutes=59), is_recovered_after(minutes=61)) == (False, True)


def test_crontab_governs_recovery_in_its_own_time_zone():
    hour = (timezone.now().astimezone(ZoneInfo("Asia/Tokyo")) - timedelta(hours=3)).hour
    edit_schedule(interval=None, crontab=CrontabSchedule.objects.create(minute="0", hour=hour, timezone="Asia/Tokyo"))

    assert (is_recovered_after(hours=2), is_recovered_after(hours=5)) == (False, True)


@pytest.mark.parametrize("crontab", [{"day_of_month": "31", "month_of_year": "2"}, {"minute": "soon"}, {"hour": "99"}])
def test_unusable_crontab_stops_no_other_work(crontab):
    edit_schedule(interval=None, crontab=CrontabSchedule.objects.create(**crontab))

    assert not is_recovered_after(days=1)
    assert DueWork.objects.get(name="check alerts").succeeded_at


def test_lease_of_a_killed_import_is_no_success(settings):
    configure_memory_connector(settings)
    ConnectorState.objects.create(name="memory", lease_id=uuid4(), lease_expires_at=timezone.now() + timedelta(hours=1))

    tick()

    row = DueWork.objects.get(name="import memory")
    assert (row.started_at is not None, row.succeeded_at, row.lease_expiry) == (True, None, None)


@pytest.mark.parametrize("has_rows", [True, False])
def test_override_in_beat_schedule_governs_recovery(has_rows, monkeypatch):
    monkeypatch.setattr("queues.workers.schedule.apps", SimpleNamespace(is_installed=lambda _: has_rows))
    entry = {"task": "deadletters.recover_due", "schedule": 3600}
    monkeypatch.setitem(current_app.conf.beat_schedule, "dead letters: recover due letters", entry)

    assert (is_recovered_after(minutes=59), is_recovered_after(minutes=61)) == (False, True)


@pytest.mark.parametrize("edit", [{"enabled": False}, {"expires": NOON - timedelta(days=9999)}, {"task": "shop.other"}])
def test_disabled_schedule_stops_recovery_on_every_path(edit):
    edit_schedule(**edit)

    assert not is_recovered_after(days=1)
    job_runner.start_due_jobs(everything=True)
    assert not RecoveryRun.objects.exists()


def test_policy_changes_and_requested_retries_continue_while_the_schedule_is_disabled(
    django_capture_on_commit_callbacks,
):
    edit_schedule(enabled=False)
    tick()
    due, requested = create_due_letter(), create_due_letter()
    PolicyUpdateJob.objects.create(cause=due.cause)
    tick()
    assert not PolicyUpdateJob.objects.exists()

    DeadLetter.objects.filter(pk=requested.pk).update(operator_disposition=Disposition.RETRY_NOW)
    with django_capture_on_commit_callbacks(execute=True):
        wake_scheduler()
    tick()

    assert RecoveryRun.objects.get().scope == {"letters": [str(requested.pk)]}


def test_new_handler_recovers_nothing_until_the_schedule_is_enabled(monkeypatch):
    calls = []
    monkeypatch.setattr(builds.missing_handlers, "start_recovery", lambda: calls.append(True))
    for is_enabled in (False, True):
        edit_schedule(enabled=is_enabled)
        builds.check()
        assert len(calls) == is_enabled


def test_idle_tick_makes_few_queries(django_assert_max_num_queries):
    tick()
    tick()

    with django_assert_max_num_queries(4):
        tick()
