"""Resolve a destination to its transport using the ROUTES setting."""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from fnmatch import fnmatchcase

from django.utils.module_loading import import_string

from queues.conf import TRANSPORTS, conf, parse_route
from queues.core.exceptions import NoRoute
from queues.transports.base import Transport

RESERVED_PREFIXES: dict[str, Transport] = {}
"""Transports for destinations that need no route, by prefix. Other apps add to this while Django starts."""

_substitute: ContextVar[Transport | None] = ContextVar("substitute", default=None)


@contextmanager
def diverted_to(substitute: Transport) -> Iterator[None]:
    """Inside the block, use `substitute` in place of every transport whose messages leave this database."""
    token = _substitute.set(substitute)
    try:
        yield
    finally:
        _substitute.reset(token)


def get_transport(destination: str | None) -> Transport:
    """Return the transport for a destination. An exact match wins, followed by the longest matching pattern.

    Raises:
        NoRoute: No route matches.
    """
    transport = _resolve_route(destination)
    substitute = _substitute.get()
    return transport if substitute is None or transport.atomic else substitute


def _resolve_route(destination: str | None) -> Transport:
    if destination is None:
        raise NoRoute(None)
    for prefix, reserved in RESERVED_PREFIXES.items():
        if destination.startswith(prefix):
            return reserved
    routes = conf().routes
    route = routes.get(destination)
    if route is None:
        patterns = [pattern for pattern in routes if fnmatchcase(destination, pattern)]
        if not patterns:
            raise NoRoute(destination)
        route = routes[max(patterns, key=len)]
    name, options = parse_route(route)
    transport: Transport = import_string(TRANSPORTS[str(name)])(**options)
    return transport
