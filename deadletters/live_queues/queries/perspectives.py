"""Describe the perspectives and their queued events, for pages and metrics."""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any
from uuid import UUID

from queues.models import Perspective, ServiceInstance, Stage, StoredEvent
from queues.perspectives.missing import KnownHandlers, MissingSubscription, SubscriptionKind, find_missing_everywhere
from queues.perspectives.status import State, Status, get_statuses
from queues.store import renames

ATTENTION_STATES = (
    State.MISSING,
    State.POSSIBLE_RENAME,
    State.MISSING_TYPE,
    State.NEEDS_REBUILD,
    State.EVENT_STOPPED,
)
"""The states that need an operator's attention: they do not end by themselves, and no dead letter reports them."""


@dataclass(frozen=True, kw_only=True)
class PerspectiveSummary:
    """The status of every perspective, and the subscriptions (of perspectives or hooks) whose code is `missing`."""

    statuses: Sequence[Status]
    missing: Sequence[MissingSubscription]

    @property
    def behind(self) -> list[Status]:
        """The perspectives that are held up, for example by a pause or a blocked stream.

        A perspective does not count if it is retired, or is simply busy applying new events. It also does not count if
        the only events that it lacks are those that an operator has given up.
        """
        settled = (State.RETIRED, State.APPLYING, State.INCOMPLETE, State.UP_TO_DATE)
        return [status for status in self.statuses if status.state not in settled]

    @property
    def needing_attention(self) -> list[str]:
        return [status.perspective.name for status in self.statuses if status.state in ATTENTION_STATES]

    @property
    def temporarily_behind(self) -> list[Status]:
        """The perspectives that are `behind`, apart from those that are `needing_attention`."""
        return [status for status in self.behind if status.state not in ATTENTION_STATES]

    @property
    def missing_hooks(self) -> list[str]:
        """The message types whose dead-letter hook is `missing`."""
        return [subscription.type for subscription in self.missing if subscription.kind is SubscriptionKind.HOOK]


def summarize(now: datetime) -> PerspectiveSummary:
    """Return the status of every perspective, retired ones last, and the subscriptions whose code has been removed."""
    missing = find_missing_everywhere()
    statuses = sorted(get_statuses(now=now, missing=missing), key=lambda status: status.state is State.RETIRED)
    return PerspectiveSummary(statuses=statuses, missing=missing)


@dataclass(frozen=True, kw_only=True)
class QueuedEvent:
    """Details of an event that is queued for a perspective, which the row in the queue table does not have.

    Attributes:
        name: The newest name of the perspective.
        stage: The `Stage` of the perspective. Workers claim its events only while it is RUNNING.
        unapplied_type: Normally "". If no live worker can apply the event to the perspective, this is the event's type.
    """

    name: str
    stage: str
    unapplied_type: str


def describe_events(rows: Sequence[Any]) -> dict[UUID, QueuedEvent]:
    """Return a `QueuedEvent` for each `PerspectiveEvent` in `rows`, by primary key, in a fixed number of queries."""
    if not rows:
        return {}
    renames.load()
    workers = KnownHandlers(ServiceInstance.objects.working(), include_own=False)
    stored = Perspective.objects.in_bulk({row.perspective_name for row in rows})
    types = dict(StoredEvent.objects.filter(pk__in=[row.event_id for row in rows]).values_list("pk", "event_type"))
    events = {}
    for row in rows:
        key = row.perspective_name
        event_type = types.get(row.event_id, "")
        perspective = stored.get(key) or Perspective(key=key, names=[key], stage=Stage.RUNNING)
        # True if a live worker's code for this perspective handles the event's type.
        is_applied = event_type in workers.get_event_types(perspective.names)
        events[row.pk] = QueuedEvent(
            name=perspective.name, stage=perspective.stage, unapplied_type="" if is_applied else event_type
        )
    return events
