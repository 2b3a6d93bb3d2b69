"""Database access for the event store and the perspectives' cursors."""

from collections.abc import Iterator
from uuid import UUID

from django.db.models import QuerySet

from queues.core.sources import ALL_STREAMS
from queues.db import execute, fetch_all, fetch_value
from queues.models import StoredEvent
from queues.store.messages import MessageRow

PAGE_SIZE = 100
"""Events held in memory at a time while a stream is read."""


def append(row: MessageRow, expected_version: int | None) -> tuple[str, int]:
    """Append an event. Return the result code and version documented in `events.sql`."""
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


def iter_events(events: QuerySet[StoredEvent]) -> Iterator[StoredEvent]:
    """Yield events of one stream in order."""
    last_version = 0
    while page := list(events.filter(version__gt=last_version).order_by("version")[:PAGE_SIZE]):
        yield from page
        last_version = page[-1].version


def next_position() -> int:
    """Return a position after that of every event so far, committed or not, and before that of every later event."""
    return int(fetch_value("SELECT nextval(pg_get_serial_sequence('wh_event_store', 'position'))"))


def start_applying(perspective: str, stream_id: UUID) -> int | None:
    """Prevent a rebuild until the transaction ends, and return the cursor's version. Return None during a rebuild."""
    version: int | None = fetch_value("SELECT queues_start_applying(%s, %s)", [perspective, stream_id])
    return version


def lock_for_rebuild(perspective: str, stream_id: UUID) -> None:
    """Wait for drainers that apply the events of a stream, or ALL_STREAMS. Exclude them until the transaction ends."""
    execute("SELECT pg_advisory_xact_lock(queues_rebuild_lock(%s, %s))", [perspective, stream_id])


def lock_claims(perspective: str) -> None:
    """Keep drainers from claiming the perspective's events until the transaction ends."""
    execute("SELECT pg_advisory_xact_lock(queues_claim_lock(%s))", [perspective])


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
            SELECT FROM wh_event_store e
              JOIN wh_perspective_events w ON w.stream_id IN (e.stream_id, %s) AND w.event_id = e.event_id
             WHERE w.perspective_name = %s AND e.stream_id = %s AND e.version >= %s AND e.version < %s
               AND w.position > %s AND w.processed_at IS NULL AND w.dead_letter_id IS NULL)
    """
    return bool(fetch_value(sql, [ALL_STREAMS, perspective, stream_id, versions.start, versions.stop, position]))


def has_applied(perspective: str, event_type: str, *, after: int) -> bool:
    """Return True if the perspective's cursors have passed an event of a type, after a position, that is not dead."""
    sql = "SELECT true FROM queues_list_events(%s, %s, %s, %s, NULL) WHERE is_passed AND NOT is_dead LIMIT 1"
    return bool(fetch_value(sql, [perspective, event_type, after, next_position()]))


def has_unqueued(perspective: str, event_type: str, *, after: int, end: int) -> bool:
    """Return True if an event of a type, in a range of positions, is neither queued for the perspective nor dead."""
    sql = "SELECT true FROM queues_list_events(%s, %s, %s, %s, NULL) WHERE NOT (is_queued OR is_dead) LIMIT 1"
    return bool(fetch_value(sql, [perspective, event_type, after, end]))


def get_appending_transactions(*, include_snapshots: bool) -> set[str]:
    """Return the virtual ids of other sessions' open transactions that have written to the event store.

    Args:
        include_snapshots: Also return those that hold a snapshot and could still write. Under REPEATABLE READ, their
            appends would not see a subscription that was stored after the snapshot.
    """
    execute("SELECT pg_stat_clear_snapshot()")
    rows = fetch_all(
        """
        SELECT virtualtransaction FROM pg_locks
         WHERE pid IS DISTINCT FROM pg_backend_pid()
           AND (relation = 'wh_event_store'::regclass AND mode = 'RowExclusiveLock'
                AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
                OR %s AND pid IN (
                    SELECT pid FROM pg_stat_activity
                     WHERE datname = current_database() AND backend_xmin IS NOT NULL AND application_name <> 'pg_dump'
                       AND has_any_column_privilege(usesysid, 'wh_event_store', 'INSERT')))
        """,
        [include_snapshots],
    )
    return {row.virtualtransaction for row in rows}
