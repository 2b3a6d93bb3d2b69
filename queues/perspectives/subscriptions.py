"""Keep the stored perspectives and their subscriptions in line with the `@projects` declarations in the code.

`subscribe` creates or updates a `Perspective` row for each declared projection, and one subscription for each of its
event types. It never removes a subscription, because old and new builds run side by side during a deploy. An operator
does that later, through `retire`.

A perspective can be renamed with `former_names`. Its row therefore has a fixed `key` and a list of all its `names`, and
a projection matches a row if they have any name in common.
"""

from collections.abc import Collection, Sequence
from uuid import UUID

from django.db import transaction
from django.db.models import Min, QuerySet

from queues.core.handlers import Projection
from queues.core.registry import registry
from queues.core.sources import PERSPECTIVES
from queues.db import execute, set_lock_timeout
from queues.logs import get_logger
from queues.models import (
    Arrival,
    DeadEvent,
    Perspective,
    PerspectiveEvent,
    PerspectiveSubscription,
    RebuildReason,
    Stage,
    StoredEvent,
    Stream,
)
from queues.perspectives import catch_up
from queues.perspectives.applying import get_start_position, is_overtaken
from queues.perspectives.missing import load_subscribed_types
from queues.store import events, renames
from queues.workers import wakeups

log = get_logger(__name__)

LOCK_TIMEOUT_SECONDS = 30
DELETE_BATCH_SIZE = 10_000


def subscribe() -> None:
    """Create or update the stored perspective of each registered projection.

    This also fills `registry.perspective_keys`, which maps each perspective's name to the primary key of its row.
    If the declarations have not changed, nothing is written to the database.

    Raises:
        OperationalError: A lock was not granted within `LOCK_TIMEOUT_SECONDS`.
    """
    renames.synchronize()
    if not registry.projections():
        registry.perspective_keys = {}
        return
    stored = list(Perspective.objects.all())
    subscribed = load_subscribed_types()
    reused = find_reused_names(stored)
    keys = {}
    for projection in registry.projections():
        name = projection.perspective
        if name in reused:
            log.error("perspective_name_reused", perspective=name, belongs_to=reused[name])
            continue
        matches = _find_matches(projection, stored)
        if len(matches) == 1 and _is_up_to_date(projection, matches[0], subscribed[matches[0].key]):
            keys[name] = matches[0].key
        else:
            keys[name] = _store(projection).key
            catch_up.advance(keys[name])
    registry.perspective_keys = keys


def find_perspective(name: str) -> Perspective | None:
    """Return the stored perspective whose current or former name is `name`, or None."""
    return Perspective.objects.filter(names__contains=[name]).first()


def find_reused_names(stored: Sequence[Perspective]) -> dict[str, str]:
    """Find the projections that cannot run because their name is a former name of another perspective.

    For example, "totals" was renamed to "sums", and the code now declares both. The stored row belongs to "sums".

    Returns:
        A mapping from each reused name to the name of the projection that owns the row, such as {"totals": "sums"}.
    """
    reused: dict[str, str] = {}
    for perspective in stored:
        claimants: list[str] = []  # The projections that use any of this perspective's names.
        for name in perspective.names:
            claimants += [projection.perspective for projection in registry.projections() if name in projection.names]
        if claimants:
            owner = claimants[0]  # `perspective.names` starts with the newest name.
            reused |= {name: owner for name in claimants if name != owner}
    return reused


def _find_matches(projection: Projection, stored: Sequence[Perspective]) -> list[Perspective]:
    """Return the stored perspectives that share a current or former name with the projection."""
    return [perspective for perspective in stored if set(projection.names).intersection(perspective.names)]


def _get_names(projection: Projection, stored_names: list[str]) -> list[str]:
    """Return the names to store for a perspective, newest first.

    If the projection has a new name, all its names go before `stored_names`. If it has no new name, the stored order is
    kept, so that an older build cannot undo a rename.
    """
    if set(projection.names) <= set(stored_names):
        return stored_names
    return list(dict.fromkeys([*projection.names, *stored_names]))


