"""Wake the sources that have due messages: delayed ones, expired leases, and those whose wake-up was lost."""

from collections.abc import Collection
from dataclasses import replace
from datetime import timedelta
from functools import cache

from queues.conf import conf
from queues.core.dead_letters import REMOTE_PREFIX
from queues.core.registry import registry
from queues.core.sources import OUTBOX, Queue
from queues.db import execute, fetch_all
from queues.models import PendingWakeup, ServiceInstance
from queues.workers import heartbeat, wakeups

MAX_RESEND_DELAY = timedelta(minutes=5)

_WAITING_LANES = """
SELECT 'wh_inbox', * FROM queues_waiting_lanes_wh_inbox('wh_inbox', %(grace)s)
UNION ALL
SELECT 'wh_outbox', * FROM queues_waiting_lanes_wh_outbox('wh_outbox', %(grace)s)
UNION ALL
SELECT q.name, l.*
  FROM (SELECT 'wh_perspective_events:' || perspective_name FROM queues_perspective_subscriptions
        UNION
        SELECT 'wh_perspective_events:' || unnest(%(perspectives)s::text[])) AS q(name)
 CROSS JOIN LATERAL queues_waiting_lanes_wh_perspective_events(q.name, %(grace)s) l
UNION ALL
SELECT 'wh_perspective_events:' || key, NULL, false FROM queues_perspectives
 WHERE stage = 'preparing' OR stage = 'retired' AND names ?| %(perspectives)s::text[]
"""

_RECORD_WAKEUP = """
INSERT INTO queues_pending_wakeups AS w (name) VALUES (%s)
ON CONFLICT (name) DO UPDATE SET resend_at = excluded.resend_at + least((excluded.resend_at - w.first_sent_at) / 2, %s)
 WHERE w.resend_at <= excluded.resend_at
"""


def find_due_sources() -> set[str]:
    """Return the sources in which some worker could make progress now. Usually makes one query."""
    perspectives = list(registry.describe_projections())
    grace = timedelta(seconds=conf().unhandled_grace_seconds)
    rows = fetch_all(_WAITING_LANES, {"grace": grace, "perspectives": perspectives})
    get_handled_types = cache(heartbeat.get_handled_types)  # Other workers may have other handlers.
    sources = set()
    for name, lane, is_overdue in rows:
        queue = Queue.named(name)
        if queue.perspective:
            is_due = queue.perspective in perspectives or bool(get_handled_types(queue.perspective))
        elif queue.source == OUTBOX:
            is_due = lane is None or not lane.startswith(REMOTE_PREFIX)
        else:  # An overdue type without a handler is dead-lettered.
            is_due = lane is None or is_overdue or registry.get(lane) is not None or lane in get_handled_types()
        if is_due:
            sources.add(queue.source)
    return sources


def wake_due_sources(sources: Collection[str]) -> None:
    """Wake those of the sources that have due messages."""
    if sources:
        for source in sorted(find_due_sources().intersection(sources)):
            if _has_free_worker(source):  # It would have received the previous request, so that one was lost.
                acknowledge(source)
            wake(source)


def wake(source: str) -> None:
    """Request a drain, unless the previous request is still waiting for a worker.

    That request may have been lost, so it is repeated at growing intervals: half of the wait so far.
    """
    if execute(_RECORD_WAKEUP, [_get_wakeup_name(source), MAX_RESEND_DELAY]):
        wakeups.send(replace(wakeups.DRAIN_WAKEUPS[source], args=(source, True)))


def acknowledge(source: str) -> None:
    """Let `wake` send its next request at once."""
    PendingWakeup.objects.filter(name=_get_wakeup_name(source)).delete()


def _has_free_worker(source: str) -> bool:
    metadata = {"celery_queues": [wakeups.DRAIN_WAKEUPS[source].queue], "is_busy": False, "has_broker": True}
    return ServiceInstance.objects.live().filter(service_name=conf().service, metadata__contains=metadata).exists()


def _get_wakeup_name(source: str) -> str:
    # Services that share the database can have their own brokers and queues.
    return f"{conf().service} {wakeups.DRAIN_WAKEUPS[source].queue} {source}"
