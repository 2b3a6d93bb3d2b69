"""The reason for a failure in the terms of its source, such as Celery's "Time limit exceeded".

A letter stores only a `FailureReason`, which policies match and which is named after our own queues. The source's
term is derived from it when it is read, so it also applies to the letters of older workers and older versions.
"""

import re
from typing import Any, NamedTuple

from django.db.models import BooleanField, Q
from django.db.models.expressions import RawSQL
from django.utils.translation import gettext_lazy as _

from deadletters.models import DeadLetter, Occurrence
from queues.core.outcomes import FailureReason


class SourceReason(NamedTuple):
    """A narrower name for some of the letters with the reason `stored`.

    Attributes:
        label: The name on pages.
        stored: The letter's `failure_reason`.
        pattern: A regular expression, valid in Python and PostgreSQL, that is searched for in the error line.
        min_attempts: The fewest attempts of a matching letter.
    """

    label: Any
    stored: FailureReason
    pattern: str = ""
    min_attempts: int = 0


SYSTEMS = ("Celery", "RabbitMQ", "Amazon SQS")
"""The `origin["label"]` of the letters that have such reasons. A broker's letter can hold a Celery worker's report."""

_RAISED, _INTERRUPTED = FailureReason.MAX_ATTEMPTS_EXCEEDED, FailureReason.LEASE_EXPIRED
_UNKNOWN, _BROKER = FailureReason.UNKNOWN, FailureReason.BROKER_DEAD_LETTER

SOURCE_REASONS = {
    # Celery
    "task_rejected": SourceReason(_("Task rejected"), _RAISED, "^(celery[.]exceptions[.])?Reject(:|$)"),
    "retry_expired": SourceReason(_("Retry expired"), _RAISED, "^The task failed, and its retry expired"),
    "max_retries_exceeded": SourceReason(_("Max retries exceeded"), _RAISED, "^[a-z.]*MaxRetriesExceededError"),
    "failed_after_retries": SourceReason(_("Failed after retries"), _RAISED, min_attempts=2),
    "task_raised": SourceReason(_("Task raised an exception"), _RAISED),
    "soft_time_limit_exceeded": SourceReason(_("Soft time limit exceeded"), _INTERRUPTED, "SoftTimeLimitExceeded"),
    "time_limit_exceeded": SourceReason(_("Time limit exceeded"), _INTERRUPTED, "TimeLimitExceeded"),
    "worker_lost": SourceReason(_("Worker lost"), _INTERRUPTED, "WorkerLostError"),
    "task_interrupted": SourceReason(_("Task interrupted"), _INTERRUPTED),
    "unregistered_task": SourceReason(_("Unregistered task"), _UNKNOWN, "^[a-z.]*NotRegistered"),
    "task_ignored": SourceReason(_("Task ignored"), _UNKNOWN, "^The recovered task raised Ignore"),
    "task_revoked": SourceReason(_("Task revoked"), _UNKNOWN, "^The recovered task was revoked"),
    "invalid_message": SourceReason(_("Invalid message"), FailureReason.SERIALIZATION_ERROR),
    # RabbitMQ
    "rejected": SourceReason(_("Rejected by a consumer"), _BROKER, "^A consumer rejected the message"),
    "expired": SourceReason(_("Message TTL expired"), _BROKER, "^The message expired"),
    "maxlen": SourceReason(_("Queue length limit exceeded"), _BROKER, "^The message was dropped to keep"),
    "delivery_limit": SourceReason(_("Delivery limit reached"), FailureReason.POISON_REDELIVERY_LOOP),
    # Amazon SQS
    "max_receives_exceeded": SourceReason(
        _("Maximum receives exceeded"), _BROKER, "^The message was moved to the dead-letter queue", min_attempts=1
    ),
    # Either broker, if a framework moved the message or the headers do not say why it is there
    "dead_letter_queue": SourceReason(_("Moved to a dead-letter queue"), _BROKER),
}
"""The reasons by their value in filters. The first that matches applies."""

SOURCE_REASON_SQL = "CASE WHEN origin ->> 'label' IN {} THEN CASE {} END END".format(
    SYSTEMS,
    " ".join(
        f"WHEN failure_reason = {reason.stored:d} AND attempts_when_dlq >= {reason.min_attempts}"
        f" AND coalesce(error_line, '') ~ '{reason.pattern}' THEN '{name}'"
        for name, reason in SOURCE_REASONS.items()
    ),
)
"""`get_source_reason` as an expression on a row of `wh_dead_letters`."""


def has_source_reason(name: str) -> Q:
    """Match the letters for which `get_source_reason` returns `name`, through the index of their stored reason."""
    condition = RawSQL(f"{SOURCE_REASON_SQL} = %s", [name], BooleanField())  # noqa: S611 - built from constants
    return Q(condition, failure_reason=SOURCE_REASONS[name].stored)


def get_source_reason(letter: DeadLetter) -> str | None:
    """Return the key in `SOURCE_REASONS` of a letter's latest failure, or None if its stored reason says it all."""
    if get_system(letter):
        return _match(letter.failure_reason, letter.attempts_when_dlq, letter.error_line or "")
    return None


def get_occurrence_reason(letter: DeadLetter, occurrence: Occurrence, error_line: str) -> str | None:
    """Like `get_source_reason`, for any of the letter's failures."""
    return _match(occurrence.failure_reason, occurrence.attempts, error_line) if get_system(letter) else None


def get_system(letter: DeadLetter) -> str | None:
    """Return the entry of `SYSTEMS` from which a letter came, if any."""
    label = letter.origin.get("label") if isinstance(letter.origin, dict) else None
    return label if label in SYSTEMS else None


def _match(stored: int, attempts: int, error_line: str) -> str | None:
    for name, reason in SOURCE_REASONS.items():
        if reason.stored == stored and attempts >= reason.min_attempts and re.search(reason.pattern, error_line):
            return name
    return None
