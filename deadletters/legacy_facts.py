"""Derive `source_reason` and `message_format` for the letters and records of version 0.1.0, which had neither.

A migration does so for the database. Archives, spools and the reports of older clients are completed on arrival.
The labels and error texts below are those of 0.1.0, so they must not change.
"""

import re
from typing import Any
from uuid import UUID

from django.db.backends.base.base import BaseDatabaseWrapper

from deadletters.common.failures.reasons import FailureReason

# (source_reason, failure_reason, fewest attempts, pattern in the error's first line). The first match applies.
_RULES = [
    ("task_rejected", FailureReason.MAX_ATTEMPTS_EXCEEDED, 0, "^(celery[.]exceptions[.])?Reject(:|$)"),
    ("retry_expired", FailureReason.MAX_ATTEMPTS_EXCEEDED, 0, "^The task failed, and its retry expired"),
    ("max_retries_exceeded", FailureReason.MAX_ATTEMPTS_EXCEEDED, 0, "^[a-z.]*MaxRetriesExceededError"),
    ("failed_after_retries", FailureReason.MAX_ATTEMPTS_EXCEEDED, 2, ""),
    ("task_raised", FailureReason.MAX_ATTEMPTS_EXCEEDED, 0, ""),
    ("soft_time_limit_exceeded", FailureReason.LEASE_EXPIRED, 0, "SoftTimeLimitExceeded"),
    ("time_limit_exceeded", FailureReason.LEASE_EXPIRED, 0, "TimeLimitExceeded"),
    ("worker_lost", FailureReason.LEASE_EXPIRED, 0, "WorkerLostError"),
    ("task_interrupted", FailureReason.LEASE_EXPIRED, 0, ""),
    ("unregistered_task", FailureReason.UNKNOWN, 0, "^[a-z.]*NotRegistered"),
    ("task_ignored", FailureReason.UNKNOWN, 0, "^The recovered task raised Ignore"),
    ("task_revoked", FailureReason.UNKNOWN, 0, "^The recovered task was revoked"),
    ("invalid_message", FailureReason.SERIALIZATION_ERROR, 0, ""),
    ("rejected", FailureReason.BROKER_DEAD_LETTER, 0, "^A consumer rejected the message"),
    ("expired", FailureReason.BROKER_DEAD_LETTER, 0, "^The message expired"),
    ("maxlen", FailureReason.BROKER_DEAD_LETTER, 0, "^The message was dropped to keep"),
    ("delivery_limit", FailureReason.POISON_REDELIVERY_LOOP, 0, ""),
    ("max_receives_exceeded", FailureReason.BROKER_DEAD_LETTER, 1, "^The message was moved to the dead-letter queue"),
    ("dead_letter_queue", FailureReason.BROKER_DEAD_LETTER, 0, ""),
]


def complete_record(record: dict[str, Any]) -> dict[str, Any]:
    """Return the validated fields of a failure record, with the facts that an older Celery worker has left out."""
    if "message_format" in record or not isinstance(record.get("properties", {}).get("deadletters"), dict):
        return record
    line = record.get("error", "")[:300].partition("\n")[0]
    names = (
        name
        for name, reason, attempts, pattern in _RULES
        if record.get("reason") == reason and record.get("attempts", 0) >= attempts and re.search(pattern, line)
    )
    return {"message_format": "celery", "source_reason": next(names, ""), **record}


def _build_case(attempts_sql: str, line_sql: str) -> str:
    branches = " ".join(
        f"WHEN failure_reason = {reason:d} AND {attempts_sql} >= {attempts} AND coalesce({line_sql}, '') ~ '{pattern}'"
        f" THEN '{name}'"
        for name, reason, attempts, pattern in _RULES
    )
    return f"CASE WHEN cause = 'imported' THEN CASE {branches} END END"


_COMPLETE_LETTERS_SQL = f"""
WITH letters AS (
    UPDATE wh_dead_letters
       SET source_reason = {_build_case("attempts_when_dlq", "error_line")},
           origin = CASE WHEN origin ->> 'label' = 'Celery' THEN '{{"message_format": "celery", "side": "worker"}}'
                         WHEN origin ->> 'side' = 'broker' THEN '{{"message_format": "celery"}}'
                         ELSE '{{}}'::jsonb END || origin
     WHERE origin ->> 'label' IN ('Celery', 'RabbitMQ', 'Amazon SQS')
       AND (%(letter_id)s::uuid IS NULL OR dead_letter_id = %(letter_id)s)
    RETURNING dead_letter_id
)
UPDATE deadletters_occurrences o
   SET source_reason = {_build_case("attempts", "split_part(left(error_text, 300), chr(10), 1)")}
  FROM letters
 WHERE o.dead_letter_id = letters.dead_letter_id AND (%(letter_id)s::uuid IS NULL OR o.dead_letter_id = %(letter_id)s)
"""  # noqa: S608 - built from constants


def complete_letters(connection: BaseDatabaseWrapper, letter_id: UUID | None = None) -> None:
    """Store the facts of one letter, or of all, and those of their occurrences."""
    with connection.cursor() as cursor:
        cursor.execute(_COMPLETE_LETTERS_SQL, {"letter_id": letter_id})
