"""Queue the stored events that a perspective lacks, so that drainers apply them like any other event.

A new perspective, for example, lacks all the events that were appended before it subscribed. When a perspective gains
subscriptions or is reset for a rebuild, it enters the stage PREPARING, in which none of its events are applied.
Drainers then call `advance` repeatedly. Each call is one short transaction, so the work can be interrupted anywhere.

`Step` lists the steps in their order. A step waits by checking again at the drainer's next poll, so it holds up neither
appends nor the drainer's other work.
"""

from enum import Enum, auto

from django.db import OperationalError, transaction
from django.db.models import F
from django.db.models.functions import Now
from psycopg import errors

from queues.conf import conf, dead_letter_store
from queues.db import fetch_value, set_lock_timeout
from queues.logs import get_logger
from queues.models import Perspective, RebuildReason, Stage, Stream
from queues.perspectives.missing import find_possible_former_names
from queues.store import events

log = get_logger(__name__)

BATCH_SIZE = 1_000
LOCK_TIMEOUT_SECONDS = 2
"""Short, because each step runs in the drainer's loop, which must also renew leases."""

# A catch-up continues in the stage RUNNING, while drainers apply its events. `catch_up_total` is set until it ends.
_IS_IN_PROGRESS_SQL = "SELECT stage <> 'running' OR catch_up_total IS NOT NULL FROM queues_perspectives WHERE key = %s"


class Step(Enum):
    """The next step of a catch-up. It is not stored: `_get_step` derives it from the perspective's row."""

    AWAIT_SNAPSHOTS = auto()
    """Wait for the open transactions that may not see the new subscriptions, and so would not queue their events."""
    SAVE_END = auto()
    """Save the end of the event store as `end_position`. A database trigger queues each later event on its append."""
    AWAIT_APPENDS = auto()
    """Wait for the open transactions that have appended events, so that every event up to `end_position` is visible."""
    QUEUE_EVENTS = auto()
    """Queue the missing events up to `end_position`, ahead of later ones. Then move the perspective's existing queued
    events and dead letters, so that all run in event order."""
    AWAIT_RENAME = auto()
    """Only if the perspective may be a renamed one: wait until that is ruled out. See `_start_running`."""
    FOLLOW_PROGRESS = auto()
    """The stage is RUNNING again. Wait until drainers have applied the queued events."""


def _get_step(perspective: Perspective) -> Step:
    if perspective.stage == Stage.RUNNING:
        return Step.FOLLOW_PROGRESS
    if perspective.stage != Stage.PREPARING:
        return Step.AWAIT_RENAME
    has_wait_ended = perspective.awaited_transactions == []  # None means that the wait has not begun.
    if perspective.end_position is None:
        return Step.SAVE_END if has_wait_ended else Step.AWAIT_SNAPSHOTS
    return Step.QUEUE_EVENTS if has_wait_ended else Step.AWAIT_APPENDS


def stop_running(perspective: Perspective, stage: Stage) -> None:
    """Save a perspective in a new `stage`, and revoke the drainers' leases on its streams.

    Events that are being applied at that moment roll back. The caller must have locked the perspective's row.
    """
    events.lock_claims(perspective.key)
    perspective.stage = stage
    perspective.end_position = perspective.awaited_transactions = None  # Any catch-up restarts at AWAIT_SNAPSHOTS.
    perspective.save()
    leased = Stream.objects.filter(queue=perspective.queue.name, lease_token__isnull=False)
    # Lock the rows in a fixed order before updating them.
    list(leased.order_by("stream_id").select_for_update().values_list("stream_id"))
    leased.update(lease_token=None, lease_expiry=None, instance_id=None)


def advance(key: str) -> bool:
    """Take the next step of the catch-up of the perspective `key`.

    Nothing happens if no catch-up is in progress, or if another process is taking a step.

    Returns:
        True if another step can follow at once.
    """
    if not fetch_value(_IS_IN_PROGRESS_SQL, [key]):
        return False
    try:
        with transaction.atomic():
            set_lock_timeout(LOCK_TIMEOUT_SECONDS)
            perspective = Perspective.objects.select_for_update(skip_locked=True).filter(key=key).first()
            if perspective is None or perspective.stage == Stage.RETIRED:
                return False
            has_more = _take_step(perspective)
            perspective.save()
            return has_more
    except OperationalError as error:
        if not isinstance(error.__cause__, errors.LockNotAvailable | errors.DeadlockDetected):
            raise
        log.warning("catch_up_postponed", perspective=key, error=str(error))
        return False


def _take_step(perspective: Perspective) -> bool:
    """Go through the steps until one must wait or has done a batch. Return True if more can be done at once."""
    if _get_step(perspective) is Step.AWAIT_SNAPSHOTS:
        _update_awaited_transactions(perspective, include_snapshots=True)
    if _get_step(perspective) is Step.SAVE_END:
        perspective.end_position = events.next_position()
        perspective.awaited_transactions = None  # AWAIT_APPENDS makes a list of its own.
        perspective.save()  # The SQL of the later steps reads the row.
    if _get_step(perspective) is Step.AWAIT_APPENDS:
        _update_awaited_transactions(perspective, include_snapshots=False)
    if _get_step(perspective) is Step.QUEUE_EVENTS:
        if _enqueue_batch(perspective) or _reorder_batch(perspective):
            return True
        _check_added_types(perspective)
        # The total for the progress display. If an unfinished catch-up has a higher total, keep that one.
        perspective.catch_up_total = max(perspective.catch_up_total or 0, perspective.catch_up_events.count())
        _start_running(perspective)
    elif _get_step(perspective) is Step.AWAIT_RENAME:  # Otherwise, `_start_running` has just checked that.
        _start_running(perspective)
    if _get_step(perspective) is Step.FOLLOW_PROGRESS:
        _follow_progress(perspective)
    return False


