"""System checks for the queues."""

from django.core.checks import run_checks


def run_queue_checks():
    return {message.id: message for message in run_checks() if message.id.startswith("queues.")}


def test_configured_project_passes():
    assert run_queue_checks() == {}
