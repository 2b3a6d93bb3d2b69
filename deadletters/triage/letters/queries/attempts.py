"""Count how often a letter's task has run, over all its failures and recoveries."""

from collections.abc import Sequence
from typing import NamedTuple

from deadletters.common.failures.reasons import SourceReason
from deadletters.models import DeadLetter, Occurrence, RecoveryOutcome, RecoveryStatus
from queues.core.outcomes import OutcomeKind
from queues.models import DeliveryLogEntry

_LAST_MAY_NOT_HAVE_RUN = (SourceReason.RETRY_EXPIRED, SourceReason.TASK_REVOKED)
_NOT_BY_TASK = (SourceReason.EXPIRED, SourceReason.MAXLEN, SourceReason.UNREGISTERED_TASK, SourceReason.INVALID_MESSAGE)
"""The source counts deliveries or expiries, which did not run the task."""
_MAY_HIDE_ATTEMPTS = (
    SourceReason.WORKER_LOST,
    SourceReason.WORKER_DIED,
    SourceReason.CRASH_LOOP,
    SourceReason.TASK_REVOKED,
    SourceReason.REJECTED,
    SourceReason.DELIVERY_LIMIT,
    SourceReason.DEAD_LETTER_QUEUE,
)
"""A broker may have delivered the message again without counting."""
_WITHOUT_RESULT = (None, RecoveryOutcome.TIMED_OUT, RecoveryOutcome.REDELIVERED, RecoveryOutcome.WITHDRAWN)


class Attempts(NamedTuple):
    """A number of executions. With `is_lower_bound`, the source has not reported all of them."""

    total: int
    is_lower_bound: bool = False


def count_attempts(letter: DeadLetter, occurrences: Sequence[Occurrence], *, retries: int) -> Attempts:
    """Add up the attempts of a letter from `get_letter`. Makes one query for a recovered letter of a built-in queue.

    `retries` is the counter in a task's message, which a broker does not add to its own.
    """
    parts = [count_failed_attempts(letter, occurrence) for occurrence in occurrences]
    if not letter.worker_name and retries and retries >= sum(part.total for part in parts):
        parts.append(Attempts(retries, is_lower_bound=True))
    is_recovered = letter.recovery_status == RecoveryStatus.RECOVERED
    if is_recovered and any(occurrence.outcome == RecoveryOutcome.RECOVERED for occurrence in occurrences):
        parts.append(_count_last_recovery(letter))
    is_lower_bound = (
        len(occurrences) < letter.occurrence_count
        or letter.reopened_at is not None
        or any(occurrence.recovery_sent_at and occurrence.outcome in _WITHOUT_RESULT for occurrence in occurrences)
        or any(part.is_lower_bound for part in parts)
    )
    return Attempts(sum(part.total for part in parts), is_lower_bound)


def count_failed_attempts(letter: DeadLetter, occurrence: Occurrence) -> Attempts:
    """Return the attempts that led to one failure. Each recovery starts counting again."""
    attempts = occurrence.attempts
    reason = occurrence.source_reason
    if letter.origin is None:
        return Attempts(attempts)
    if reason in _NOT_BY_TASK or not attempts:
        return Attempts(0, is_lower_bound=True)
    if reason in _LAST_MAY_NOT_HAVE_RUN:
        attempts -= 1
    return Attempts(attempts, is_lower_bound=reason in _MAY_HIDE_ATTEMPTS)


def _count_last_recovery(letter: DeadLetter) -> Attempts:
    if letter.origin is not None:
        # Only Celery workers report the retries of a recovery, and they do not number them.
        may_have_retried = not letter.worker_name or getattr(letter, "has_retried", None) is not False
        return Attempts(1, is_lower_bound=may_have_retried)
    successes = DeliveryLogEntry.objects.filter(
        message_id=letter.source_id, cycle=letter.cycle, outcome=OutcomeKind.SUCCESS
    )
    attempt = successes.values_list("attempt", flat=True).first()
    return Attempts(attempt or 1, is_lower_bound=not attempt)
