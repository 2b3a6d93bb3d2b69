"""Rebuild a perspective from the event store, or backfill a new one.

Each stream is reset and reapplied in one transaction, so readers see either its old state or its new state, and a
crash leaves no stream half rebuilt. The `PendingRebuild` table lists the remaining streams.

A rebuild never applies events that are queued or dead-lettered. Drainers and recovery remain responsible for those.
"""

import time
from collections.abc import Iterator
from dataclasses import dataclass
from uuid import UUID

from django.db import transaction
from django.db.models import Max, Min, Q

from queues.core.calling import call
from queues.core.exceptions import QueuesError
from queues.core.registry import Projection
from queues.core.sources import PERSPECTIVES, Queue
from queues.db import execute
from queues.models import PendingRebuild, PerspectiveEvent, StoredEvent, Stream
from queues.perspectives import get_dead_event_ids, reapply_event, subscribe
from queues.store import events

LOCK_TIMEOUT_SECONDS = 30.0
PAGE_SIZE = 1_000


class RebuildError(QueuesError):
    """The rebuild cannot proceed safely. The perspective's data is unchanged."""


@dataclass(frozen=True, kw_only=True)
class RebuiltStream:
    """How many events of a stream were applied, and how many were left out because they are dead-lettered."""

    applied: int
    dead_lettered: int
    is_blocked: bool


def subscribe_and_wait() -> None:
    """Create missing subscriptions, then wait for the open transactions that have appended events.

    An event appended before its subscription existed is never queued. If it also committed after the rebuild had
    read its stream, nothing would apply it. Polling, unlike a table lock, does not hold up new appends.

    Raises:
        RebuildError: Such a transaction is still open after `LOCK_TIMEOUT_SECONDS`.
    """
    subscribe()
    deadline = time.monotonic() + LOCK_TIMEOUT_SECONDS
    transactions = events.get_appending_transactions()
    while transactions:
        if time.monotonic() >= deadline:
            raise RebuildError("A transaction that appended events is still open. Try again when it has ended.")
        time.sleep(0.05)
        transactions &= events.get_appending_transactions()


def mark_all_pending(projection: Projection) -> None:
    """Mark every stream that has an event of the projection's types, or a cursor from an earlier version of it."""
    execute(
        """
        INSERT INTO queues_pending_rebuilds (perspective_name, stream_id)
        SELECT %(perspective)s, stream_id FROM (
            SELECT stream_id FROM wh_event_store WHERE event_type = ANY (%(event_types)s)
            UNION
            SELECT stream_id FROM wh_perspective_cursors WHERE perspective_name = %(perspective)s
        ) streams
        ORDER BY stream_id
        ON CONFLICT DO NOTHING
        """,
        {"perspective": projection.perspective, "event_types": list(projection.event_types)},
    )


def iter_pending(perspective: str) -> Iterator[UUID]:
    """Yield the id of each pending stream once."""
    pending = PendingRebuild.objects.filter(perspective_name=perspective)
    stream_ids = pending.order_by("stream_id").values_list("stream_id", flat=True)
    page = list(stream_ids[:PAGE_SIZE])
    while page:
        yield from page
        page = list(stream_ids.filter(stream_id__gt=page[-1])[:PAGE_SIZE])


@transaction.atomic
def rebuild_stream(projection: Projection, stream_id: UUID) -> RebuiltStream:
    """Reset one stream with the projection's `rewind` function and apply its events again.

    Appends to the stream continue meanwhile, and drainers delay its events. Any exception, including one raised by
    the projection, rolls the stream back to its previous state and leaves it pending.

    Raises:
        RebuildError: The stream cannot be reset, or its events cannot be applied in order yet.
        OperationalError: A lock was not granted within `LOCK_TIMEOUT_SECONDS`.
    """
    perspective = projection.perspective
    execute("SELECT set_config('lock_timeout', %s, true)", [f"{LOCK_TIMEOUT_SECONDS}s"])
    events.lock_for_rebuild(perspective, stream_id)
    cursor_version = events.get_cursor_version(perspective, stream_id)
    if cursor_version and projection.rewind is None:
        raise RebuildError("Events were already applied. Pass rewind= to @projects so that the stream can be reset.")

    # An event moves from the event store to the queue to the dead letters. Reading them in that order means that a
    # concurrent append or dead-lettering cannot make an event look as if it had never been queued.
    stream_events = StoredEvent.objects.filter(stream_id=stream_id, event_type__in=projection.event_types)
    last_version = stream_events.aggregate(last=Max("version", default=0))["last"]
    unapplied = stream_events.filter(version__gt=cursor_version, version__lte=last_version)
    queued = PerspectiveEvent.objects.filter(perspective_name=perspective, stream_id=stream_id, processed_at=None)
    is_queued = Q(event_id__in=queued.values("event_id"))
    stop_before = unapplied.filter(is_queued).aggregate(first=Min("version", default=last_version + 1))["first"]
    dead_event_ids = get_dead_event_ids(perspective, stream_id)
    is_dead = Q(event_id__in=dead_event_ids)
    queue = Queue(source=PERSPECTIVES, perspective=perspective)
    is_blocked = Stream.objects.filter(queue=queue.name, stream_id=stream_id, held_by__isnull=False).exists()
    if is_blocked:
        stop_before = min([stop_before, *unapplied.filter(is_dead).values_list("version", flat=True)])
    if unapplied.filter(version__gt=stop_before).exclude(is_queued | is_dead).exists():
        raise RebuildError(f"Later events cannot be backfilled while version {stop_before} is queued or dead-lettered.")

    if projection.rewind is not None:
        call(projection.rewind, stream_id)
    applied, last_event = 0, None
    for event in events.iter_events(stream_id, projection.event_types, up_to=stop_before - 1):
        if event.event_id in dead_event_ids:
            continue
        try:
            reapply_event(projection, event)
        except Exception as error:
            error.add_note(f"While applying version {event.version} ({event.event_type}).")
            raise
        applied, last_event = applied + 1, event
    if last_event is not None:
        events.advance_cursor(perspective, stream_id, last_event.event_id, last_event.version)
    PendingRebuild.objects.filter(perspective_name=perspective, stream_id=stream_id).delete()
    return RebuiltStream(applied=applied, dead_lettered=len(dead_event_ids), is_blocked=is_blocked)
