"""Celery tasks, and the periodic tasks and policies that `migrate` creates."""

import json
from datetime import timedelta

import pytest
from django.core.management import call_command
from django.utils import timezone
from django_celery_beat.models import PeriodicTask
from django_celery_beat.schedulers import ModelEntry

from deadletters import tasks
from deadletters.models import FailureGroup, GroupDelta, GroupHour, RecoveryPolicy, RecoveryRun
from deadletters.policies.defaults import DEFAULT_POLICIES
from deadletters.recovery import scheduler
from deadletters.standalone.celery import app
from queues.schedule import create_database_entries
from tests.support.factories import create_letter

pytestmark = pytest.mark.django_db


def test_roll_up_creates_groups():
    create_letter()

    tasks.roll_up_counts()
    tasks.roll_up_counts()

    assert FailureGroup.objects.count() == 1
    assert not GroupDelta.objects.exists()


def test_periodic_tasks_upgrade_fingerprints_and_delete_old_trends():
    letter = create_letter(error="ValueError: order 17")
    create_letter(dead_lettered_at=timezone.now() - timedelta(days=91))
    tasks.roll_up_counts()
    assert GroupHour.objects.exclude(occurrence_count=0).count() == 2

    tasks.cleanup()

    letter.refresh_from_db()
    assert letter.error_fingerprint_version == 3
    assert not GroupHour.objects.filter(hour__lt=timezone.now() - timedelta(days=90)).exists()


def test_cleanup_marks_old_groups_as_ongoing():
    create_letter(dead_lettered_at=timezone.now() - timedelta(days=2))
    create_letter(error="Other: x", dead_lettered_at=timezone.now())
    tasks.roll_up_counts()

    tasks.cleanup()

    assert sorted(FailureGroup.objects.values_list("state", flat=True)) == ["new", "ongoing"]


def test_periodic_tasks_use_registered_tasks_and_queues():
    app.loader.import_default_modules()
    rows = PeriodicTask.objects.exclude(name="celery.backend_cleanup")

    assert rows.count() >= 6
    for row in rows:
        assert row.task in app.tasks
        assert row.queue in {"inbox", "outbox", "perspective", "recovery"}
        assert isinstance(json.loads(row.args), list)


def test_migrate_preserves_edited_defaults():
    assert RecoveryPolicy.objects.count() == len(DEFAULT_POLICIES)
    RecoveryPolicy.objects.filter(cause="terminal").update(max_recoveries=7)
    RecoveryPolicy.objects.filter(cause="no_handler").delete()
    PeriodicTask.objects.filter(task="deadletters.roll_up_counts").update(enabled=False)

    call_command("migrate", verbosity=0)

    assert RecoveryPolicy.objects.get(cause="terminal").max_recoveries == 7
    assert RecoveryPolicy.objects.count() == len(DEFAULT_POLICIES) - 1
    assert not PeriodicTask.objects.get(task="deadletters.roll_up_counts").enabled


def test_periodic_tasks_follow_renamed_queues_unless_edited(settings):
    rows = PeriodicTask.objects.filter(task__startswith="deadletters.")
    rows.filter(task="deadletters.cleanup").update(headers="{}")  # As an earlier version created it.
    rows.filter(task="deadletters.apply_retention").update(queue="slow")

    for name in ("first", "second", "recovery"):
        settings.QUEUES = {**settings.QUEUES, "CELERY_QUEUES": {"recovery": name}}
        create_database_entries()

        assert dict(rows.exclude(queue=name).values_list("task", "queue")) == {"deadletters.apply_retention": "slow"}
        assert PeriodicTask.objects.get(task="queues.cleanup").queue == "inbox"


def test_missed_schedule_runs_once():
    row = PeriodicTask.objects.get(task="deadletters.recover_due")
    row.last_run_at = timezone.now() - timedelta(hours=3)
    entry = ModelEntry(row, app=app)

    assert entry.is_due().is_due
    assert not next(entry).is_due().is_due


def test_duplicate_task_recovers_each_letter_once():
    letter = create_letter(next_recovery_at=timezone.now())

    tasks.recover_due()
    tasks.recover_due()

    (run,) = RecoveryRun.objects.all()
    assert run.scope == {"letters": [str(letter.pk)]}


def test_task_requeues_itself_while_work_remains(monkeypatch, configure):
    wakeups = []
    monkeypatch.setattr(tasks.wakeups, "send", wakeups.append)
    monkeypatch.setattr(scheduler, "SCAN_ROWS", 1)
    configure(DRAIN_SECONDS=0.000_001)
    letters = [create_letter(next_recovery_at=timezone.now()) for _ in range(2)]

    tasks.recover_due()
    assert [wakeup.task for wakeup in wakeups] == ["deadletters.recover_due"]
    tasks.recover_due()
    tasks.recover_due()

    assert RecoveryRun.objects.count() == len(letters)
    assert len(wakeups) == 2
