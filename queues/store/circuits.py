"""Save the state of the outbox's circuit breakers, which suspend publishing to a destination that keeps failing.

The state transitions are defined in `sql/circuits.sql`.
"""

import json
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any

from queues.conf import conf
from queues.db import fetch_all


@dataclass(frozen=True, kw_only=True)
class DestinationStatus:
    """The recent results of publishing to a destination.

    Attributes:
        failures: The consecutive failures that have not been saved yet, or 0 if the last publish succeeded.
        wait: The delay that the destination requested, or zero.
        error: The last error message, masked.
    """

    destination: str
    failures: int = 0
    wait: timedelta = timedelta(0)
    error: str = ""


def update_circuits(statuses: Sequence[DestinationStatus]) -> list[tuple[str, str, datetime | None]]:
    """Update the circuit breakers from recent publishing results, given as one status per destination.

    Returns:
        A (destination, new state, retry time) tuple for each circuit that opened or closed.
    """
    rows = [
        {
            "name": status.destination,
            "failures": status.failures,
            "wait_ms": round(status.wait / timedelta(milliseconds=1)),
            "error": status.error,
        }
        for status in statuses
    ]
    params: list[Any] = [
        json.dumps(rows),
        conf().circuit_failures,
        timedelta(seconds=conf().backoff_base_seconds),
        conf().backoff_factor,
        timedelta(seconds=conf().backoff_max_seconds),
    ]
    return fetch_all("SELECT * FROM queues_update_circuits(%s, %s, %s, %s, %s)", params)
