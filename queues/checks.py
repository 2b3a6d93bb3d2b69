"""Django system checks for the queues."""

from typing import Any

from django.apps import apps
from django.core import checks
from django.core.checks import CheckMessage, register

from queues.conf import conf, dead_letter_store
from queues.core.sources import INBOX
from queues.wakeups import CELERY_QUEUES, DRAIN_TASK


@register()
def check_dead_letter_store(**_: Any) -> list[CheckMessage]:
    """Check that a dead letter store is configured. Without one, failing messages are retried indefinitely."""
    if conf().dead_letter_store is None:
        hint = 'Set QUEUES["DEAD_LETTER_STORE"] = "deadletters.letters.store.Store".'
        return [
            checks.Warning("No dead letter store is set: nothing is ever dead-lettered.", hint=hint, id="queues.W001")
        ]
    try:
        dead_letter_store()
    except ImportError as exc:
        return [checks.Error(f"The dead letter store cannot be imported: {exc}", id="queues.E001")]
    return []


@register()
def check_schedule(**_: Any) -> list[CheckMessage]:
    """Warn if django-celery-beat is missing, because only polling makes up for lost wake-ups."""
    if apps.is_installed("django_celery_beat"):
        return []
    message = (
        "No scheduler polls the queues. Delayed messages, retries and messages whose wake-up was lost may never run,"
        " counters are not rolled up, and delivery log partitions are not created."
    )
    routes = ", ".join(f"{source} on the {queue} queue" for source, queue in CELERY_QUEUES.items())
    hint = (
        'Add "django_celery_beat" to INSTALLED_APPS, migrate, and run Celery beat with its DatabaseScheduler.'
        f" To use another scheduler, run {DRAIN_TASK} for each source ({routes})"
        f" every {conf().poll_interval_seconds:g} seconds. On the {CELERY_QUEUES[INBOX]} queue,"
        " run queues.roll_up_counters at the same interval and queues.cleanup hourly."
        ' Then add "queues.W002" to SILENCED_SYSTEM_CHECKS.'
    )
    return [checks.Warning(message, hint=hint, id="queues.W002")]
