"""The demo shop's fraud check, which is an example of an async handler that runs several messages at once.

It fails on purpose, as the order's `scenario` selects, and during the periodic outages of a simulated scoring service.
"""

import asyncio
from datetime import date
from typing import Any

from deadletters.standalone.demo.handlers.common import get_stream, get_subjects
from deadletters.standalone.demo.outages import is_down
from queues import Message, Terminal, asend, attributed, handles


class FraudSuspected(Exception):
    """The order's fraud score is too high."""

    code = "rule_17"


class ModelUnavailable(Exception):
    """The scoring service returned HTTP 503."""

    status_code = 503


@handles("shop.CheckFraud", max_attempts=2, concurrency=5)
async def check_fraud(message: Message) -> None:
    """Score an order, then request payment."""
    order = message.payload
    with attributed(*get_subjects(order), cents=order["cents"]):
        await _call_model(order, message.meta.attempts)
        if _get_score(order) > 90:
            raise Terminal(FraudSuspected(f"score 97 for order {order['order_id']}"))
        _parse_birthday(order)
    await asend("shop.ChargeCard", order, stream=get_stream(order))


async def _call_model(order: dict[str, Any], attempt: int) -> None:
    await asyncio.sleep(0.005)  # Stands in for an HTTP request.
    # An outage affects only one order in five. The demo pretends that the rest are from known customers.
    needs_check = order["order_id"].endswith(("3", "6"))
    if (needs_check and is_down("fraud model")) or (order.get("scenario") == "flaky model" and attempt == 1):
        raise ModelUnavailable("POST https://fraud.example/score?api_key=sk-live-9f3 returned 503")


def _get_score(order: dict[str, Any]) -> int:
    scores = {} if order.get("scenario") == "no score" else {order["customer"]: 12}
    if order.get("scenario") == "fraud suspected":
        scores[order["customer"]] = 97
    return scores[order["customer"]]


def _parse_birthday(order: dict[str, Any]) -> date:
    return date.fromisoformat("1990-02-30" if order.get("scenario") == "invalid birthday" else "1990-02-28")
