"""Count the successes and failures of each handler and outbox destination.

A drain counts in memory, and passes the counts to the dead-letter store whenever it sends a heartbeat.

Some handlers log an error and then return normally. These calls have a count of their own. To notice them, this module
watches Python's log records.
"""

import logging
import time
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator

from django.db import transaction

from deadletters.common.log_records import RecordFactory
from queues.conf import dead_letter_store
from queues.core.outcomes import OutcomeKind
from queues.core.sources import OUTBOX
from queues.drainer.delivery import Result, running_delivery
from queues.logs import get_logger

log = get_logger(__name__)

_FAILED_ATTEMPTS = (OutcomeKind.FAILURE, OutcomeKind.TERMINAL, OutcomeKind.UNCONFIRMED, OutcomeKind.WORKER_LOST)


def watch_logging() -> None:
    """Start watching log records, so that an error which a handler logs sets `Delivery.has_logged_error`."""
    RecordFactory.install()


def _note_error(record: logging.LogRecord) -> None:
    if record.levelno >= logging.ERROR and (delivery := running_delivery.get()):
        delivery.has_logged_error = True


RecordFactory.listeners.append(_note_error)


def _get_count_names(result: Result) -> Iterator[str]:
    """Yield the name of each count that `result` increments.

    - "failed_attempts": an attempt failed.
    - "failed": the message became a dead letter.
    - "logged_error": the handler returned normally, but logged an error.
    - "succeeded": the handler returned normally, and logged no error. Skipped events are not counted.
    """
    delivery = result.delivery
    # A result without a new attempt means that the handler was not called. WORKER_LOST counts even then, because it
    # can describe an attempt that crashed before this claim.
    if result.kind in _FAILED_ATTEMPTS and (result.has_new_attempt or result.kind is OutcomeKind.WORKER_LOST):
        yield "failed_attempts"
    if result.cause:
        yield "failed"
    elif result.kind is OutcomeKind.SUCCESS and not result.skip_reason:
        # Errors that are logged during a publish come from the transport, not from the application, so ignore them.
        if delivery.has_logged_error and delivery.lease.queue.source != OUTBOX:
            yield "logged_error"
        else:
            yield "succeeded"


class HandlerCounter:
    """Accumulates the outcomes of a drain in memory, until `save` is called.

    `counts[source][lane][name]` is a number of outcomes. The name comes from `_get_count_names`. In addition,
    "duration_ms" is the total time of the "timed_attempts".
    """

    def __init__(self) -> None:
        self.counts: dict[str, dict[str, Counter[str]]] = defaultdict(lambda: defaultdict(Counter))
        self.first_ended_at: float | None = None
        """When the earliest attempt in `counts` ended, in seconds since the epoch."""

    def add(self, results: Iterable[Result]) -> None:
        """Count results that have been committed."""
        for result in results:
            delivery = result.delivery
            increments = dict.fromkeys(_get_count_names(result), 1)
            if increments and result.duration_ms is not None:
                increments |= {"timed_attempts": 1, "duration_ms": result.duration_ms}
            for name, increment in increments.items():
                self.counts[delivery.lease.queue.source][delivery.row.lane][name] += increment
            if increments:
                ended_at = (delivery.started_at or time.time()) + (result.duration_ms or 0) / 1000
                self.first_ended_at = min(self.first_ended_at or ended_at, ended_at)

    def save(self) -> None:
        """Pass the counts to the dead-letter store, if it supports them, and reset them.

        An error is only logged. The counts are reset even then, because a retry could add them twice.
        """
        try:
            if self.first_ended_at and (add_counts := getattr(dead_letter_store(), "add_counts", None)):
                for source, counts in self.counts.items():
                    with transaction.atomic():  # An error must not break the transaction of an inline drain.
                        add_counts(source, counts, time.time() - self.first_ended_at)
        except Exception as error:
            log.warning("handler_counts_not_saved", error=str(error))
        self.counts.clear()
        self.first_ended_at = None
