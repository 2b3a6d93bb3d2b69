"""The demo shop's handler for shipping.

It fails on purpose with a bad address or a carrier error, as the order's `scenario` selects, and during the periodic
outages of the north warehouse.
"""

from typing import Any

from deadletters.standalone.demo.handlers.common import get_subjects
from deadletters.standalone.demo.outages import is_down
from queues import Message, Subject, attributed, handles

MAX_LABEL = 40


class WarehouseUnreachable(ConnectionError):
    """The warehouse's server did not respond."""


class CarrierBusy(Exception):
    """The carrier's rate limit was exceeded."""

    status_code = 429


@handles("shop.ShipOrder", max_attempts=2)
def ship_order(message: Message) -> None:
    """Ship an order."""
    order = message.payload
    parcel = f"parcel-{order['order_id']}"
    with attributed(*get_subjects(order), Subject("warehouse", order["warehouse"]), Subject("parcel", parcel)):
        if order["warehouse"] == "north" and is_down("warehouse north"):
            _call_warehouse(order["warehouse"])
        _format_label(None if order.get("scenario") == "no address" else order["address"], order.get("scenario"))
        _choose_carrier(order)


def _call_warehouse(warehouse: str) -> None:
    try:
        raise ConnectionRefusedError(111, "Connection refused")
    except OSError as exc:
        raise WarehouseUnreachable(f"{warehouse}.warehouse.example:8443 is not responding") from exc


def _format_label(address: Any, scenario: str | None) -> str:
    text = address["street"].strip()  # Deliberate bug: guests have no address.
    text = text * 20 if scenario == "long label" else text
    if len(text) > MAX_LABEL:
        raise ValueError(f"a label has {MAX_LABEL} characters, not {len(text)}")
    return str(text)


def _choose_carrier(order: dict[str, Any]) -> None:
    if order.get("scenario") == "carrier throttles":
        raise CarrierBusy("GET https://carrier.example/slots returned 429: Too Many Requests")
    if order.get("scenario") == "no carrier":
        errors = [
            ValueError("post.example: 31 kg is too heavy"),
            PermissionError(13, "courier.example: account is blocked"),
        ]
        raise ExceptionGroup("no carrier takes the parcel", errors)
