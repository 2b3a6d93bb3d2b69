"""Helpers for tests that use the `project` fixture."""

import json

from queues import append_event
from queues.core.messages import stream_uuid
from queues.models import InboxMessage, PerspectiveCursor, ServiceInstance

PERSPECTIVES = "wh_perspective_events"
UNREPRESENTABLE = {"text": "\x00 \ud800", "number": 10**400}
"""Valid JSON that PostgreSQL's jsonb cannot store."""


def append_events(stream, count):
    """Append `test.Happened` events with the payloads 0, 1, 2 and so on."""
    for number in range(count):
        append_event(stream, "test.Happened", number)


def applied_versions(state):
    """Return the versions for which the projection returned normally, even if they were later rolled back."""
    return [message.meta.version for message in state["applied"]]


def committed_versions():
    """Return the versions whose database writes were kept. The projection sends one inbox message per event."""
    return [json.loads(message.event_data)["version"] for message in InboxMessage.objects.order_by("position")]


def get_cursor(stream, perspective="totals"):
    return PerspectiveCursor.objects.get(stream_id=stream_uuid(stream), perspective_name=perspective)


def remove_handlers(handlers):
    """Deploy a build without handlers, projections or hooks, and let the old build's workers stop."""
    handlers.__init__()
    ServiceInstance.objects.all().delete()
