"""The drain rate while a new subject rule is applied to the existing letters."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from django.core.management import call_command
from django.db import connection

from deadletters import tasks
from deadletters.models import DeadLetterSubject, SubjectRule, SubjectScan
from deadletters.subjects.rules import restart_scan
from queues.conf import conf
from tests.bench.harness import Bench, Sample, execute
from tests.bench.inbox import drain_inbox
from tests.support.seeding import seed_letters
from tests.support.seeding.views import fill_views


def subject_rule(bench: Bench) -> None:
    """One ORM insert per message, with and without a second worker applying a rule that matches every letter."""
    call_command("flush", interactive=False, verbosity=0)
    seed_letters(count=max(bench.size(100_000), 1_000), groups=100)
    fill_views()
    execute("VACUUM ANALYZE")
    drain = partial(drain_inbox, "bench.write", bench.size(8_000))  # Long enough for several ticks.
    scan_rates = []

    def tick_until(stop: threading.Event) -> None:
        started, subjects = time.monotonic(), DeadLetterSubject.objects.filter(type=f"bench{len(scan_rates)}")
        try:
            while not stop.is_set():
                next_tick = time.monotonic() + conf().poll_interval_seconds
                if not SubjectScan.objects.exists():  # Only at a small scale.
                    restart_scan()
                for work in (tasks.apply_subject_rules, tasks.roll_up_counts, tasks.update_index):
                    work()
                stop.wait(next_tick - time.monotonic())
            assert subjects.exists()
            scan_rates.append(Sample(subjects.count() / (time.monotonic() - started)))
        finally:
            connection.close()

    def drain_during_scan() -> Sample:
        SubjectRule.objects.all().delete()
        SubjectRule.objects.create(subject_type=f"bench{len(scan_rates)}", expression="body.order_id || 'none'")
        restart_scan()
        stop = threading.Event()
        with ThreadPoolExecutor() as pool:
            ticking = pool.submit(tick_until, stop)
            try:
                return drain()
            finally:
                stop.set()
                ticking.result()

    rates = bench.measure("messages/s", {"alone": drain, "while applying": drain_during_scan})
    bench.report("applied", "letters/s", scan_rates)
    bench.check("while applying / alone", rates["while applying"] / rates["alone"], at_least=0.7)