def _is_up_to_date(projection: Projection, perspective: Perspective, subscribed: set[str]) -> bool:
    has_all_names = perspective.names == _get_names(projection, perspective.names)
    return has_all_names and not _needs_preparing(projection, perspective, subscribed)


def _needs_preparing(projection: Projection, perspective: Perspective, subscribed: set[str]) -> bool:
    """Return True if the perspective needs a catch-up: it is retired, becomes sequential or gains an event type."""
    return (
        perspective.stage == Stage.RETIRED
        or (projection.is_sequential and not perspective.is_sequential)
        or not subscribed.issuperset(registry.with_other_names(projection.event_types))
    )


@transaction.atomic
def _store(projection: Projection) -> Perspective:
    """Create or update the `Perspective` row and the subscriptions of one projection, and return the row."""
    set_lock_timeout(LOCK_TIMEOUT_SECONDS)
    # Let only one process at a time store perspectives.
    execute("SELECT pg_advisory_xact_lock(hashtext('queues.subscribe'))")
    adopt_subscriptions()
    keys = [match.key for match in _find_matches(projection, list(Perspective.objects.all()))]
    matches = list(Perspective.objects.filter(key__in=keys).order_by("key").select_for_update())
    if matches:
        perspective = _merge(projection, matches)
    else:
        # With `@projects(start="now")`, the perspective ignores the events that already exist.
        start_position = events.next_position() if projection.start == "now" else 0
        perspective = Perspective(key=projection.perspective, names=[], is_new=True, start_position=start_position)
    perspective.names = _get_names(projection, perspective.names)
    perspective.save()
    subscribed = set(perspective.subscriptions.values_list("event_type", flat=True))
    if _needs_preparing(projection, perspective, subscribed):
        _prepare(projection, perspective, subscribed)
    return perspective


def _merge(projection: Projection, matches: list[Perspective]) -> Perspective:
    """Choose one of the `Perspective` rows that match a projection, and give it the names of all of them.

    Several rows match if a rename was first deployed without `former_names`, which created a second row.
    """
    if len(matches) == 1:
        return matches[0]
    started = [match for match in matches if match.cursors.exists()]
    # Prefer a row that has applied events, then one that is not retired, and then one that has run (is not `is_new`).
    chosen = min(matches, key=lambda match: (match not in started, match.stage == Stage.RETIRED, match.is_new))
    names = [*projection.names, *(name for match in matches for name in match.names)]
    for duplicate in matches:
        if duplicate is chosen:
            continue
        duplicate.names = []  # No projection will match this row again.
        # A duplicate that has run may have dead letters, so it keeps its stage until an operator retires it.
        stage = Stage.RETIRED if duplicate.is_new else Stage(duplicate.stage)
        catch_up.stop_running(duplicate, stage)
    chosen.names = list(dict.fromkeys(names))
    if len(started) > 1:  # Events were applied under both names, possibly twice.
        chosen.rebuild_reason = RebuildReason.TWO_NAMES
    return chosen


def _prepare(projection: Projection, perspective: Perspective, subscribed: set[str]) -> None:
    """Start a catch-up for a perspective that is new, has changed or returns from retirement.

    This stops the perspective, and subscribes it to the projection's new event types. `subscribed` is the set of types
    to which it already subscribes.
    """
    was_retired = perspective.stage == Stage.RETIRED
    # Stop the drainers first, so that none of them can apply an event after `has_started` has been read.
    catch_up.stop_running(perspective, Stage.PREPARING)
    has_started = perspective.cursors.exists()
    if was_retired:
        perspective.is_new = True
        # Catch up from the start, which queues the events of the retirement period and skips those already applied.
        # Leave out the types with `check_after`, whose stored events must not be queued (see the loop below).
        perspective.subscriptions.filter(check_after=None).update(catch_up_after=perspective.start_position)
    if projection.is_sequential and not perspective.is_sequential:
        perspective.is_sequential = True
        if has_started:  # Its streams have run in parallel so far, and may have overwritten each other's data.
            perspective.rebuild_reason = RebuildReason.RAN_IN_PARALLEL
    for event_type in sorted(registry.with_other_names(projection.event_types).keys() - subscribed):
        subscription = PerspectiveSubscription(perspective_name=perspective.key, event_type=event_type)
        if has_started:
            # The stored events of this type would now be applied out of order. So the catch-up does not queue them. It
            # only checks whether there are any, and if so flags the perspective for a rebuild.
            subscription.check_after = start = get_start_position(projection, perspective)
            # Open transactions can delay that check. Check the committed events now, so that `migrate` can report them.
            if events.has_unqueued(perspective.key, event_type, after=start, end=events.next_position()):
                perspective.rebuild_reason = RebuildReason.TYPE_ADDED
        else:
            subscription.catch_up_after = perspective.start_position
        subscription.save()
    perspective.save()


