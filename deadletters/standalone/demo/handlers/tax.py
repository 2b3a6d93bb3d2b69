"""The demo shop's handler for tax.

It fails on purpose, as the order's `scenario` selects: with an expired rate or an invalid amount.
"""

from datetime import date
from decimal import Decimal
from typing import Any

from django.utils import timezone

from deadletters.standalone.demo.handlers.common import get_stream, get_subjects
from queues import Message, Subject, attributed, handles, send

RATES = {"CH": Decimal("8.1"), "NO": Decimal(25), "JP": Decimal(10)}


class RateExpired(Exception):
    """The cached tax rate is past its end date."""

    def __init__(self, order_id: str, valid_until: date) -> None:
        super().__init__(f"the cached VAT rate for order {order_id} is no longer valid")
        self.valid_until = valid_until


@handles("shop.CalculateTax", max_attempts=2)
def calculate_tax(message: Message) -> None:
    """Calculate the tax of an order, and have its invoice printed."""
    order = message.payload
    country = order["address"]["country"]
    with attributed(*get_subjects(order), Subject("country", country)):
        _check_validity(order["order_id"], _get_end_of_rate(order))
        tax = _parse_amount(order) * RATES[country] / 100
    send("shop.PrintInvoice", {**order, "tax": str(tax)}, stream=get_stream(order))


def _get_end_of_rate(order: dict[str, Any]) -> date:
    this_year = timezone.localdate().year
    return date(this_year - 1 if order.get("scenario") == "expired tax rate" else this_year + 1, 12, 31)


def _check_validity(order_id: str, valid_until: date) -> None:
    if valid_until < timezone.localdate():
        raise RateExpired(order_id, valid_until)


def _parse_amount(order: dict[str, Any]) -> Decimal:
    return Decimal("CHF 12.-" if order.get("scenario") == "bad tax amount" else order["cents"])
