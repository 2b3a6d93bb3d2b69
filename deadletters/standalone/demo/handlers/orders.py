"""The demo shop's first handler, which validates an order and sends the messages that fulfil it.

The order's `scenario` names a failure to simulate. This module either raises that failure, or sends a message that
will fail later.
"""

from typing import Any

from deadletters.standalone.demo.handlers.common import get_stream, get_subjects
from deadletters.standalone.demo.malformed import RAW_PAYLOADS, send_bytes
from queues import Message, Terminal, append_event, attributed, handles, publish, send


class EmptyOrder(Exception):
    """An order without a line."""


@handles("shop.PlaceOrder", max_attempts=3)
def place_order(message: Message) -> None:
    """Validate an order and start fulfilment."""
    order = message.payload
    with attributed(*get_subjects(order), lines=len(order["lines"]), scenario=order.get("scenario")):
        cents = _calculate_total(order) - _get_discount(order)
        assert cents >= 0, f"order {order['order_id']} has a negative total: {cents}"
        placed = {**order, "cents": cents}
        _start_fulfilment(placed)
        _send_scenario_messages(placed)


def _calculate_total(order: dict[str, Any]) -> int:
    lines = [] if order.get("scenario") == "no lines" else order["lines"]
    if not lines:
        raise Terminal(EmptyOrder(f"order {order['order_id']} has no line"))
    return sum(_parse_quantity(line, order.get("scenario")) * int(line["cents"]) for line in lines)


def _parse_quantity(line: dict[str, Any], scenario: str | None) -> int:
    return int("a dozen" if scenario == "bad quantity" else line["quantity"])


def _get_discount(order: dict[str, Any]) -> int:
    return 10_000_000 if order.get("scenario") == "too much discount" else 0


def _start_fulfilment(order: dict[str, Any]) -> None:
    stream = get_stream(order)
    event = {"order_id": order["order_id"], "lines": len(order["lines"]), "total": {"cents": order["cents"]}}
    if order.get("scenario") == "gift":
        event["total"] = None  # The order_totals perspective does not expect this.
    if order.get("scenario") == "unknown field":
        event["lines"] = 0  # This violates a check constraint of the `OrderTotal` model.
    append_event(stream, "shop.OrderPlaced", event)
    # The misspelt destination matches the route "shop.*" in the settings, instead of the route to the inbox.
    destination = "shop.warehosue" if order.get("scenario") == "misspelt destination" else "shop.warehouse"
    publish("shop.PickOrder", order, destination=destination, stream=stream, max_attempts=3)
    send("shop.CheckFraud", order, stream=stream)


def _send_scenario_messages(order: dict[str, Any]) -> None:
    """Send the additional messages that some scenarios need in order to fail."""
    if order.get("scenario") in RAW_PAYLOADS:
        send_bytes(order["scenario"], order["order_id"])
    if order.get("scenario") == "retired command":
        send("shop.NotifyFax", {"order_id": order["order_id"]})  # This message type has no handler.
    if order.get("scenario") in ("huge picture", "worker crash"):
        for number in range(4):  # Only one of the four fails; the others must be unaffected.
            send("shop.ResizePicture", {**order, "number": number})
    if order.get("scenario") == "slow report":
        send("shop.WriteReport", order)


@handles("shop.ImportOrder", max_attempts=3)
def import_order(message: Message) -> None:
    """Import a partner's order. The demo sends this type with malformed payloads."""
    with attributed(*get_subjects(message.payload)):
        _ = message.payload["cents"] + 0  # Fails unless the payload has a numeric amount.
