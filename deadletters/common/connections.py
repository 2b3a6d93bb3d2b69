"""Default timeouts for database and broker connections, so that a peer that vanishes is noticed within a minute.

None of the timeouts limits a query or a transaction, because the peer's kernel answers TCP keepalives even while its
process is busy.
"""

import socket
from typing import Any

KEEPALIVES = {"keepalives_idle": 5, "keepalives_interval": 2, "keepalives_count": 5, "tcp_user_timeout": 15_000}
"""libpq's options to drop a connection after 15 seconds of silence. A query sent meanwhile can double that time."""
BROKER_TIMEOUT_SECONDS = 10
HEARTBEAT_SECONDS = 20
"""The heartbeat interval of AMQP consumers. Each side disconnects after two intervals of silence."""


def get_database_options(host: str) -> dict[str, Any]:
    """Return libpq's options for a host, or for a comma-separated list of hosts."""
    # With several hosts, libpq tries each in turn until one accepts writes. Use a short timeout, because every new
    # connection has to wait for it while the first host is down.
    if "," in host:
        return {"connect_timeout": 2, **KEEPALIVES, "target_session_attrs": "read-write"}
    return {"connect_timeout": 10, **KEEPALIVES}


def get_broker_timeouts(seconds: float = BROKER_TIMEOUT_SECONDS) -> dict[str, dict[str, Any]]:
    """Return kombu's transport options that limit each broker operation to `seconds`, keyed by "amqp" and "redis".

    The two sets can be merged, because each driver ignores the options of the other.
    """
    return {
        # Without confirmations, a publisher such as Celery beat never reads, and would not notice a silent proxy.
        "amqp": {"confirm_publish": True, "read_timeout": seconds, "write_timeout": seconds},
        "redis": {"socket_timeout": seconds, "socket_connect_timeout": seconds},
    }


def get_socket_keepalives() -> dict[int, int]:
    """Return KEEPALIVES as TCP socket options, without those that this system lacks."""
    idle_name = "TCP_KEEPALIVE" if hasattr(socket, "TCP_KEEPALIVE") else "TCP_KEEPIDLE"  # The first is macOS's name.
    names = (idle_name, "TCP_KEEPINTVL", "TCP_KEEPCNT", "TCP_USER_TIMEOUT")
    options = zip(names, KEEPALIVES.values(), strict=True)
    return {getattr(socket, name): value for name, value in options if hasattr(socket, name)}
