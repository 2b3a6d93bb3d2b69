"""How long messages wait while a worker indexes a backlog of letters, as after an upgrade."""

import random
import time
from statistics import median, quantiles

from django.core.management import call_command

from deadletters.letters import search_index
from deadletters.models import LetterSearchEntry
from queues import send, tasks
from queues.conf import conf
from tests.bench import inbox, work
from tests.bench.harness import Bench, Sample
from tests.bench.workers import Workers, celery_worker
from tests.support.seeding import seed_letters

MESSAGES_PER_SECOND = 10
SECONDS = 30
"""How long each case is measured."""


def indexing(bench: Bench) -> None:
    """The worker has one process, which must do both jobs."""
    call_command("flush", interactive=False, verbosity=0)
    count = bench.size(50_000)
    seed_letters(count=count, groups=min(count, 120))
    inbox.reset()
    with Workers(celery_worker(processes=1)) as workers:
        inbox.wait_until_ready(workers)
        _measure(workers, with_messages=False)  # Lets the other periodic jobs finish their first runs.
        alone, _ = _measure(workers, with_messages=False)
        beside, waits = _measure(workers, with_messages=True)
    bench.report("indexing alone", "letters/s", [Sample(alone)])
    bench.report("indexing beside messages", "letters/s", [Sample(beside)])
    bench.report("wait, p95", "s", [Sample(quantiles(waits, n=20, method="inclusive")[-1])])
    bench.check("wait, median", median(waits), at_most=0.5, unit="s")
    bench.check("indexing beside messages / alone", beside / alone, at_least=0.5)


def _measure(workers: Workers, *, with_messages: bool) -> tuple[float, list[float]]:
    """Return the letters that are indexed each second, and the seconds for which each message has waited."""
    stale = search_index.get_stale(LetterSearchEntry)
    work.clear_marks()
    generator, sent_at = random.Random(1), []
    before, started = stale.count(), time.monotonic()
    next_tick = started
    while (now := time.monotonic()) < started + SECONDS:
        if now >= next_tick:  # As beat would.
            next_tick += conf().poll_interval_seconds
            tasks.tick.apply_async(queue=conf().get_celery_queue("inbox"))
        if with_messages:
            send("bench.ping", work.build_payload(len(sent_at), mark=True))
            sent_at.append(time.monotonic())
        time.sleep(generator.expovariate(MESSAGES_PER_SECOND))
    remaining = stale.count()
    assert remaining, "The backlog was too small for this machine. Raise --scale."
    rate = (before - remaining) / (time.monotonic() - started)
    workers.wait_until(lambda: len(work.read_marks()) == len(sent_at))
    return rate, [mark.time - sent_at[mark.number] for mark in work.read_marks()]
