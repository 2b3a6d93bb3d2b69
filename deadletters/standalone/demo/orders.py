"""Generate reproducible orders for the demo shop."""

from collections.abc import Iterator
from itertools import count
from random import Random
from typing import Any

SCENARIOS = (
    *("no lines", "bad quantity", "too much discount", "misspelt destination", "gift", "unknown field"),
    *("no score", "fraud suspected", "flaky model", "invalid birthday"),
    *("declined", "stolen card", "bank pending", "bank undecided", "gateway timeout", "flaky gateway"),
    *("unknown currency", "paid in text", "refunded too much"),
    *("no tax rate", "bad tax amount", "circular regions", "out of stock", "bad shelf", "nothing per box"),
    *("no address", "long label", "no carrier", "carrier throttles", "embargo", "no tariff", "bad declaration"),
    *("mail refused", "mailbox full", "old template", "plain ascii", "huge picture", "worker crash", "slow report"),
    *("retired command", "discount invoice", "not a number", "not text", "too deep", "exact bytes"),
)
"""The failures that the demo's handlers can simulate. An order names one of them in its `scenario` key.

`generate_orders` uses every scenario once, in random order, before it repeats any.
"""

FAILURES_PER_FIVE_ORDERS = 2
FIRST_ORDER_NUMBER = 100_000

NAMES = ("ada", "björk", "chidi", "dolores", "emre", "fatou", "grace", "haruki", "iñaki", "joão", "o'neil", "wei")
ADDRESSES = (
    {"street": "Bahnhofstrasse 12", "city": "Zürich", "country": "CH"},
    {"street": "Rue de l'Église 7", "city": "Lausanne", "country": "CH"},
    {"street": "Marktgasse 40", "city": "Bern", "country": "CH"},
    {"street": "Storgata 21", "city": "Oslo", "country": "NO"},
    {"street": "Strandkaien 3", "city": "Bergen", "country": "NO"},
    {"street": "銀座 4-6-16", "city": "Tokyo", "country": "JP"},
)
SKUS = ("mug", "teapot", "lamp", "chair", "desk", "notebook", "ink")


def generate_orders(seed: int) -> Iterator[dict[str, Any]]:
    """Yield orders indefinitely. Two in five have a failure scenario."""
    random = Random(seed)  # noqa: S311 - sample data
    scenarios: list[str] = []
    for number in count(1):
        if not scenarios:
            scenarios = random.sample(SCENARIOS, len(SCENARIOS))
        has_failure = number % 5 < FAILURES_PER_FIVE_ORDERS
        scenario = scenarios.pop() if has_failure else "success"
        yield build_order(random, FIRST_ORDER_NUMBER + number, scenario)


def build_order(random: Random, number: int, scenario: str, country: str | None = None) -> dict[str, Any]:
    """Return the payload of an order with a random customer and random lines, optionally in a given country."""
    name = random.choice(NAMES)
    addresses = [address for address in ADDRESSES if country in (None, address["country"])]
    lines = [
        {"sku": random.choice(SKUS), "quantity": random.randint(1, 4), "cents": random.randint(199, 24_999)}
        for _ in range(random.randint(1, 3))
    ]
    return {
        "order_id": str(number),
        "customer": f"{name}-{random.randint(1, 60)}",
        "email": f"customer-{number}@mail.example",
        "card_number": "4242 4242 4242 4242",
        "address": dict(random.choice(addresses)),
        "warehouse": random.choice(("north", "south")),
        "lines": lines,
        "scenario": scenario,
    }
