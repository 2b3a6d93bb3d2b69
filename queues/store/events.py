"""Database access for the event store and the perspectives' cursors."""

from collections.abc import Iterator, Sequence
from uuid import UUID

from queues.db import execute, fetch_all, fetch_value
from queues.models import StoredEvent
from queues.store.messages import MessageRow

PAGE_SIZE = 100
"""Events held in memory at a time while a stream is read."""


def append(row: MessageRow, expected_version: int | None) -> tuple[str, int]:
    """Append an event. Return the result code and version documented in `sql/events.sql`."""
    params = [
        row.message_id,
        row.stream_id,
        row.message_type,
        row.event_data,
        row.metadata,
        row.envelope_raw,
        row.envelope_bytes,
        expected_version,
    ]
    result, version = fetch_all("SELECT * FROM queues_append_event(%s, %s, %s, %s, %s, %s, %s, %s)", params)[0]
    return result, version


def iter_events(stream_id: UUID, event_types: Sequence[str], *, up_to: int) -> Iterator[StoredEvent]:
    """Yield a stream's events of the given types in order, up to and including a version."""
    events = StoredEvent.objects.filter(stream_id=stream_id, event_type__in=event_types, version__lte=up_to)
    last_version = 0
    while page := list(events.filter(version__gt=last_version).order_by("version")[:PAGE_SIZE]):
        yield from page
        last_version = page[-1].version


def try_lock_for_apply(perspective: str, stream_id: UUID) -> bool:
    """Prevent a rebuild of the stream until the transaction ends. Return False if one is in progress.

    The lock is shared, so a frozen drainer whose lease has expired does not block the drainer that takes over.
    """
    sql = "SELECT pg_try_advisory_xact_lock_shared(hashtextextended(%s, 0))"
    return bool(fetch_value(sql, [_lock_name(perspective, stream_id)]))


def lock_for_rebuild(perspective: str, stream_id: UUID) -> None:
    """Wait for drainers that are applying the stream's events, then exclude them until the transaction ends."""
    execute("SELECT pg_advisory_xact_lock(hashtextextended(%s, 0))", [_lock_name(perspective, stream_id)])


def _lock_name(perspective: str, stream_id: UUID) -> str:
    return f"queues.perspective:{perspective}:{stream_id}"


def get_cursor_version(perspective: str, stream_id: UUID) -> int:
    """Return the highest version of the stream that the perspective has applied, or 0 if there is none."""
    sql = "SELECT version FROM wh_perspective_cursors WHERE perspective_name = %s AND stream_id = %s"
    return fetch_value(sql, [perspective, stream_id]) or 0


def advance_cursor(perspective: str, stream_id: UUID, event_id: UUID, version: int) -> bool:
    """Advance a cursor to an event and lock it. Return False if it is already at or past that version."""
    sql = """
        INSERT INTO wh_perspective_cursors AS c (perspective_name, stream_id, last_event_id, version, processed_at)
        VALUES (%s, %s, %s, %s, clock_timestamp())
        ON CONFLICT (stream_id, perspective_name) DO UPDATE
           SET last_event_id = excluded.last_event_id, version = excluded.version,
               processed_at = excluded.processed_at
         WHERE c.version < excluded.version
    """
    return bool(execute(sql, [perspective, stream_id, event_id, version]))


def is_any_queued_after(perspective: str, stream_id: UUID, versions: range, position: int) -> bool:
    """Return True if one of these versions is queued after `position`. Recovered dead letters do not count."""
    sql = """
        SELECT EXISTS (
            SELECT FROM wh_event_store e JOIN wh_perspective_events w USING (stream_id, event_id)
             WHERE w.perspective_name = %s AND e.stream_id = %s AND e.version >= %s AND e.version < %s
               AND w.position > %s AND w.processed_at IS NULL AND w.dead_letter_id IS NULL)
    """
    return bool(fetch_value(sql, [perspective, stream_id, versions.start, versions.stop, position]))


def get_appending_transactions() -> set[str]:
    """Return the virtual ids of other sessions' open transactions that have written to the event store."""
    rows = fetch_all(
        """
        SELECT virtualtransaction FROM pg_locks
         WHERE relation = 'wh_event_store'::regclass AND mode = 'RowExclusiveLock'
           AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
           AND pid IS DISTINCT FROM pg_backend_pid()
        """
    )
    return {transaction_id for (transaction_id,) in rows}
