"""Celery tasks of the dead letters. Each may run twice or die half-way: all state is in the rows."""

from celery import shared_task

from deadletters.core.wakeups import DISPATCHER, SCHEDULER
from deadletters.groups import refingerprint, rollup
from deadletters.policies import apply
from deadletters.recovery import builds, dispatcher, scheduler, timeouts
from queues import wakeups
from queues.conf import conf


@shared_task(name="deadletters.roll_up_counts", ignore_result=True)
def roll_up_counts() -> None:
    """Fold the waiting changes of the groups' and subjects' counts."""
    refingerprint.update_groups()


@shared_task(name="deadletters.cleanup", ignore_result=True)
def cleanup() -> None:
    """Fingerprint anew what movers in other languages wrote; forget old trends, and forms that were not sent."""
    rollup.cleanup()


@shared_task(name=DISPATCHER.task, acks_late=True, ignore_result=True)
def dispatch_runs() -> None:
    """Take the open recovery runs on for a while, and ask for more while there is more to do."""
    if dispatcher.dispatch_runs(seconds=conf().drain_seconds):
        wakeups.send(DISPATCHER)


@shared_task(name="deadletters.sweep_recoveries", ignore_result=True)
def sweep_recoveries() -> None:
    """Say of recoveries without an answer that there was none."""
    timeouts.sweep()


@shared_task(name="deadletters.check_builds", ignore_result=True)
def check_builds() -> None:
    """Register the builds that workers report, and replay on a new one what it may have mended."""
    builds.check()


@shared_task(name=SCHEDULER.task, acks_late=True, ignore_result=True)
def recover_due() -> None:
    """Bring letters in line with what people changed, then recover what is due; ask for more while there is more."""
    aligned = apply.process_updates(seconds=conf().drain_seconds)
    recovered = scheduler.recover_due(seconds=conf().drain_seconds)
    if aligned.more or recovered.more:
        wakeups.send(SCHEDULER)
