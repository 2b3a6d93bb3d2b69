"""The cost of a large message that fails: the worker's CPU time against a success, and its page against a small one.

The CPU time is that of this process, which does the work of a worker. A page's time also includes the database.
"""

import logging
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from statistics import median
from typing import Any

from django.core.management import call_command
from django.test import Client, override_settings

from deadletters.groups.refingerprint import update_groups
from deadletters.letters.search_index import update_index
from deadletters.models import DeadLetter
from deadletters.subjects.scan import continue_scan
from queues import send
from tests.bench.harness import Bench, Sample, timed
from tests.bench.pages import REQUESTS_PER_REPEAT, sign_in
from tests.bench.subject_rules import use_rules
from tests.support.draining import drain

LINES = 23_000
"""This many lines of an order take 2 MB."""
SECRET = "moon" + "flower"
ERROR = f"Line SKU-000017 was refused for {SECRET}. "


@dataclass(frozen=True)
class Shape:
    build_lines: Callable[[], Any]
    headers: dict[str, Any] = field(default_factory=dict)
    rules: tuple[str, ...] = ()
    last_key: str = "user_password"


def build_lines(count: int, **fields: str) -> list[dict[str, Any]]:
    return [
        {"id": number, "sku": f"SKU-{number:06}", "quantity": number % 9, "price": "19.90"}
        | {name: f"{value}{number}" for name, value in (fields or {"note": "by door "}).items()}
        for number in range(count)
    ]


SHAPES = {
    "2 MB": Shape(partial(build_lines, LINES)),
    "2 MB, a rule": Shape(partial(build_lines, LINES), rules=("body.order_id",)),
    "2 MB, a rule on lines": Shape(partial(build_lines, LINES), rules=("body.lines[0].sku",)),
    "2 MB of secrets": Shape(partial(build_lines, LINES, token="t0k3n-")),
    "2 MB, 2 MB error": Shape(partial(build_lines, LINES), headers={"repeats": "50000"}),
    "2 MB string": Shape(lambda: "Leave it by the door. " * 95_000),
    "2 MB of text": Shape(lambda: [f"Leave parcel {number} by the door. " * 30 for number in range(2_100)]),
    "2 MB, no secrets": Shape(partial(build_lines, LINES), last_key="greeting"),
    "2 MB, long headers": Shape(partial(build_lines, LINES), headers={f"x-{n}": "by door " * 990 for n in range(98)}),
    "380 kB": Shape(partial(build_lines, 4_200)),
    "500 kB": Shape(partial(build_lines, LINES // 4)),
    "60 MB": Shape(partial(build_lines, LINES * 29)),
}


@override_settings(ALLOWED_HOSTS=["*"])
def large_messages(bench: Bench) -> None:
    """The error quotes an ordinary value, and the payload's last value, which is usually a password."""
    call_command("flush", interactive=False, verbosity=0)
    client, _reader = sign_in()
    logging.disable(logging.ERROR)
    try:
        process({"order_id": 1, "user_password": SECRET}, {"error": ERROR})
        small = DeadLetter.objects.get()
        for name, shape in SHAPES.items():
            measure_shape(bench, name, shape, partial(open_page, client), small)
    finally:
        logging.disable(logging.NOTSET)


def measure_shape(
    bench: Bench, name: str, shape: Shape, open_letter: Callable[[DeadLetter], Sample], small: DeadLetter
) -> None:
    payload = {"order_id": 1, "lines": shape.build_lines(), shape.last_key: SECRET}
    with use_rules(*shape.rules):
        continue_scan()  # A new rule is first applied to the earlier letters.
        cases = {
            f"{name}, success": partial(process, payload, shape.headers),
            f"{name}, failure": partial(process, payload, shape.headers | {"error": ERROR}),
        }
        success, failure = bench.measure("ms of CPU", cases).values()
    continue_scan()
    bench.check("failure / success", failure / success, at_most=4)
    large = DeadLetter.objects.only("pk").latest("dead_lettered_at")
    pages = {"small page": partial(open_letter, small), f"{name}, page": partial(open_letter, large)}
    small_page, large_page = bench.measure("ms", pages).values()
    bench.check("page / small page", large_page / small_page, at_most=5)


def process(payload: Any, headers: dict[str, Any]) -> Sample:
    """Send a message, and return the CPU time of its delivery and of the periodic jobs that read a new letter."""
    send("bench.large", payload, headers=headers)
    started = time.process_time()
    drain()
    if "error" in headers:
        continue_scan()
        update_groups()
        update_index()
    return Sample((time.process_time() - started) * 1_000)


def open_page(client: Client, letter: DeadLetter) -> Sample:
    url = letter.get_absolute_url()
    text = client.get(url).text  # This request also warms the caches.
    assert "was refused" in text
    return Sample(median(timed(partial(client.get, url)) * 1_000 for _ in range(REQUESTS_PER_REPEAT)))
