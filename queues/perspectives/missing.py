"""Find the subscriptions that are stored in the database but that the running code no longer declares.

A deploy that removes a perspective, one of its event types or an `on_dead_letter` hook leaves its subscription behind.
Work is then still queued for it, until an operator retires the subscription. Workers report their handlers in
`ServiceInstance` rows, and this module compares those reports with the stored subscriptions.
"""

from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass
from enum import StrEnum

from django.db.models import QuerySet

from queues.conf import conf
from queues.core.hooks import get_hook_type
from queues.core.registry import registry
from queues.models import DeadLetterSubscription, Perspective, PerspectiveSubscription, ServiceInstance, Stage
from queues.store import renames
from queues.workers import heartbeat


class SubscriptionKind(StrEnum):
    PERSPECTIVE = "perspective"
    EVENT_TYPE = "event_type"
    HOOK = "hook"


@dataclass(frozen=True, kw_only=True)
class MissingSubscription:
    """A stored subscription for which the running code has no handler.

    Attributes:
        kind: Whether a whole perspective, one of its event types, or an `on_dead_letter` hook is missing.
        key: The perspective's key. Empty for a hook.
        name: The perspective's newest name. Empty for a hook.
        type: The event type, or the message type that the hook watches. Empty for a whole perspective.
    """

    kind: SubscriptionKind
    key: str = ""
    name: str = ""
    type: str = ""


class KnownHandlers:
    """The message types and perspectives that a set of workers can handle, according to their heartbeats.

    Args:
        instances: The workers whose reports are read.
        include_own: Also include the handlers and projections that are registered in this process.

    Attributes:
        types: The message types that have a handler, including their former and later names.
    """

    def __init__(self, instances: QuerySet[ServiceInstance], *, include_own: bool) -> None:
        reports = list(instances.values_list("metadata__types", "metadata__perspectives").distinct())
        if include_own:
            reports.append((registry.types(), registry.describe_projections()))
        self.types: set[str] = set()
        self._event_types: dict[str, set[str]] = defaultdict(set)  # By the name of the perspective.
        for types, perspectives in reports:
            self.types.update(registry.with_other_names(types or ()))
            for name, event_types in (perspectives or {}).items():
                self._event_types[name].update(registry.with_other_names(event_types))

    def get_event_types(self, names: Iterable[str]) -> set[str]:
        """Return the event types that the workers apply to a perspective, given its current and former `names`.

        The result is empty if no worker has the perspective.
        """
        return {event_type for name in names for event_type in self._event_types[name]}


def find_missing_in_build() -> list[MissingSubscription]:
    """Return the stored subscriptions that the code of this process no longer declares.

    Several services can share the database. A subscription that a live worker of another service declares does not
    count as missing.
    """
    return _find_missing(ServiceInstance.objects.live().exclude(service_name=conf().service))


def find_possible_former_names() -> list[str]:
    """Return the names of the stored perspectives that this build no longer declares.

    A new perspective might be one of them, renamed by a developer who forgot to pass `former_names`.
    """
    names = {missing.name for missing in find_missing_in_build() if missing.kind is SubscriptionKind.PERSPECTIVE}
    # `names` leaves out a perspective that another service still declares. But that service may just be running the
    # code from before the rename. So add the perspectives that this service's workers reported recently, and that this
    # process does not declare.
    previous = KnownHandlers(heartbeat.get_recent_instances().filter(service_name=conf().service), include_own=False)
    for perspective in Perspective.objects.exclude(stage=Stage.RETIRED):
        was_declared = bool(previous.get_event_types(perspective.names))
        if was_declared and not any(registry.projection(name) for name in perspective.names):
            names.add(perspective.name)
    return sorted(names)


def find_missing_everywhere() -> list[MissingSubscription]:
    """Return the stored subscriptions that neither this process nor any live worker declares.

    These are the subscriptions that an operator may retire.
    """
    return _find_missing(ServiceInstance.objects.live())


def _find_missing(instances: QuerySet[ServiceInstance]) -> list[MissingSubscription]:
    """Return the stored subscriptions that neither this process nor the workers in `instances` declare."""
    renames.load()
    handlers = KnownHandlers(instances, include_own=True)
    subscribed = load_subscribed_types()
    missing = []
    for perspective in Perspective.objects.exclude(stage=Stage.RETIRED).order_by("key"):
        key, name = perspective.key, perspective.name
        applied = handlers.get_event_types(perspective.names)
        if not applied:
            missing.append(MissingSubscription(kind=SubscriptionKind.PERSPECTIVE, key=key, name=name))
            continue
        for event_type in sorted(subscribed[key] - applied):
            missing.append(MissingSubscription(kind=SubscriptionKind.EVENT_TYPE, key=key, name=name, type=event_type))
    for hook in DeadLetterSubscription.objects.order_by("message_type"):
        # A hook runs as the handler of a special message type, which `get_hook_type` names.
        if get_hook_type(hook.message_type) not in handlers.types:
            missing.append(MissingSubscription(kind=SubscriptionKind.HOOK, type=hook.message_type))
    return missing


def load_subscribed_types() -> defaultdict[str, set[str]]:
    """Return a mapping from each perspective's key to the event types that it subscribes to."""
    subscribed = defaultdict(set)
    for key, event_type in PerspectiveSubscription.objects.values_list("perspective_name", "event_type"):
        subscribed[key].add(event_type)
    return subscribed
