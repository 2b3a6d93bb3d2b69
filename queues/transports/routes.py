"""Resolve a destination to its transport using the ROUTES setting."""

from fnmatch import fnmatchcase

from django.utils.module_loading import import_string

from queues.conf import TRANSPORTS, conf, parse_route
from queues.core.exceptions import NoRoute
from queues.transports.base import Transport

RESERVED_PREFIXES: dict[str, Transport] = {}
"""Transports for destinations that need no route, by prefix. Other apps add to this while Django starts."""


def get_transport(destination: str | None) -> Transport:
    """Return the transport for a destination. An exact match wins, followed by the longest matching pattern.

    Raises:
        NoRoute: No route matches.
    """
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
