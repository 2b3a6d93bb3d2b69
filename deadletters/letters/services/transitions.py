"""Wrappers for the SQL functions that change a letter's recovery status.

They lock the letter until the caller's transaction ends. They do not check permissions or write audit entries.
"""

from collections.abc import Mapping, Sequence
from enum import StrEnum
from uuid import UUID

from django.db import connection


class RecoverResult(StrEnum):
    """The result of a recovery request. Only SENT changes the letter."""

    SENT = "sent"
    RECOVERING = "recovering"
    RECOVERED = "recovered"
    REDELIVERED = "redelivered"
    GIVEN_UP = "given_up"
    CONFLICT = "conflict"  # The message is already queued, or another letter has its id.
    UNSUPPORTED = "unsupported"  # There is no queue for the letter's source.
    NO_DESTINATION = "no_destination"  # See `DeadLetter.unrecoverable_reason`.
    BROKEN = "broken"  # The stored row cannot be inserted into its queue.
    LOCKED = "locked"  # Another transaction holds a lock that the recovery needs.

    # The letter changed after the user loaded it.
    FAILED_AGAIN = "failed_again"
    EDITED = "edited"
    DECIDED = "decided"


def recover(dead_letter_id: UUID, actor: str) -> RecoverResult | None:
    """Put the letter's message back in its queue. Return None if there is no such letter. See `sql/recover.sql`."""
    with connection.cursor() as cursor:
        cursor.execute("SELECT recover_dead_letter(%s, %s)", [dead_letter_id, actor])
        (code,) = cursor.fetchone()
    return None if code is None else RecoverResult(code)


def set_disposition(dead_letter_id: UUID, disposition: int) -> str:
    """Set the operator's disposition and the status that follows from it. See `sql/triage.sql`.

    Returns:
        "" on success, or else "recovered", "redelivered", "given up" or "gone".
    """
    return set_dispositions([dead_letter_id], disposition)[dead_letter_id]


def set_dispositions(dead_letter_ids: Sequence[UUID], disposition: int) -> Mapping[UUID, str]:
    """Like `set_disposition`, for several letters in the given order. Return the results by id."""
    with connection.cursor() as cursor:
        cursor.execute(
            "SELECT id, coalesce(deadletters_set_disposition(id, %s), 'gone')"
            "  FROM unnest(%s::uuid[]) WITH ORDINALITY AS requested(id, number) ORDER BY number",
            [disposition, list(dead_letter_ids)],
        )
        return dict(cursor.fetchall())
