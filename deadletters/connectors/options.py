"""Validation of the options that several connectors share."""

from collections.abc import Mapping


def check_queue_options(queues: object, destinations: object) -> None:
    """Raise ValueError unless `queues` lists queue names and `destinations` maps some of them to other queues."""
    if not isinstance(queues, list | tuple) or not queues or not all(isinstance(name, str) and name for name in queues):
        raise ValueError("queues must be a list of queue names.")
    if destinations is not None and not (
        isinstance(destinations, Mapping)
        and all(name in queues and isinstance(target, str) and target for name, target in destinations.items())
    ):
        raise ValueError("destinations must map names in queues to the queues that their messages came from.")