def _update_awaited_transactions(perspective: Perspective, *, include_snapshots: bool) -> None:
    """Check which of the database transactions that could add events to the catch-up are still open.

    The first call lists the open transactions that have appended events, and saves them in
    `perspective.awaited_transactions`. Later calls only remove transactions from that list, so new transactions cannot
    prolong the wait.

    With `include_snapshots`, the list also has transactions that have not appended yet, but hold a snapshot. Under
    REPEATABLE READ, they could append an event without seeing a new subscription.
    """
    transactions = events.get_appending_transactions(include_snapshots=include_snapshots)
    if perspective.awaited_transactions is not None:
        transactions &= set(perspective.awaited_transactions)
    perspective.awaited_transactions = sorted(transactions)


def _enqueue_batch(perspective: Perspective) -> bool:
    """Queue a batch of the stored events that the perspective lacks. Return True if more may remain."""
    # `catch_up_after` is the position up to which a type's events have been queued. It becomes None after the last one.
    for subscription in perspective.subscriptions.filter(catch_up_after__isnull=False).order_by("event_type"):
        params = [perspective.key, subscription.event_type, subscription.catch_up_after, BATCH_SIZE]
        subscription.catch_up_after = fetch_value("SELECT queues_enqueue_earlier_events(%s, %s, %s, %s)", params)
        subscription.save(update_fields=["catch_up_after"])
        if subscription.catch_up_after is not None:
            return True
    return False


def _reorder_batch(perspective: Perspective) -> bool:
    """Move a batch of dead letters or already queued events into event order. Return True if more may remain."""
    # Move the letters first. A recovery can turn a letter into a queued event at any time. In the opposite order, an
    # event that is recovered between the two moves would be missed by both.
    store = dead_letter_store()
    if store and store.reorder_events(perspective.key, BATCH_SIZE):
        return True
    return bool(fetch_value("SELECT queues_reorder_events(%s, %s)", [perspective.key, BATCH_SIZE]))


def _check_added_types(perspective: Perspective) -> None:
    """Flag the perspective for a rebuild if it has missed earlier events of a newly subscribed type.

    The perspective has already applied other events, so applying the missed events now would break their order.
    """
    assert perspective.end_position is not None
    # `check_after` is set for a type that was added after the perspective had applied events.
    added = perspective.subscriptions.filter(check_after__isnull=False)
    for event_type, after in added.values_list("event_type", "check_after"):
        if events.has_unqueued(perspective.key, event_type, after=after or 0, end=perspective.end_position):
            perspective.rebuild_reason = RebuildReason.TYPE_ADDED
            log.warning("perspective_needs_rebuild", perspective=perspective.name, added_type=event_type)
    added.update(check_after=None)


def _start_running(perspective: Perspective) -> None:
    """Set the perspective's stage to RUNNING, so that drainers can claim its events.

    There is one exception. If this perspective is new and another has disappeared from the code, a developer may have
    renamed it without `former_names`. It then waits in the stage POSSIBLE_RENAME.
    """
    if perspective.is_new:
        missing = find_possible_former_names()
        if missing:
            if perspective.stage != Stage.POSSIBLE_RENAME:
                log.warning("perspective_may_be_renamed", perspective=perspective.name, missing=missing)
            perspective.stage = Stage.POSSIBLE_RENAME
            return
    perspective.stage = Stage.RUNNING
    perspective.is_new = False
    # The catch-up may have queued events ahead of a dead letter that blocks its stream (`held_by`). Queueing an event
    # does not wake a blocked stream, so make those streams due.
    blocked = Stream.objects.filter(queue=perspective.queue.name, held_by__isnull=False)
    # A new `Stream.version` makes drainers look up the stream's first event again.
    blocked.update(due_at=Now(), version=F("version") + 1)


def _follow_progress(perspective: Perspective) -> None:
    """Record the end of a perspective's catch-up, or check that an unfinished rebuild is still valid.

    A rebuild becomes invalid if a different build is deployed before it finishes, because the read model would mix the
    results of two versions of the code. The perspective is then flagged for another rebuild.
    """
    if perspective.catch_up_events.exists():  # Some events of the catch-up are still queued.
        # `reset_build` is the build that started the rebuild, or "" if this catch-up is not a rebuild.
        if perspective.reset_build not in ("", conf().generation):
            perspective.rebuild_reason = RebuildReason.BUILD_CHANGED
    elif not perspective.catch_up_blocks.exists():
        # The catch-up has ended: none of its events is queued, and none is a dead letter that blocks a stream.
        perspective.catch_up_total = None
        perspective.reset_build = ""
