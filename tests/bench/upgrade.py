"""How long the previous release's `send()` waits while this release's `migrate` runs."""

import os
import time
from pathlib import Path
from statistics import median

from tests.bench.harness import Bench, Sample
from tests.support import previous_release
from tests.support.host_project import ROOT, HostProject, create_host_project
from tests.support.workers import eventually

LETTERS = 200_000
GROUPS = 120
SENDS_PER_SECOND = 20
WARM_UP_SENDS = 20
BASELINE_SENDS = 200
TARGET_MS = 250

SETTINGS = """
DEBUG = False
INSTALLED_APPS += ["knox", "deadletters.contrib.alerts", "deadletters.contrib.api"]
"""
SEED = """
import django
django.setup()
from tests.support.seeding import seed_letters
seed_letters(count={count}, groups={groups})
"""
# Records when each send began and ended. The threads keep one slow send from delaying the next, as in a web server.
SENDER = f"""
import os, time
from concurrent.futures import ThreadPoolExecutor

import django
django.setup()
from queues import send

def send_order(number):
    started = time.time()
    send("shop.Order", {{"order_id": number}}, stream=f"order-{{number % 100}}")
    with open("sends.txt", "a") as file:
        file.write(f"{{started}} {{time.time()}}\\n")

with ThreadPoolExecutor(8) as pool:
    futures, started = [], time.monotonic()
    while not os.path.exists("stop"):
        futures.append(pool.submit(send_order, len(futures)))
        time.sleep(max(0, started + len(futures) / {SENDS_PER_SECOND} - time.monotonic()))
for future in futures:
    future.result()
"""


def upgrade(bench: Bench) -> None:
    count = max(bench.size(LETTERS), GROUPS)
    # The seeding code comes from this checkout, and everything that it imports from the previous release.
    previous_path = os.pathsep.join([str(previous_release.install()), str(ROOT)])
    with create_host_project(Path(os.environ["BENCH_DIR"], "upgrade"), PYTHONPATH=previous_path) as host:
        host.append("mysite/settings.py", SETTINGS)
        host.append("seed.py", SEED.format(count=count, groups=GROUPS))
        host.append("sender.py", SENDER)
        host.manage("migrate")
        assert host.start("seed").wait() == 0
        sender = host.start("sender")
        eventually(lambda: len(read_sends(host)) >= WARM_UP_SENDS + BASELINE_SENDS, "the baseline is measured")

        host.environment["PYTHONPATH"] = str(ROOT)
        started = time.time()
        host.manage("migrate")
        ended = time.time()
        (host.directory / "stop").touch()
        assert sender.wait() == 0, "A send has failed"
        sends = read_sends(host)[WARM_UP_SENDS:]

    before = [(end - start) * 1_000 for start, end in sends if end < started]
    during = [(end - start) * 1_000 for start, end in sends if end >= started]
    print(f"  {count:,} letters, {len(before):,} sends before the upgrade and {len(during):,} during it")
    bench.report("migrate", "s", [Sample(ended - started)])
    bench.report("median send, before", "ms", [Sample(median(before))])
    bench.report("median send, during", "ms", [Sample(median(during))])
    bench.report("longest send, before", "ms", [Sample(max(before))])
    bench.check("longest send, during", max(during), at_most=TARGET_MS, unit="ms")


def read_sends(host: HostProject) -> list[tuple[float, float]]:
    """Return the start and end time of each finished send."""
    path = host.directory / "sends.txt"
    lines = path.read_text().splitlines() if path.exists() else []
    return [(float(start), float(end)) for start, end in map(str.split, lines)]
