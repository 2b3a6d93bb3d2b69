"""Find stranded messages: inbox messages whose type has no handler, and outbox messages that have no route.

A *route* is the configuration that says how to publish to a destination.
"""

from queues.conf import conf
from queues.core.sources import INBOX, OUTBOX
from queues.db import fetch_all
from queues.models import Destination, ServiceInstance
from queues.perspectives.missing import KnownHandlers
from queues.store import renames
from queues.transports.routes import has_route

MAX_LANES = 1_000
SCAN_LIMIT = 5_000

# Lists the lanes of a table. For a stream, `queues_list_lanes_*` returns
# only the lane of the first message, and only once a drainer has seen the stream. So the second SELECT also reads up to
# SCAN_LIMIT messages of streams directly.
_LANES_SQL = """
SELECT lane FROM queues_list_lanes_{source}(%(source)s, '', %(max_lanes)s) AS lane
UNION
(SELECT {column} FROM {source} WHERE stream_id IS NOT NULL AND processed_at IS NULL
  ORDER BY stream_id, position LIMIT %(scan_limit)s)
ORDER BY lane LIMIT %(max_lanes)s
"""


def _list_lanes(source: str, column: str) -> list[str]:
    """Return up to MAX_LANES distinct values of `column` among the queued messages of the table `source`."""
    params: dict[str, str | int] = {"source": source, "max_lanes": MAX_LANES, "scan_limit": SCAN_LIMIT}
    return [lane for (lane,) in fetch_all(_LANES_SQL.format(source=source, column=column), params) if lane]


def find_missing_routes() -> list[str]:
    """Return the destinations that have queued messages, but no route in this build."""
    return [destination for destination in _list_lanes(OUTBOX, "destination") if not has_route(destination)]


def find_missing_handlers() -> list[str]:
    """Return the types of queued inbox messages that nothing handles.

    A type counts as handled if this process has a handler for it, or if a live worker of another service has one.
    """
    # A message may still have the former name of a type that has been renamed.
    renames.load()
    handlers = KnownHandlers(ServiceInstance.objects.live().exclude(service_name=conf().service), include_own=True)
    return [message_type for message_type in _list_lanes(INBOX, "message_type") if message_type not in handlers.types]


def delete_unused_circuits() -> None:
    """Delete the circuit breakers of outbox destinations that are no longer used.

    A destination is unused if it has no route (the configuration for publishing to it) and no queued messages. Only a
    successful publish closes a circuit, so the open circuit of an unused destination would stay open forever.
    """
    # Each `Destination` row is a circuit breaker. Keep the destinations that have no route but still have messages.
    names = Destination.objects.exclude(name__in=find_missing_routes()).values_list("name", flat=True)[:MAX_LANES]
    Destination.objects.filter(name__in=[name for name in names if not has_route(name)]).delete()
