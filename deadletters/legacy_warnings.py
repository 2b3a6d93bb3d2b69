"""Translate the warnings of versions 0.1.0 and 0.2.0, which were only sentences. No other module reads a sentence.

A migration converts the database. Archives and the reports of older clients are converted on arrival. The patterns
are those of released versions, so they must not change.
"""

import json
import re
from collections.abc import Sequence
from datetime import datetime
from functools import lru_cache
from typing import Any
from uuid import UUID

from django.db.backends.base.base import BaseDatabaseWrapper

from deadletters.common.failures.warnings import LOST_DELIVERIES, ORIGINAL_MESSAGE, LetterWarning, WarningCode

BATCH_SIZE = 1_000

_WORKER_DIED = "The task's outcome is unknown. It may have done some or all of its work before its worker died"
_GUESSED_SOURCE = 'Recovery sends this message to ".*", but it may have failed elsewhere'
_OTHER_DESTINATION = 'It failed in ".*", but the configured destination is "'
_BEGINNINGS = {
    WarningCode.MAY_NOT_RETURN: (
        "Its original routing key was not recorded",
        'It is sent without the routing key "',
        'The header ".*" suggests that its consumer publishes retries',
        "It can expire in .*, and is then lost unless that queue dead-letters it",
        '".*" has no known redrive policy that leads to an imported queue',
    ),
    WarningCode.MAY_HAVE_RUN: (
        "The task handled an error itself, so it may have done",
        "A recovery of this task logged an error and returned",
        "The broker delivered this task more than once",
        "The task ended without reporting a result or an error",
        _WORKER_DIED,
    ),
    WarningCode.IN_FLIGHT: (
        "The worker did not remove this task from the broker",
        "The broker may still have this task and deliver it again",
    ),
    WarningCode.SENT_AGAIN: (
        "The task asked for a retry, but Celery did not publish one",
        "Before it failed, the task sent itself again with the same ID",
    ),
    WarningCode.DONE_BEFORE: (
        "The task's own code succeeded, and the error came afterwards",
        "Another delivery of this message has succeeded",
    ),
    WarningCode.HAS_COPY: (
        "This task also has a letter from its broker's dead-letter queue",
        "This Celery task uses protocol 1 with a serializer other than JSON",
        "An import was interrupted after it had stored a message with this body",
        "The task sent another task with the same name",
        "This message has no room for a token",
    ),
    WarningCode.WORKFLOW: (
        "This task belongs to a chord",
        "This task has error callbacks, which may have run",
        "The recovered task replaced itself",
        "The task returned, so Celery has continued its workflow",
    ),
    WarningCode.ROUTE: (
        "The task's queue is unknown",
        'It expired in ".*", which had no consumers',
        'It failed in ".*", but has moved since',
        'SQS did not say whether it failed in "',
        'Several queues use "',
        _GUESSED_SOURCE,
        _OTHER_DESTINATION,
    ),
}
_NO_DESTINATION_REASONS = (
    "The name of its destination is too long or has control characters.",
    "Its headers do not name the queue where it failed, and no destination is configured for its queue.",
    "SQS did not report its source queue, and no destination is configured for its dead-letter queue.",
    "The worker did not report its destination.",
)
"""These letters only lack a destination, which is no longer stored as an `unrecoverable_reason`."""

_SELECT_SQL = """
SELECT dead_letter_id, origin::text, recoveries_total > 0, dead_lettered_at, statement_timestamp()
  FROM wh_dead_letters
 WHERE dead_letter_id BETWEEN %s AND %s AND (origin ? 'warnings' OR origin ->> 'unrecoverable_reason' = ANY (%s))
 ORDER BY dead_letter_id LIMIT %s FOR UPDATE
"""
_UPDATE_SQL = """
UPDATE wh_dead_letters
   SET warnings = nullif(coalesce(warnings, '[]') || (%s::jsonb -> dead_letter_id::text), '[]'),
       origin = origin - 'warnings'
                - CASE WHEN origin ->> 'unrecoverable_reason' = ANY (%s) THEN 'unrecoverable_reason' ELSE '' END
 WHERE dead_letter_id = ANY (%s::uuid[])
"""


def translate(text: str) -> LetterWarning:
    """Give a sentence its code, which is `OTHER` for an unknown one."""
    return LetterWarning(_find_code(text[:1_000]), text)


@lru_cache(maxsize=256)
def _find_code(text: str) -> WarningCode:
    codes = (code for code, patterns in _BEGINNINGS.items() if re.match("|".join(patterns), text))
    return next(codes, WarningCode.OTHER)


def names_destination(text: str) -> bool:
    """Return True for a warning of 0.1.0 that applies only while the letter keeps its first destination."""
    return bool(re.match(f"{_GUESSED_SOURCE}|{_OTHER_DESTINATION}", text))


def was_source_guessed(texts: Sequence[str]) -> bool:
    """Return True if the destination of an SQS letter of 0.1.0 was a guess."""
    return any(re.match(_GUESSED_SOURCE, text) for text in texts)


def count_consumers(texts: Sequence[str], destination: str, queue: str) -> int | None:
    """Repeat RabbitMQ's answer to an import by 0.1.0, of which the letter's warnings are the only record."""
    if any(text.startswith(f'It expired in "{queue}"') for text in texts):
        return 0
    return 1 if queue == destination or any(text.startswith(f'It failed in "{queue}"') for text in texts) else None


def convert_letters(connection: BaseDatabaseWrapper, letter_id: UUID | None = None) -> None:
    """Move the sentences of one letter, or of all, from `origin` to `warnings`. None becomes a mere notice."""
    first, last = letter_id or UUID(int=0), letter_id or UUID(int=2**128 - 1)
    reasons = list(_NO_DESTINATION_REASONS)
    with connection.cursor() as cursor:
        while True:  # A converted letter is not selected again.
            cursor.execute(_SELECT_SQL, [first, last, reasons, BATCH_SIZE])
            warnings = {
                str(key): _convert(json.loads(origin), failed_at, now, was_sent=was_sent)
                for key, origin, was_sent, failed_at, now in cursor.fetchall()
            }
            if not warnings:
                return
            cursor.execute(_UPDATE_SQL, [json.dumps(warnings), reasons, list(warnings)])
            first = UUID(max(warnings))


def _convert(origin: dict[str, Any], failed_at: datetime, now: datetime, *, was_sent: bool) -> list[dict[str, str]]:
    warnings = []
    for text in map(str, origin.get("warnings") or ()):
        code = translate(text).code
        warning = {"code": str(code), "text": text, "since": now.isoformat()}
        if code in (WarningCode.IN_FLIGHT, WarningCode.SENT_AGAIN):
            warning["since"] = origin.get("imported_at", failed_at.isoformat())
        if code is WarningCode.IN_FLIGHT and not was_sent:  # Otherwise it may be about any of several messages.
            warning |= {"delivery": ORIGINAL_MESSAGE, "failed_at": failed_at.isoformat()}
        elif text.startswith(_WORKER_DIED):
            warning["delivery"] = LOST_DELIVERIES
        elif code is WarningCode.ROUTE and origin.get("route", {}).get("chosen"):
            warning["code"] = WarningCode.OTHER  # The choice would clear it, and the upgrade would send the letter.
        warnings.append(warning)
    return warnings
