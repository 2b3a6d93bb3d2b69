"""Rebuild a perspective's read model from the event store, either as a whole or for one stream.

`reset` starts a whole rebuild. In one transaction, it empties the read model and deletes the cursors. The perspective
then catches up like a new one (see `catch_up`), so an event that fails becomes a dead letter.

`rebuild_stream` deletes one stream's data with the projection's `rewind` function, and applies its events again. It
uses one transaction, so readers see either the old state or the new state. Events that are still queued are left to the
drainers.

Both functions skip events that are dead-lettered or were given up.
"""

from dataclasses import dataclass
from uuid import UUID

from django.db import transaction
from django.db.models import Max, Min, Q

from queues.conf import conf
from queues.core.calling import call
from queues.core.exceptions import QueuesError
from queues.core.handlers import Projection
from queues.core.sources import ALL_STREAMS, PERSPECTIVES
from queues.db import set_lock_timeout
from queues.models import Perspective, Stage, StoredEvent, Stream
from queues.perspectives import catch_up
from queues.perspectives.applying import (
    find_unknown_types,
    get_dead_event_ids,
    get_start_position,
    get_stream_events,
    is_this_build,
    reapply_event,
)
from queues.store import events
from queues.workers import wakeups

LOCK_TIMEOUT_SECONDS = 30.0


class RebuildError(QueuesError):
    """The rebuild cannot proceed safely. The perspective's data is unchanged."""


@dataclass(frozen=True, kw_only=True)
class RebuiltStream:
    """The result of rebuilding one stream.

    Attributes:
        applied: The number of events that were applied.
        dead_lettered: The number of events that were skipped because they are dead-lettered or were given up.
        is_blocked: True if a dead letter still blocks the stream.
    """

    applied: int
    dead_lettered: int
    is_blocked: bool


def check_build(projection: Projection, perspective: Perspective) -> None:
    """Check that the code of this process is able to rebuild the perspective.

    Raises:
        RebuildError: The perspective subscribes to an event type that this build does not apply.
    """
    if unknown := find_unknown_types(projection, perspective):
        raise RebuildError(
            f"{projection.perspective} also subscribes to {', '.join(unknown)}, which this build does not apply."
            " Use a build that does, or retire the subscription on the Queues page."
        )


def can_resume(perspective: Perspective) -> bool:
    """Return True if an unfinished rebuild can continue instead of starting over.

    That is safe if this build started the rebuild, and nothing has flagged the perspective for another rebuild since.
    """
    return is_this_build(perspective.reset_build) and not perspective.rebuild_reason


@transaction.atomic
def reset(projection: Projection, key: str) -> None:
    """Start a whole rebuild: empty the perspective's read model, and start a catch-up of its events.

    Any exception, including one from the projection's `reset` or `rewind` function, rolls everything back.

    Args:
        projection: The function and options that were registered with `@projects`.
        key: The primary key of the `Perspective`.

    Raises:
        RebuildError: Events have been applied and the projection has no function to delete their data, or `check_build`
            has failed.
        OperationalError: A lock was not granted within `LOCK_TIMEOUT_SECONDS`.
    """
    set_lock_timeout(LOCK_TIMEOUT_SECONDS)
    events.lock_for_rebuild(key, ALL_STREAMS)
    perspective = Perspective.objects.select_for_update().get(key=key)
    check_build(projection, perspective)
    # Stop drainers from claiming events, because emptying can take long. A claimed event cannot be applied
    # meanwhile, so it would be delayed again and again, until it reached its limit, `max_delays`.
    events.lock_claims(key)
    _empty_read_model(projection, perspective)
    perspective.cursors.delete()
    # True if the rebuild does not change how new events are queued.
    is_queued_as_before = perspective.stage == Stage.RUNNING and perspective.is_sequential == projection.is_sequential
    perspective.is_sequential = projection.is_sequential
    perspective.start_position = get_start_position(projection, perspective)
    perspective.rebuild_reason = ""
    perspective.reset_build = conf().generation
    perspective.catch_up_total = None
    # Make the catch-up queue the events of every subscribed type, from the start.
    perspective.subscriptions.update(catch_up_after=perspective.start_position, check_after=None)
    catch_up.stop_running(perspective, Stage.PREPARING)
    if is_queued_as_before:
        # A catch-up normally starts by waiting for open transactions, which may not see a change in how events are
        # queued. Any long query prolongs that wait. Nothing has changed here, so skip it by setting `end_position`.
        perspective.end_position = events.next_position()
        perspective.save()
    wakeups.wake(PERSPECTIVES)


