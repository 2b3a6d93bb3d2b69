"""Find the stored subscriptions that the running code lacks."""

from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass
from enum import StrEnum

from django.db.models import QuerySet

from queues.conf import conf
from queues.core.hooks import get_hook_type
from queues.core.registry import registry
from queues.models import DeadLetterSubscription, Perspective, PerspectiveSubscription, ServiceInstance, Stage
from queues.workers import heartbeat, renames


class SubscriptionKind(StrEnum):
    PERSPECTIVE = "perspective"
    EVENT_TYPE = "event_type"
    HOOK = "hook"


@dataclass(frozen=True, kw_only=True)
class MissingSubscription:
    """A whole perspective, one event type of a perspective, or the dead-letter hook of a type.

    Attributes:
        key, name: The perspective's key and newest name. Empty for a hook.
        type: The event type, or the type that the hook watches. Empty for a whole perspective.
    """

    kind: SubscriptionKind
    key: str = ""
    name: str = ""
    type: str = ""


class KnownHandlers:
    """The handlers and projections that some workers have reported, and optionally those of this process."""

    def __init__(self, instances: QuerySet[ServiceInstance], *, include_own: bool) -> None:
        reports = list(instances.values_list("metadata__types", "metadata__perspectives").distinct())
        if include_own:
            reports.append((registry.types(), registry.describe_projections()))
        self.types: set[str] = set()
        self._event_types: dict[str, set[str]] = defaultdict(set)
        for types, perspectives in reports:
            self.types.update(registry.with_other_names(types or ()))
            for name, event_types in (perspectives or {}).items():
                self._event_types[name].update(registry.with_other_names(event_types))

    def get_event_types(self, names: Iterable[str]) -> set[str]:
        """Return the types that are applied to a perspective with any of these names."""
        return {event_type for name in names for event_type in self._event_types[name]}


def find_missing_in_build() -> list[MissingSubscription]:
    """Return the subscriptions that this build lacks, except those of other services that share the database."""
    return _find_missing(ServiceInstance.objects.live().exclude(service_name=conf().service))


def find_possible_former_names() -> list[str]:
    """Return the perspectives that this build lacks, and so may have renamed without saying so."""
    names = {missing.name for missing in find_missing_in_build() if missing.kind is SubscriptionKind.PERSPECTIVE}
    # If this service has just dropped a perspective, another service may have it only because it runs the old code.
    previous = KnownHandlers(heartbeat.get_recent_instances().filter(service_name=conf().service), include_own=False)
    for perspective in Perspective.objects.exclude(stage=Stage.RETIRED):
        if previous.get_event_types(perspective.names) and not any(map(registry.projection, perspective.names)):
            names.add(perspective.name)
    return sorted(names)


def find_missing_everywhere() -> list[MissingSubscription]:
    """Return the subscriptions that neither this process nor a live worker has. Only these can be retired."""
    return _find_missing(ServiceInstance.objects.live())


def _find_missing(instances: QuerySet[ServiceInstance]) -> list[MissingSubscription]:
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
        if get_hook_type(hook.message_type) not in handlers.types:
            missing.append(MissingSubscription(kind=SubscriptionKind.HOOK, type=hook.message_type))
    return missing


def load_subscribed_types() -> defaultdict[str, set[str]]:
    """Return the subscribed event types by the key of their perspective."""
    subscribed = defaultdict(set)
    for key, event_type in PerspectiveSubscription.objects.values_list("perspective_name", "event_type"):
        subscribed[key].add(event_type)
    return subscribed
