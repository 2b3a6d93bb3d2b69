"""Wrappers for the SQL functions that recover a letter and unblock its stream.

Their locks last until the caller's transaction ends. They do not check permissions or write audit entries.
"""

from collections.abc import Sequence
from enum import StrEnum
from uuid import UUID

from queues.db import execute, fetch_value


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
    HAS_WARNINGS = "has_warnings"  # The user has not acknowledged them.
    BROKEN = "broken"  # The stored row cannot be inserted into its queue.
    LOCKED = "locked"  # Another transaction holds a lock that the recovery needs.


def recover(dead_letter_id: UUID, actor: str) -> RecoverResult | None:
    """Put the letter's message back in its queue. Return None if there is no such letter. See `sql/recover.sql`."""
    code = fetch_value("SELECT recover_dead_letter(%s, %s)", [dead_letter_id, actor])
    return None if code is None else RecoverResult(code)


def unblock_streams(dead_letter_ids: Sequence[UUID]) -> None:
    """Remove the blocks of locked letters on their streams. See `sql/triage.sql`."""
    # Each call locks a stream. A consistent order prevents deadlocks.
    execute(
        "SELECT deadletters_unblock_stream(l) FROM wh_dead_letters l"
        " WHERE dead_letter_id = ANY (%s) AND stream_id IS NOT NULL"
        " ORDER BY concat_ws(':', source_table, perspective_name), stream_id",
        [list(dead_letter_ids)],
    )
