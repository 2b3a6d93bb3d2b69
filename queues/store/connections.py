"""Connect to the default database without Django's connection pool."""

from typing import Any

from django.db import DEFAULT_DB_ALIAS, connections

CONNECT_TIMEOUT_SECONDS = 10


def use_unpooled_connection() -> Any:
    """Replace the current thread's default connection with a new, unopened one, and return it.

    It never waits for the pool, and once it is closed, a forked process has nothing to inherit.
    """
    connection = connections[DEFAULT_DB_ALIAS] = connections.create_connection(DEFAULT_DB_ALIAS).copy()
    connection.settings_dict["OPTIONS"].pop("pool", None)
    connection.settings_dict["OPTIONS"].setdefault("connect_timeout", CONNECT_TIMEOUT_SECONDS)
    return connection
