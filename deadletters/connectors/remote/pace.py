"""Decide how often the workers of a remote source claim, and how long a silence can be. See `pollers.sql`.

A few workers poll. The others claim only when the response to a heartbeat tells them to.
"""

from datetime import timedelta
from uuid import UUID

from queues.conf import conf
from queues.db import fetch_all, fetch_value

HEARTBEAT_INTERVAL = timedelta(seconds=20)
WORKERS_PER_INTERVAL = 250
"""Heartbeats cannot be batched, so each multiple of this many workers adds `HEARTBEAT_INTERVAL` between them."""
MAX_HEARTBEAT_DELAY = timedelta(seconds=40)
"""A crash is found this much later."""
POLL_INTERVAL = timedelta(seconds=2)
OVERDUE = timedelta(seconds=1)
"""How long a recovery is left to the pollers. After that, they may be gone or too few, so heartbeats call for help."""
PATIENCE = timedelta(minutes=10)
"""How long a recovery is left to a live worker that does not acknowledge it, or to the silent workers of its broker."""


def get_max_gap() -> timedelta:
    """Return the longest time between a worker's recorded requests that counts as unbroken contact."""
    return max(HEARTBEAT_INTERVAL * 1.5, conf().lease / 2)


def get_max_silence() -> timedelta:
    """Return how long a holder can be silent. After an outage too short to break contact, half a lease remains."""
    return get_max_gap() + conf().lease / 2


def renew_poller(source: str, worker_id: UUID, *, has_broker: bool) -> bool:
    """Return True if a worker should keep polling. Call this in the transaction of its claim."""
    params = [source, worker_id, has_broker, HEARTBEAT_INTERVAL, 3 * POLL_INTERVAL]
    return bool(fetch_value("SELECT deadletters_renew_poller(%s, %s, %s, %s, %s)", params))


def choose_heartbeat_delay(live_workers: int) -> timedelta:
    """Return what to add to `HEARTBEAT_INTERVAL`, given the live workers of all remote sources."""
    return min(live_workers // WORKERS_PER_INTERVAL * HEARTBEAT_INTERVAL, MAX_HEARTBEAT_DELAY)


def set_pace(source: str, worker_id: UUID, *, has_broker: bool, follows_pace: bool) -> tuple[bool, timedelta]:
    """Return whether a worker should claim, and the interval of its heartbeats. Save its heartbeat first.

    It should claim if it is needed as a poller, or for an overdue recovery.
    """
    waits = [conf().lease, get_max_silence(), PATIENCE, OVERDUE]
    ((should_claim, delay),) = fetch_all(
        """
        WITH decision AS MATERIALIZED (SELECT %s AND deadletters_should_claim(%s, %s, %s, %s, %s, %s) AS should_claim)
        SELECT should_claim, deadletters_delay_heartbeat(%s, %s, %s AND NOT should_claim) FROM decision
        """,
        [has_broker, source, worker_id, *waits, source, worker_id, follows_pace],
    )
    return should_claim, HEARTBEAT_INTERVAL + delay