def _empty_read_model(projection: Projection, perspective: Perspective) -> None:
    """Delete all the data of a perspective's read model.

    This calls the projection's `reset` function if it has one. Otherwise, it calls `rewind` for each stream.
    With neither function, it raises `RebuildError` if the perspective has applied any event.
    """
    if projection.reset:
        call(projection.reset)
    elif projection.rewind:
        stored = StoredEvent.objects.filter(
            event_type__in=perspective.subscriptions.values("event_type"),
            position__gt=get_start_position(projection, perspective),
        )
        # Include the streams that have a cursor, because all their events may be of a type that has since been retired.
        streams = stored.values_list("stream_id").union(perspective.cursors.values_list("stream_id"))
        for (stream_id,) in streams.iterator():
            call(projection.rewind, stream_id)
    elif perspective.cursors.exists():
        options = "reset=" if projection.is_sequential else "reset= or rewind="
        raise RebuildError(f"Pass {options} to @projects, so that a rebuild can delete the existing data first.")


@transaction.atomic
def rebuild_stream(projection: Projection, key: str, stream_id: UUID) -> RebuiltStream:
    """Reset one stream with the projection's `rewind` function and apply its events again.

    Appends to the stream continue meanwhile, and drainers delay its events. Any exception, including one raised by
    the projection, rolls the stream back to its previous state.

    For example, the cursor is at version 3, version 2 is a dead letter, and versions 4 and 5 are queued. The function
    applies versions 1 and 3 again, and leaves 4 and 5 to the drainers.

    Args:
        projection: The function and options that were registered with `@projects`.
        key: The primary key of the `Perspective`.
        stream_id: The stream to rebuild.

    Raises:
        RebuildError: The stream cannot be reset, or its events cannot be applied in order yet.
        OperationalError: A lock was not granted within `LOCK_TIMEOUT_SECONDS`.
    """
    set_lock_timeout(LOCK_TIMEOUT_SECONDS)
    events.lock_for_rebuild(key, stream_id)
    cursor_version = events.start_applying(key, stream_id)  # None if another rebuild holds a lock.
    perspective = Perspective.objects.get(key=key)
    check_build(projection, perspective)
    if cursor_version is None or perspective.is_sequential or perspective.stage != Stage.RUNNING:
        raise RebuildError("Another build or command has changed the perspective.")
    if cursor_version and projection.rewind is None:
        raise RebuildError("Events were already applied. Pass rewind= to @projects so that the stream can be reset.")

    # Find `stop_before`: only the versions below it are applied here.
    # An event is first stored, then queued, and then perhaps dead-lettered. The queries run in that same order, so an
    # event that reaches its next state between two queries is still found.
    stream_events = get_stream_events(projection, perspective, stream_id)
    last_version = stream_events.aggregate(last=Max("version", default=0))["last"]
    unapplied = stream_events.filter(version__gt=cursor_version, version__lte=last_version)
    queued = perspective.queued_events.filter(stream_id=stream_id)
    is_queued = Q(event_id__in=queued.values("event_id"))
    # Stop before the first event that is still queued. Drainers will apply the events from there on.
    stop_before = unapplied.filter(is_queued).aggregate(first=Min("version", default=last_version + 1))["first"]
    dead_event_ids = get_dead_event_ids(key, stream_events)
    is_dead = Q(event_id__in=dead_event_ids)
    # `held_by` is the dead letter that blocks the stream.
    is_blocked = Stream.objects.filter(
        queue=perspective.queue.name, stream_id=stream_id, held_by__isnull=False
    ).exists()
    if is_blocked:  # Also stop before the first unapplied dead letter, because later events must wait for it.
        stop_before = min([stop_before, *unapplied.filter(is_dead).values_list("version", flat=True)])
    # The events after `stop_before` are left to the drainers. Refuse if any of them is neither queued nor
    # dead-lettered, because it would never be applied.
    if unapplied.filter(version__gt=stop_before).exclude(is_queued | is_dead).exists():
        raise RebuildError(f"Later events cannot be backfilled while version {stop_before} is queued or dead-lettered.")

    if projection.rewind is not None:
        call(projection.rewind, stream_id)
    applied = 0
    last_event = None
    for event in events.iter_events(stream_events.filter(version__lt=stop_before)):
        if event.event_id in dead_event_ids:
            continue
        try:
            reapply_event(projection, event)
        except Exception as error:
            error.add_note(f"While applying version {event.version} ({event.event_type}).")
            raise
        applied += 1
        last_event = event
    if last_event is not None:
        events.advance_cursor(key, stream_id, last_event.event_id, last_event.version)
    return RebuiltStream(applied=applied, dead_lettered=len(dead_event_ids), is_blocked=is_blocked)
