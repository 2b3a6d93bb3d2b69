"""Helpers for tests of perspectives, the read models that are built from events.

A *projection* is the function that applies events to a perspective. The `project` fixture in `tests/db/conftest.py`
registers a test projection, and returns a `state` dict that records its calls. For each event, that projection also
sends an inbox message, which shows whether its transaction has committed.
"""

import json

from django.db.models import F

from queues import Terminal, append_event, projects
from queues.conf import conf
from queues.core.messages import stream_uuid
from queues.core.registry import registry
from queues.models import (
    DeadLetterSubscription,
    InboxMessage,
    Perspective,
    PerspectiveCursor,
    PerspectiveEvent,
    PerspectiveSubscription,
    RebuildReason,
    ServiceInstance,
    Stage,
)
from queues.perspectives import subscribe
from tests.support.draining import drain
from tests.support.queued import create_worker
from tests.support.unrelated import own

PERSPECTIVES = "wh_perspective_events"
UNREPRESENTABLE = {"text": "\x00 \ud800", "number": 10**400}
"""Valid JSON that PostgreSQL's jsonb cannot store."""


def append_events(stream, count):
    """Append `test.Happened` events with the payloads 0, 1, 2 and so on."""
    for number in range(count):
        append_event(stream, "test.Happened", number)


def applied_versions(state):
    """Return the versions of the events that the test projection has applied without raising an exception.

    This includes events whose transaction was later rolled back. `state` is the dict from the `project` fixture.
    """
    return [message.meta.version for message in state["applied"]]


def committed_versions():
    """Return the versions of the events for which the test projection's transaction has committed.

    The versions are read from the inbox, because the `project` fixture's projection sends one message per event.
    """
    return [json.loads(message.event_data)["version"] for message in own(InboxMessage).order_by("position")]


def get_cursor(stream, perspective="totals"):
    return PerspectiveCursor.objects.get(stream_id=stream_uuid(stream), perspective_name=perspective)


def remove_handlers(handlers):
    """Simulate the deploy of a build that has no handlers, projections or hooks.

    This empties the registry `handlers`, and deletes the records of the old build's workers.
    """
    handlers.__init__()
    ServiceInstance.objects.all().delete()


def delete_subscriptions():
    """Remove the demo shop's handlers, and the perspectives and subscriptions that `migrate` has stored for them.

    The test must use the `handlers` fixture, which restores the registry afterwards.
    """
    remove_handlers(registry)
    for model in (Perspective, PerspectiveSubscription, DeadLetterSubscription):
        model.objects.all().delete()


def create_perspectives_in_many_states():
    """Create nine perspectives, each in a different state.

    - `totals` is up to date.
    - `revenue` is blocked by a failed event of the stream `order-1`. It applies all streams in one sequence, and is
      stored under its former name, `sales`.
    - `visits` is catching up on old events, and `search_index` is being rebuilt.
    - `stock` needs a rebuild.
    - `customers` may be a renamed perspective.
    - `invoices` subscribes to an event type that its code does not handle.
    - `clients` has no code, and `coupons` is retired.
    """

    def apply(message):
        if message.payload == "broken":
            raise Terminal("Broken")

    delete_subscriptions()
    Perspective.objects.create(key="sales", names=["sales"])
    DeadLetterSubscription.objects.create(message_type="test.Sold")
    projects("revenue", "test.Sold", independent_streams=False, former_names=["sales"])(apply)
    for name in ("totals", "search_index", "stock", "customers", "invoices", "visits"):
        projects(name, f"test.{name}", independent_streams=True)(apply)
    subscribe()
    PerspectiveSubscription.objects.create(perspective_name="invoices", event_type="test.Refund")
    append_event("order-3", "test.Refund", 1)
    for stream, payload in [("order-1", 1), ("order-1", "broken"), ("order-2", 1), ("order-1", 1)]:
        append_event(stream, "test.Sold", payload)
    drain(PERSPECTIVES)

    create_worker(metadata={"types": [], "perspectives": registry.describe_projections()})
    Perspective.objects.create(key="clients", names=["clients"])
    Perspective.objects.create(key="coupons", names=["coupons"], stage=Stage.RETIRED)
    for key, values in {
        "search_index": {"catch_up_total": 4, "reset_build": conf().generation},
        "stock": {"rebuild_reason": RebuildReason.TYPE_ADDED},
        "customers": {"stage": Stage.POSSIBLE_RENAME},
        "visits": {"catch_up_total": 5},
    }.items():
        Perspective.objects.filter(key=key).update(**values)
    for name in ("customers", "visits", "visits"):
        append_event("customer-1", f"test.{name}", 1)
    append_event("product-1", "test.search_index", 1)
    # A negative position marks an event as part of a catch-up or rebuild.
    own(PerspectiveEvent).filter(perspective_name__in=("search_index", "visits")).update(
        position=F("position") - 10**15
    )
