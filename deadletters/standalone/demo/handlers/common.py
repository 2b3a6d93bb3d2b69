"""Helpers shared by the demo handlers."""

from collections.abc import Mapping
from typing import Any

from queues import Subject


def get_subjects(payload: Mapping[str, Any]) -> tuple[Subject, ...]:
    """Return the payload's order and customer as subjects, so that operators can find a failure by either."""
    return Subject("order", payload["order_id"]), Subject("customer", payload.get("customer", "a guest"))


def get_stream(payload: Mapping[str, Any]) -> str:
    """Return the name of the order's stream. Messages that share a stream are handled in sequence."""
    return f"order-{payload['order_id']}"
