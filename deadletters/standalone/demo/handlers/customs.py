"""The demo shop's handler for customs declarations.

It fails on purpose, as the order's `scenario` selects: with an embargo, an unknown tariff or malformed XML.
"""

from typing import Any
from xml.etree import ElementTree

from deadletters.standalone.demo.handlers.common import get_subjects
from queues import Message, Subject, Terminal, attributed, handles

TARIFFS = {
    "mug": "6912.00",
    "teapot": "6912.00",
    "lamp": "9405.21",
    "chair": "9401.61",
    "desk": "9403.30",
    "notebook": "4820.10",
    "ink": "3215.90",
}


class Embargo(Exception):
    """The destination country is under embargo."""


@handles("shop.DeclareGoods", max_attempts=2)
def declare_goods(message: Message) -> None:
    """Declare a parcel that leaves the country."""
    order = message.payload
    declaration = f"dec-{order['order_id']}"
    with attributed(*get_subjects(order), Subject("declaration", declaration), country=order["address"]["country"]):
        if order.get("scenario") == "embargo":
            raise Terminal(Embargo("licence 0C003 is missing"))
        codes = [_get_tariff(line, order.get("scenario")) for line in order["lines"]]
        _validate_declaration(codes, order)


def _get_tariff(line: dict[str, Any], scenario: str | None) -> str:
    return TARIFFS[f"{line['sku']}-xl" if scenario == "no tariff" else line["sku"]]


def _validate_declaration(codes: list[str], order: dict[str, Any]) -> None:
    items = "".join(f"<item>{code}</item>" for code in codes)
    end = "" if order.get("scenario") == "bad declaration" else "</declaration>"
    ElementTree.fromstring(f"<declaration>{items}{end}")  # noqa: S314 - the XML is generated here