def adopt_subscriptions() -> None:
    """Create the missing `Perspective` rows for subscriptions that a SQL client has inserted directly.

    Each new perspective starts at the time of its first subscription. Earlier events are not applied.
    """
    orphaned = PerspectiveSubscription.objects.exclude(perspective_name__in=Perspective.objects.values("key"))
    for key, subscribed_at in orphaned.values_list("perspective_name").annotate(Min("created_at")):
        types = orphaned.filter(perspective_name=key).values("event_type")
        later_events = StoredEvent.objects.filter(event_type__in=types, created_at__gte=subscribed_at)
        first_position = later_events.aggregate(first=Min("position", default=events.next_position()))["first"]
        Perspective.objects.get_or_create(key=key, defaults={"names": [key], "start_position": first_position - 1})


def retire(perspective: Perspective, *, event_type: str = "", closed_event_ids: Collection[UUID] = ()) -> None:
    """Stop queueing events for a perspective, or for one of its event types. Its cursors and read model are kept.

    Args:
        perspective: The perspective, whose row the caller must have locked.
        event_type: The only type to retire, or "" to retire the whole perspective. Drainers discard the events of this
            type that are already queued.
        closed_event_ids: The IDs of the events whose dead letters the caller is giving up as part of this retirement.
            The perspective forgets that they failed, so it can apply them if the subscription is declared again.
    """
    if event_type:
        perspective.subscriptions.filter(event_type=event_type).delete()
        if events.has_applied(perspective.key, event_type, after=perspective.start_position):
            perspective.rebuild_reason = RebuildReason.TYPE_RETIRED
    else:
        catch_up.stop_running(perspective, Stage.RETIRED)
        perspective.catch_up_total = None
        # An event is overtaken if later events have already been applied. If the perspective returns from retirement,
        # it can no longer apply that event in order, so it will need a rebuild.
        if any(is_overtaken(perspective, event_id) for event_id in closed_event_ids):
            perspective.rebuild_reason = RebuildReason.OVERTAKEN
    perspective.save()
    DeadEvent.objects.filter(perspective_name=perspective.key, event_id__in=closed_event_ids).delete()
    delete_retired_events()
    wakeups.wake(PERSPECTIVES)


def get_retired_events() -> QuerySet[PerspectiveEvent]:
    """Return the events that are still queued for retired perspectives.

    Events that were queued by the recovery of a dead letter are left out.
    """
    retired = Perspective.objects.filter(stage=Stage.RETIRED)
    return PerspectiveEvent.objects.filter(
        perspective_name__in=retired.values("key"), processed_at=None, dead_letter_id=None
    )


@transaction.atomic
def delete_retired_events() -> None:
    """Delete a batch of the queue entries of each retired perspective. The events stay in the event store."""
    for perspective in Perspective.objects.filter(stage=Stage.RETIRED).select_for_update(skip_locked=True):
        batch = get_retired_events().filter(perspective_name=perspective.key).values("pk")[:DELETE_BATCH_SIZE]
        PerspectiveEvent.objects.filter(pk__in=batch).delete()
        if not perspective.queued_events.exists():
            # The queue is empty, so also delete the rows that schedule its streams, except those for dead letters.
            Arrival.objects.filter(queue=perspective.queue.name, dead_letter_id=None).delete()
            Stream.objects.filter(queue=perspective.queue.name, held_by=None).delete()
