"""Find the sources (inbox, outbox, perspectives) that have due messages, and send wake-ups for them.

Sending a message normally sends a wake-up too. Polling covers the other cases: a delay has passed, a lease has expired,
or the broker has lost the wake-up.

A `PendingWakeup` row remembers each wake-up that no worker has received yet, so that polls do not fill the broker with
copies while the workers are busy.
"""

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

# Returns (queue name, lane, is_overdue) for each lane that has due messages.
# - The lane is NULL for a stream that no drainer has seen yet.
# - `is_overdue` means that a message has been due for longer than `grace`.
# The four parts of the UNION ALL cover:
# - The inbox.
# - The outbox.
# - Each perspective that has subscriptions in the database, or is declared by this process (`perspectives`).
# - The perspectives that need a drain even without due events, which are in one of two stages:
#   - "preparing": Older events still have to be queued for the perspective.
#   - "retired": The perspective was taken out of use, but this process declares one of its `names` again.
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

# Writes a row if a wake-up should be sent now: none is pending, or the pending one has reached its `resend_at`.
# `excluded.resend_at` is the current time, which is the column's default. So the new `resend_at` is now + min(half the
# time since the first wake-up, MAX_RESEND_DELAY).
_RECORD_WAKEUP = """
INSERT INTO queues_pending_wakeups AS w (name) VALUES (%s)
ON CONFLICT (name) DO UPDATE SET resend_at = excluded.resend_at + least((excluded.resend_at - w.first_sent_at) / 2, %s)
 WHERE w.resend_at <= excluded.resend_at
"""


def find_due_sources() -> set[str]:
    """Return the sources that have due messages which some worker can process. Usually makes one query."""
    perspectives = list(registry.describe_projections())
    grace = timedelta(seconds=conf().unhandled_grace_seconds)
    rows = fetch_all(_WAITING_LANES, {"grace": grace, "perspectives": perspectives})
    # `registry` has only this process's handlers. The heartbeats list the types that any recent worker can handle.
    get_handled_types = cache(heartbeat.get_handled_types)
    sources = set()
    for name, lane, is_overdue in rows:
        queue = Queue.named(name)
        # In the inbox and the outbox, a `lane` of None counts as due: only a drain can find its type or destination.
        if queue.perspective:
            # This process or another worker must have the perspective's projection.
            is_due = queue.perspective in perspectives or bool(get_handled_types(queue.perspective))
        elif queue.source == OUTBOX:
            # Leave out remote destinations. No worker publishes their messages: other services claim them over HTTP.
            is_due = lane is None or not lane.startswith(REMOTE_PREFIX)
        else:
            # The inbox needs a drain if this process or another worker has a handler for the message type. An overdue
            # type needs a drain even without a handler, to dead-letter its messages.
            is_due = lane is None or is_overdue or registry.get(lane) is not None or lane in get_handled_types()
        if is_due:
            sources.add(queue.source)
    return sources


def wake_due_sources(sources: Collection[str]) -> None:
    """Request a drain for each of `sources` that has due messages."""
    if sources:
        for source in sorted(find_due_sources().intersection(sources)):
            if _has_free_worker(source):  # A free worker would have received a pending wake-up, so assume it was lost.
                acknowledge(source)
            wake(source)


def wake(source: str) -> None:
    """Send a wake-up that requests a drain of `source`.

    While an earlier wake-up is still waiting for a worker, most calls send nothing. But that wake-up may have been
    lost, so it is repeated at growing intervals. Each interval is half of the total wait so far, up to
    MAX_RESEND_DELAY.
    """
    if execute(_RECORD_WAKEUP, [_get_wakeup_name(source), MAX_RESEND_DELAY]):
        # The second argument is the drain task's `is_from_poll`, which makes the task call `acknowledge`.
        wakeups.send(replace(wakeups.DRAIN_WAKEUPS[source], args=(source, True)))


def acknowledge(source: str) -> None:
    """Forget the pending wake-up of `source`, so that the next call of `wake` sends a new one at once."""
    PendingWakeup.objects.filter(name=_get_wakeup_name(source)).delete()


def _has_free_worker(source: str) -> bool:
    """Return True if a worker's heartbeat shows that it could receive a wake-up for `source` now."""
    metadata = {"celery_queues": [wakeups.DRAIN_WAKEUPS[source].queue], "is_busy": False, "has_broker": True}
    return ServiceInstance.objects.live().filter(service_name=conf().service, metadata__contains=metadata).exists()


def _get_wakeup_name(source: str) -> str:
    """Return the primary key of the source's `PendingWakeup` row."""
    # Services that share the database can have their own brokers and queues.
    return f"{conf().service} {wakeups.DRAIN_WAKEUPS[source].queue} {source}"
