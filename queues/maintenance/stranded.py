"""Find the queued messages whose route or handler is gone."""

from queues.conf import conf
from queues.core.sources import INBOX, OUTBOX
from queues.db import fetch_all
from queues.models import Destination, ServiceInstance
from queues.perspectives.missing import KnownHandlers
from queues.transports.routes import has_route
from queues.workers import renames

MAX_LANES = 1_000
SCAN_LIMIT = 5_000

# The function knows a stream's lane only once a drainer has seen the stream, and only that of its first message.
_LANES_SQL = """
SELECT lane FROM queues_list_lanes_{source}(%(source)s, '', %(max_lanes)s) AS lane
UNION
(SELECT {column} FROM {source} WHERE stream_id IS NOT NULL AND processed_at IS NULL
  ORDER BY stream_id, position LIMIT %(scan_limit)s)
ORDER BY lane LIMIT %(max_lanes)s
"""


def _list_lanes(source: str, column: str) -> list[str]:
    params: dict[str, str | int] = {"source": source, "max_lanes": MAX_LANES, "scan_limit": SCAN_LIMIT}
    return [lane for (lane,) in fetch_all(_LANES_SQL.format(source=source, column=column), params) if lane]


def find_missing_routes() -> list[str]:
    """Return the destinations that have queued messages, but no route in this build."""
    return [destination for destination in _list_lanes(OUTBOX, "destination") if not has_route(destination)]


def find_missing_handlers() -> list[str]:
    """Return the types of queued inbox messages that neither this build nor a worker of another service handles."""
    renames.load()
    handlers = KnownHandlers(ServiceInstance.objects.live().exclude(service_name=conf().service), include_own=True)
    return [message_type for message_type in _list_lanes(INBOX, "message_type") if message_type not in handlers.types]


def delete_unused_circuits() -> None:
    """Forget the destinations that have neither a route nor messages. No publish would ever close their circuits."""
    names = Destination.objects.exclude(name__in=find_missing_routes()).values_list("name", flat=True)[:MAX_LANES]
    Destination.objects.filter(name__in=[name for name in names if not has_route(name)]).delete()
