"""Celery tasks. All state is in the database, so each task is safe to repeat or interrupt."""

from contextlib import suppress
from typing import Any

from celery import shared_task
from django.dispatch import receiver

from deadletters.alerts.services import check_rules
from deadletters.connectors import ConnectorError, importer, workers
from deadletters.connectors.importer import IMPORT_INTERVAL_SECONDS
from deadletters.connectors.registry import get_connector, get_connectors
from deadletters.core.wakeups import DISPATCHER, SCHEDULER
from deadletters.groups import refingerprint, rollup
from deadletters.letters import search
from deadletters.letters.services import retention
from deadletters.models import IdempotencyKey, MessageSuccess
from deadletters.policies import apply
from deadletters.recovery import builds, dispatcher, scheduler, timeouts
from queues import wakeups
from queues.conf import conf
from queues.schedule import PERIODIC_TASKS, PeriodicTask
from queues.tasks import worker_busy

INDEX_SECONDS = 3
"""Indexing time per task. It is below the default poll interval, so a large backlog does not pile up tasks."""

PERIODIC_TASKS.extend(
    PeriodicTask(name=f"dead letters: {name}", task=task, role=DISPATCHER.role, seconds=seconds)
    # `run-scheduled` follows this order, so that one pass can import, schedule and send a letter.
    for name, task, seconds in [  # None stands for POLL_INTERVAL_SECONDS.
        ("import letters", "deadletters.import_letters", IMPORT_INTERVAL_SECONDS),
        ("roll up counts", "deadletters.roll_up_counts", None),
        ("recover due letters", SCHEDULER.task, 60),
        ("check builds", "deadletters.check_builds", 15),
        ("dispatch runs", DISPATCHER.task, None),
        ("sweep recoveries", "deadletters.sweep_recoveries", 60),
        ("apply retention", "deadletters.apply_retention", 60),
        ("check alerts", "deadletters.check_alerts", 30),
        ("cleanup", "deadletters.cleanup", 300),
    ]
)


@shared_task(name="deadletters.roll_up_counts", ignore_result=True)
def roll_up_counts() -> None:
    """Assign new letters to groups, roll up the group and subject counts, and update the search index."""
    refingerprint.update_groups()
    search.update_index(INDEX_SECONDS)


@shared_task(name="deadletters.cleanup", ignore_result=True)
def cleanup() -> None:
    """Delete old trend data, idempotency keys, successes and workers, and age the state of new groups."""
    rollup.cleanup()
    IdempotencyKey.objects.expired().delete()
    MessageSuccess.objects.expired().delete()
    workers.delete_old_workers()


@shared_task(name="deadletters.check_alerts", ignore_result=True)
def check_alerts() -> None:
    """Check the alert rules, and store their notifications in the outbox."""
    check_rules()


@shared_task(name="deadletters.apply_retention", ignore_result=True)
def apply_retention() -> int:
    """Delete expired letters for a few seconds, and return their number. The next call continues a backlog."""
    return sum(count for _status, count in retention.delete_expired(seconds=conf().drain_seconds))


@shared_task(name=DISPATCHER.task, acks_late=True, ignore_result=True)
def dispatch_runs() -> None:
    """Advance the active recovery runs. Requeues itself while work remains."""
    if dispatcher.dispatch_runs(seconds=conf().drain_seconds):
        wakeups.send(DISPATCHER)


@shared_task(name="deadletters.sweep_recoveries", ignore_result=True)
def sweep_recoveries() -> None:
    """Time out recoveries that have no outcome."""
    timeouts.sweep()


@shared_task(name="deadletters.check_builds", ignore_result=True)
def check_builds() -> None:
    """Register live builds, and recover the letters that a new build or handler may fix."""
    builds.check()


@shared_task(name=SCHEDULER.task, acks_late=True, ignore_result=True)
def recover_due() -> None:
    """Apply policy and group changes, then recover due letters. Requeues itself while work remains."""
    updated = apply.process_updates(seconds=conf().drain_seconds)
    recovered = scheduler.recover_due(seconds=conf().drain_seconds)
    if updated.has_more or recovered.has_more:
        wakeups.send(SCHEDULER)


@shared_task(name="deadletters.import_letters", ignore_result=True)
def import_letters(name: str | None = None) -> None:
    """Import from one connector until the next import is due. Without a name, queue an import for each."""
    if name is None:
        for connector in get_connectors().values():
            if connector.polls:
                import_letters.apply_async([connector.name], queue=DISPATCHER.queue, expires=IMPORT_INTERVAL_SECONDS)
        return
    with suppress(ConnectorError):  # The importer has logged it and saved it for the Sources page.
        if importer.run_import(get_connector(name), seconds=IMPORT_INTERVAL_SECONDS).has_more:
            # The import that was due meanwhile found this one running.
            import_letters.apply_async([name], queue=DISPATCHER.queue, expires=IMPORT_INTERVAL_SECONDS)


@receiver(worker_busy)
def run_while_worker_busy(*, celery_queues: set[str], **_: Any) -> None:
    """Keep recovery runs and the dashboard's counts moving while slow handlers occupy every worker process."""
    if DISPATCHER.queue in celery_queues:
        dispatcher.dispatch_runs(seconds=1)
        roll_up_counts.run()
