"""The form in which the crash journal keeps a failure that waits to be saved. Its error is not masked."""

import json
from dataclasses import replace
from datetime import timedelta

from deadletters.common.failures.failure import Failure
from queues.core.attempts import AttemptCounters
from queues.core.outcomes import Cause, FailureReason, OutcomeKind
from queues.drainer import record
from queues.drainer.delivery import Delivery, Result

_OPTIONS = ("generation", "blocks_stream", "is_unordered", "is_coalescing", "runs_once")
"""The fields of a dead letter that the recovering process cannot know, because it may be another build or service."""


def serialize(result: Result) -> str:
    failure = result.failure
    letter = record.describe_failed(result) if result.cause else None
    values = {
        "kind": result.kind,
        "counters": result.counters,
        "duration_ms": result.duration_ms,
        "cause": result.cause,
        "reason": result.reason,
        "failure": [failure.message, failure.trace, failure.structure()] if failure else None,
        "last_error": result.last_error,
        "delay_seconds": record.choose_delay(result).total_seconds(),
        "options": {name: getattr(letter, name) for name in _OPTIONS} if letter else None,
        "is_retry_forbidden": result.is_retry_forbidden,
        "started_at": result.delivery.started_at,
        "event_type": result.delivery.event_type,
    }
    return json.dumps(values)


def deserialize(text: str, delivery: Delivery) -> Result | None:
    """Reverse `serialize`. Return None if the text is incomplete, as after a restart of the host."""
    try:
        values = json.loads(text)
    except ValueError:
        return None
    result = Result(
        replace(delivery, started_at=values["started_at"], event_type=values["event_type"]),
        OutcomeKind(values["kind"]),
        AttemptCounters(*values["counters"]),
        values["duration_ms"],
        cause=Cause(values["cause"]) if values["cause"] else None,
        reason=FailureReason(values["reason"]),
        last_error=values["last_error"],
        is_retry_forbidden=values["is_retry_forbidden"],
        delay=timedelta(seconds=values["delay_seconds"]),
        original_options=values["options"],
    )
    if values["failure"]:
        message, trace, structure = values["failure"]
        result.failure = replace(Failure.from_stored(None, structure), message=message, trace=trace)
    if result.kind is OutcomeKind.WORKER_LOST:  # This describes an earlier crash, which is already in the log.
        result.delivery.crashed_worker = None
    return result
