"""`manage.py queues drain`: run a drainer in the foreground, without Celery."""

import signal
import threading
from argparse import ArgumentParser
from collections import Counter
from collections.abc import Sequence
from typing import Any

from django.core.management.base import BaseCommand, CommandError
from django.db import Error, connection

from queues import schema
from queues.conf import conf
from queues.core.outcomes import OutcomeKind
from queues.core.sources import SHORT_NAMES
from queues.drainer import drain
from queues.drainer.threads import close_threads, get_threads
from queues.logs import get_logger
from queues.setup import readiness
from queues.store import partitions
from queues.transports.kombu import close_all
from queues.workers import capacity, heartbeat, targets

log = get_logger(__name__)

STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM)
MAX_RECONNECT_SECONDS = 5
"""The longest wait between attempts to reach the database. It is much shorter than a lease, so that after an outage
this drainer reconnects before other drainers take over its messages."""


class Command(BaseCommand):
    help = (
        "Deliver messages until interrupted. The first SIGINT or SIGTERM lets running handlers finish; a second one"
        " stops the process at once. Exits with status 75 if a handler is stuck, so run it under a supervisor."
    )

    def add_arguments(self, parser: ArgumentParser) -> None:
        parser.add_argument("source", choices=["all", *SHORT_NAMES.values()])
        parser.add_argument("--until-empty", action="store_true", help="Exit when no message is due.")

    def handle(self, *args: Any, **options: Any) -> None:
        sources = [source for source, name in SHORT_NAMES.items() if options["source"] in ("all", name)]
        if options["until_empty"] and (problem := readiness.find_problem()):
            raise CommandError(f"{problem.cause} {problem.remedy}")
        stop = threading.Event()

        def request_stop(*_: object) -> None:
            stop.set()
            # Restore the default action, so that a second signal ends the process at once.
            for number in STOP_SIGNALS:
                signal.signal(number, signal.SIG_DFL)

        previous_handlers = {number: signal.signal(number, request_stop) for number in STOP_SIGNALS}
        try:
            if not options["until_empty"]:
                readiness.wait_until_ready(stop, report_outdated=heartbeat.report_outdated)
            counts = drain_until_stopped(
                sources, stop, poll_seconds=conf().poll_interval_seconds, until_empty=options["until_empty"]
            )
        finally:
            for number, handler in previous_handlers.items():
                signal.signal(number, handler)

        self.write_summary(counts)

    def write_summary(self, counts: dict[str, Counter[OutcomeKind]]) -> None:
        for source, outcomes in counts.items():
            details = ", ".join(f"{kind} {count}" for kind, count in sorted(outcomes.items()))
            line = f"{source}: {outcomes.total()} messages"
            if details:
                line += f" ({details})"
            self.stdout.write(line)


def drain_until_stopped(
    sources: Sequence[str], stop: threading.Event, *, poll_seconds: float, until_empty: bool = False
) -> dict[str, Counter[OutcomeKind]]:
    """Process due messages until `stop` is set. Wait while the database is unavailable or has another schema.

    Args:
        sources: The tables to drain: those of the inbox, the outbox or the perspectives.
        stop: Set this event to return once the running handlers have finished.
        poll_seconds: How long to wait when no message is due.
        until_empty: Return as soon as no message is due, and raise database errors instead of retrying.

    Returns:
        For each source, the number of messages with each outcome.
    """
    counts: dict[str, Counter[OutcomeKind]] = {source: Counter() for source in sources}
    is_prepared = False
    retry_seconds = 1
    try:
        while not stop.is_set():
            try:
                if not is_prepared:
                    partitions.create_upcoming(conf().delivery_log_months_ahead)
                    capacity.log_warnings(
                        [each for each in targets.list_targets() if targets.get_source(each) in sources]
                    )
                    is_prepared = True
                    connection.close()  # The drainer's threads have their own connections.
                if not until_empty and not get_threads().call_on_drain_loop(schema.is_current):
                    readiness.wait_until_ready(stop, report_outdated=heartbeat.report_outdated)
                    continue
                report = drain(*sources, should_stop=stop.is_set)
            except Error as error:
                if until_empty:
                    raise
                connection.close()
                log.warning("database_unavailable", retry_seconds=retry_seconds, error=str(error))
                stop.wait(retry_seconds)
                retry_seconds = min(2 * retry_seconds, MAX_RECONNECT_SECONDS)
                continue
            retry_seconds = 1
            for source in sources:
                counts[source] += report.by_source[source]
            if until_empty:
                break
            stop.wait(poll_seconds)
    finally:
        heartbeat.report_exit()
        close_threads()
        close_all()
    return counts
