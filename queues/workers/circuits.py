"""Circuit breakers that suspend publishing to a destination after consecutive failures.

The circuits are rows in the database, which all workers share (see `sql/circuits.sql`). This module collects one
process's results for them. Publishing threads record their results in memory, and the drainer saves them with `write`.
Saving a failure in the publishing transaction would not work, because that transaction is rolled back.

All functions are thread-safe.
"""

import threading
import time
from datetime import timedelta

from deadletters.common.text import excerpt
from queues.conf import conf
from queues.core.exceptions import NotReady, PublishUnconfirmed
from queues.logs import get_logger
from queues.masking.text import mask_text
from queues.store.circuits import DestinationStatus, update_circuits

log = get_logger(__name__)

MAX_ERROR_LENGTH = 500

_lock = threading.Lock()
_unsaved: dict[str, DestinationStatus] = {}
"""The results since the last `write`, by destination."""
_consecutive_failures: dict[str, int] = {}
_suspended_until: dict[str, float] = {}
"""The `time.monotonic()` value until which this process skips each destination."""


def check(destination: str) -> None:
    """Raise `NotReady` if this process has suspended a destination, after CIRCUIT_FAILURES consecutive failures.

    The circuit breaker in the database only stops workers from claiming more messages. This check covers the messages
    that are already claimed. Without it, each of them would try the destination, and wait for its own timeout.
    """
    with _lock:
        if time.monotonic() < _suspended_until.get(destination, 0):
            raise NotReady("The destination is unreachable.", wait=get_min_retry_delay())


def record_failure(destination: str, exc: NotReady | PublishUnconfirmed) -> None:
    """Record that the destination was unavailable or did not reply."""
    error = excerpt(mask_text(str(exc)), MAX_ERROR_LENGTH)
    with _lock:
        previous = _unsaved.get(destination)
        _unsaved[destination] = DestinationStatus(
            destination=destination,
            failures=previous.failures + 1 if previous else 1,
            wait=exc.wait if isinstance(exc, NotReady) else timedelta(0),
            error=error,
        )
        _consecutive_failures[destination] = _consecutive_failures.get(destination, 0) + 1
        if _consecutive_failures[destination] >= conf().circuit_failures:
            # After the full delay, the circuit in the database lets one trial message through. The suspension here
            # must be over by then, or `check` would refuse that message. So it lasts only half as long.
            _suspended_until[destination] = time.monotonic() + get_min_retry_delay().total_seconds() / 2


def record_success(destination: str) -> None:
    """Record that the destination replied."""
    with _lock:
        _unsaved[destination] = DestinationStatus(destination=destination)
        _consecutive_failures.pop(destination, None)
        _suspended_until.pop(destination, None)


def write() -> None:
    """Save this process's recent publishing results to the circuit breakers, which may open or close as a result.

    Call this outside the publishing transaction, because a failure rolls that transaction back.
    """
    with _lock:
        statuses = list(_unsaved.values())
        _unsaved.clear()
    if statuses:
        for destination, state, retry_at in update_circuits(statuses):
            log.warning("circuit", destination=destination, state=state, retry_at=retry_at)


def reset() -> None:
    """Discard this process's in-memory state. Intended for tests."""
    with _lock:
        _unsaved.clear()
        _consecutive_failures.clear()
        _suspended_until.clear()


def get_min_retry_delay() -> timedelta:
    """Return the minimum time before an unavailable destination is tried again."""
    return timedelta(seconds=conf().backoff_base_seconds)
