"""Response times and moves with five times as many letters, groups and subjects. The two databases take turns."""

from collections import defaultdict
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import partial

from django.contrib.auth.models import User
from django.db import connection
from django.test import Client

from tests.bench import moves, pages
from tests.bench.harness import Bench, Sample, execute, timed

FACTOR = 5
PAGES = ("list", "list, deep page", "groups", "group", "search, oldest letter", "search, common text")
BATCH_SIZE = 100


def growth(bench: Bench) -> None:
    small = connection.settings_dict["NAME"]
    large = f"{small}_large"
    execute(f"CREATE DATABASE {large} TEMPLATE {small}")
    try:
        pages.seed(bench.letters)
        with use_database(large):
            pages.seed(bench.letters * FACTOR)
        compare(bench, {"small": small, "large": large})
    finally:
        execute(f"DROP DATABASE {large} WITH (FORCE)")


def compare(bench: Bench, databases: Mapping[str, str]) -> None:
    """Measure the seeded databases, which are given under the keys "small" and "large"."""
    samples: dict[tuple[str, str], list[Sample]] = defaultdict(list)
    requests = {}
    for size, database in databases.items():
        with use_database(database):
            client = Client(headers={"host": "localhost"})
            client.force_login(User.objects.update_or_create(username="growth", defaults={"is_superuser": True})[0])
            urls = pages.get_urls()
            requests[size] = {name: partial(client.get, urls[name], follow=True) for name in PAGES}

    for _ in range(bench.repeats):
        for name in PAGES:
            for size, database in databases.items():
                with use_database(database):
                    get = requests[size][name]
                    assert get().status_code == 200  # This request also warms the caches.
                    samples[name, size] += [Sample(timed(get) * 1_000) for _ in range(pages.REQUESTS_PER_REPEAT)]

    # Moves come last, because they add letters that are neither rolled up nor indexed.
    for _ in range(bench.repeats):
        for size, database in databases.items():
            with use_database(database):
                rate = moves.measure_moves(moves.move, bench.size(5_000), BATCH_SIZE).value
                samples["move", size].append(Sample(BATCH_SIZE / rate * 1_000))

    for name in (*PAGES, "move"):
        times = {size: bench.report(f"{name}, {size}", "ms", samples[name, size]) for size in databases}
        bench.check(f"{name}, large / small", times["large"] / times["small"], at_most=1.3)


@contextmanager
def use_database(name: str) -> Iterator[None]:
    """Point the default connection at another database on the same server."""
    original = connection.settings_dict["NAME"]
    connection.close()
    connection.settings_dict["NAME"] = name
    try:
        yield
    finally:
        connection.close()
        connection.settings_dict["NAME"] = original
