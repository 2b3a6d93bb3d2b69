"""System checks for the queues."""

import pytest
from django.apps import apps
from django.core.checks import run_checks

from queues.conf import conf
from queues.wakeups import CELERY_QUEUES


@pytest.fixture
def without_beat(monkeypatch):
    is_installed = apps.is_installed
    monkeypatch.setattr(apps, "is_installed", lambda name: name != "django_celery_beat" and is_installed(name))


def run_queue_checks():
    return {message.id: message for message in run_checks() if message.id.startswith("queues.")}


def test_configured_project_passes():
    assert run_queue_checks() == {}


def test_missing_scheduler_warning_lists_the_tasks_to_schedule(without_beat):
    warning = run_queue_checks()["queues.W002"]

    assert "wake-up" in warning.msg
    required = [
        "queues.drain",
        *CELERY_QUEUES,
        *CELERY_QUEUES.values(),
        f"{conf().poll_interval_seconds:g} seconds",
        "queues.cleanup",
        "queues.roll_up_counters",
    ]
    assert [name for name in [*required, "SILENCED_SYSTEM_CHECKS"] if name not in warning.hint] == []


def test_scheduler_warning_can_be_silenced(without_beat, settings):
    settings.SILENCED_SYSTEM_CHECKS = ["queues.W002"]

    assert run_queue_checks()["queues.W002"].is_silenced()
