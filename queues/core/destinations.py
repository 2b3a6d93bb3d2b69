"""Urgent destinations of the outbox, whose messages must be sent however busy the workers are.

Neither a pause of the whole outbox, nor MAX_PARALLEL_DESTINATIONS, nor a worker's memory limit holds them back. An app
makes its destinations urgent with `routes.reserve_prefix`, and by redefining the SQL function `queues_is_urgent`.
"""

URGENT_PREFIXES: set[str] = set()


def is_urgent(destination: str | None) -> bool:
    return destination is not None and destination.startswith(tuple(URGENT_PREFIXES))
