"""Record on its beat entries when the handler of a scheduled message starts, retries and succeeds.

The drain loop does this on its own connection. In a handler's transaction, the write could wait for a lock, or cause a
serialization failure. A message that becomes a dead letter is recorded by the store, together with the letter.
"""

import time
from collections.abc import Iterable

from deadletters.common.scheduled_runs import Step
from queues.core.outcomes import OutcomeKind
from queues.drainer.delivery import Delivery, Result
from queues.store import scheduled_runs

_NO_ATTEMPT = (OutcomeKind.RELEASED, OutcomeKind.LATE)


def record(results: Iterable[Result], deliveries: Iterable[Delivery] = ()) -> None:
    """Record committed results, and the deliveries that have started. Each counts once, however often it is passed.

    Makes no query unless one of them is scheduled.
    """
    for delivery in deliveries:
        if delivery.runs:
            _add_start(delivery)
    for result in results:
        delivery = result.delivery
        if not delivery.runs:
            continue
        _add_start(delivery)
        if not result.cause and result.kind not in _NO_ATTEMPT:
            step = Step.SUCCEEDED if result.kind is OutcomeKind.SUCCESS else Step.RETRYING
            ended_at = (delivery.started_at or time.time()) + (result.duration_ms or 0) / 1000
            scheduled_runs.add(delivery.runs, step, ended_at)
        delivery.runs = ()
    scheduled_runs.save()


def _add_start(delivery: Delivery) -> None:
    if delivery.started_at and not delivery.has_reported_start:
        delivery.has_reported_start = True
        scheduled_runs.add(delivery.runs, Step.STARTED, delivery.started_at)
