"""Count the outcomes of each handler and destination, and save them with the heartbeats."""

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
    """Make each logged error set `has_logged_error` on the `running_delivery` of its context."""
    RecordFactory.install()


def _note_error(record: logging.LogRecord) -> None:
    if record.levelno >= logging.ERROR and (delivery := running_delivery.get()):
        delivery.has_logged_error = True


RecordFactory.listeners.append(_note_error)


def _get_count_names(result: Result) -> Iterator[str]:
    """Yield the names of the counts to which a result adds."""
    delivery = result.delivery
    if result.kind in _FAILED_ATTEMPTS and (result.has_new_attempt or result.kind is OutcomeKind.WORKER_LOST):
        yield "failed_attempts"
    if result.cause:
        yield "failed"
    elif result.kind is OutcomeKind.SUCCESS and not result.skip_reason:
        # The errors that a transport logs are not the application's.
        if delivery.has_logged_error and delivery.lease.queue.source != OUTBOX:
            yield "logged_error"
        else:
            yield "succeeded"


class HandlerCounter:
    """Counts by source, and by message type, destination or perspective. Skipped events do not count."""

    def __init__(self) -> None:
        self.counts: dict[str, dict[str, Counter[str]]] = defaultdict(lambda: defaultdict(Counter))
        self.started_at: float | None = None
        """When the earliest attempt in `counts` ended, in seconds since the epoch."""

    def add(self, results: Iterable[Result]) -> None:
        """Count results that have been committed."""
        for result in results:
            delivery = result.delivery
            for name in _get_count_names(result):
                self.counts[delivery.lease.queue.source][delivery.row.lane][name] += 1
                ended_at = (delivery.started_at or time.time()) + (result.duration_ms or 0) / 1000
                self.started_at = min(self.started_at or ended_at, ended_at)

    def save(self) -> None:
        """Hand the counts to the store. After an error they are dropped, because they may have been added."""
        try:
            if self.started_at and (add_counts := getattr(dead_letter_store(), "add_counts", None)):
                for source, counts in self.counts.items():
                    with transaction.atomic():  # An error must not break the transaction of an inline drain.
                        add_counts(source, counts, time.time() - self.started_at)
        except Exception as error:
            log.warning("handler_counts_not_saved", error=str(error))
        self.counts.clear()
        self.started_at = None
