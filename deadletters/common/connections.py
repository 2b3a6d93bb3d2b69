"""Default limits for connections, so that a peer that vanishes without closing them is noticed within a minute.

None of them limits a query or a transaction. The peer's kernel answers TCP keepalives however long its process is busy.
"""

import socket
from typing import Any

KEEPALIVES = {"keepalives_idle": 5, "keepalives_interval": 2, "keepalives_count": 5, "tcp_user_timeout": 15_000}
"""libpq's options for 15 seconds of silence. A query sent during the silence can double that time."""
BROKER_TIMEOUT_SECONDS = 10
HEARTBEAT_SECONDS = 20
"""For AMQP consumers. Each side disconnects after two intervals of silence."""


def get_database_options(host: str) -> dict[str, Any]:
    """Return libpq's options for a host, or for a comma-separated list of hosts."""
    if "," in host:  # While the first host is silent, every new connection waits for its timeout.
        return {"connect_timeout": 2, **KEEPALIVES, "target_session_attrs": "read-write"}
    return {"connect_timeout": 10, **KEEPALIVES}


def get_broker_timeouts(seconds: float = BROKER_TIMEOUT_SECONDS) -> dict[str, dict[str, Any]]:
    """Return kombu's transport options that limit each operation, by driver. A driver ignores those of the other."""
    return {
        # Without confirmations, a publisher such as beat never reads, and would not notice a silent proxy.
        "amqp": {"confirm_publish": True, "read_timeout": seconds, "write_timeout": seconds},
        "redis": {"socket_timeout": seconds, "socket_connect_timeout": seconds},
    }


def get_socket_keepalives() -> dict[int, int]:
    """Return KEEPALIVES as TCP socket options, without those that this system lacks."""
    names = ("TCP_KEEPIDLE", "TCP_KEEPINTVL", "TCP_KEEPCNT", "TCP_USER_TIMEOUT")
    options = zip(names, KEEPALIVES.values(), strict=True)
    return {getattr(socket, name): value for name, value in options if hasattr(socket, name)}
