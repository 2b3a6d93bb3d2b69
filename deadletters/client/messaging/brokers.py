"""Identify the broker of a Celery app, so that a task is never recovered to the broker of another app."""

import math
from functools import cache

from celery import Celery
from kombu.connection import Connection

from deadletters.common.heartbeats import DEFAULT_VISIBILITY_TIMEOUTS

_PREFIX_OPTIONS = ("region", "master_name", "global_keyprefix", "queue_name_prefix")
"""Transport options that separate the queues of apps with the same broker URL."""


@cache
def describe_broker(app: Celery) -> str:
    """Return the address of the broker that the app's workers read from, such as "redis://localhost:6379/0".

    The address has no credentials.
    """
    return _list_addresses(app.connection_for_read())[0]


def get_broker_addresses(app: Celery) -> list[str]:
    """Return every address that the app has for its broker, starting with the one that it publishes to."""
    return [*_list_addresses(app.connection_for_write()), *_list_addresses(app.connection_for_read())]


@cache
def get_visibility_timeout(app: Celery) -> int:
    """Return the seconds after which Redis or SQS redelivers an unacknowledged message, or 0 for other brokers."""
    connection = app.connection_for_read()
    default = DEFAULT_VISIBILITY_TIMEOUTS.get(connection.transport.driver_type)
    if default is None:
        return 0
    try:
        return math.ceil(float(connection.transport_options["visibility_timeout"]))
    except KeyError, TypeError, ValueError, OverflowError:
        return default


def _list_addresses(connection: Connection) -> list[str]:
    """Return the address of each of a connection's failover URLs, normalised so that addresses can be compared."""
    options = connection.transport_options or {}
    # For example, "redis://localhost:6379/0 global_keyprefix=shop".
    suffix = "".join(f" {name}={options[name]}" for name in _PREFIX_OPTIONS if options.get(name))
    addresses = []
    alternatives = [Connection(url) for url in connection.alt] or [connection]
    for alternative in alternatives:
        info = alternative.info()
        driver = alternative.transport.driver_type
        host = "localhost" if info["hostname"] in (None, "127.0.0.1", "::1") else info["hostname"]
        # The path is an AMQP virtual host or a Redis database. Redis uses database 0 by default.
        path = (info["virtual_host"] or "").lstrip("/") or ("0" if driver == "redis" else "")
        port = f":{info['port']}" if info["port"] else ""
        addresses.append(f"{driver}://{host}{port}/{path}{suffix}")
    return addresses
