"""Workers on a database that they share with an application, its reports and its backups."""

import json
import os
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from itertools import cycle, islice
from statistics import median

import psycopg

from queues import NewMessage, send_many
from queues.conf import MIN_CONNECTIONS, conf
from tests.bench import peers, work
from tests.bench.harness import Bench, Sample, execute
from tests.bench.inbox import is_empty, reset, wait_until_ready
from tests.bench.workers import CELERY, ROOT, Workers, celery_worker

PROCESSES = 4
IDLE_SECONDS = 30
MESSAGES_PER_SECOND = 30
BEAT = (*CELERY, "beat", "--pidfile=")

Enqueue = Callable[[Sequence[NewMessage]], object]


def shared_database(bench: Bench) -> None:
    """The connections of four processes, during a burst of eight types and 30 seconds after it."""
    types = islice(cycle(work.BRIEF_TYPES), bench.size(800))
    messages = [NewMessage(type=name, payload=work.build_payload(0)) for name in types]

    def measure_burst(name: str, enqueue: Enqueue, table: str) -> int:
        counts = []

        def is_done() -> bool:
            counts.append(count_worker_connections())
            return is_empty(table)

        enqueue(messages)
        started = time.monotonic()
        workers.wait_until(is_done, timeout=300, interval=0.02)
        bench.report(f"{name}, burst", "s", [Sample(time.monotonic() - started)])
        bench.report(f"{name}, peak", "connections", [Sample(max(counts))])
        time.sleep(IDLE_SECONDS)
        bench.report(f"{name}, afterwards", "connections", [Sample(count_worker_connections())])
        return max(counts)

    for limit in (conf().max_connections, MIN_CONNECTIONS):
        reset()
        with (
            Workers(BEAT, PGAPPNAME="beat"),
            Workers(celery_worker(processes=PROCESSES), BENCH_MAX_CONNECTIONS=str(limit)) as workers,
        ):
            wait_until_ready(workers)
            peak = measure_burst(f"limit of {limit}", send_many, "wh_inbox")
        bench.check(f"peak with a limit of {limit}", peak, at_most=PROCESSES * limit + 1, unit="connections")

    with start_pgqueuer(processes=PROCESSES, batch_size=10) as workers:
        measure_burst("PgQueuer", enqueue_for_pgqueuer, "pgqueuer")


def snapshot(bench: Bench) -> None:
    """The wait of messages that arrive steadily, while an old snapshot keeps the rows of 67,000 earlier messages."""
    earlier_count, count = bench.size(67_000), bench.size(600)

    def measure_wait(name: str, enqueue: Enqueue) -> float:
        work.clear_marks()
        started, committed_at = time.monotonic(), []
        for number in range(count):
            time.sleep(max(started + number / MESSAGES_PER_SECOND - time.monotonic(), 0))
            enqueue([NewMessage(type="bench.noop", payload=work.build_payload(number, mark=True))])
            committed_at.append(time.monotonic())
        workers.wait_until(lambda: len(work.read_marks()) == count)
        waits = [(mark.time - committed_at[mark.number]) * 1_000 for mark in work.read_marks()]
        return bench.report(name, "ms", [Sample(median(waits))])

    def deliver_earlier_messages(enqueue: Enqueue, table: str) -> None:
        for payloads in work.build_backlog(earlier_count):
            enqueue([NewMessage(type="bench.noop", payload=payload) for payload in payloads])
        workers.wait_until(partial(is_empty, table), timeout=600, interval=0.5)

    reset()
    with Workers(celery_worker(processes=2), BEAT) as workers:
        wait_until_ready(workers)
        usual = measure_wait("without a snapshot", send_many)
        with hold_snapshot():
            leave_dead_counter_rows(earlier_count)
            behind_counters = measure_wait("behind counter rows", send_many)
            deliver_earlier_messages(send_many, "wh_inbox")
            behind_messages = measure_wait("behind message rows too", send_many)
    bench.check("slowdown, counter rows", behind_counters / usual, at_most=2)
    bench.check("slowdown, message rows too", behind_messages / usual, at_most=2)

    with start_pgqueuer(processes=2, batch_size=500) as workers:
        usual = measure_wait("PgQueuer without a snapshot", enqueue_for_pgqueuer)
        with hold_snapshot():
            deliver_earlier_messages(enqueue_for_pgqueuer, "pgqueuer")
            behind_messages = measure_wait("PgQueuer behind message rows", enqueue_for_pgqueuer)
    bench.report("PgQueuer's slowdown", "x", [Sample(behind_messages / usual)])


def count_worker_connections() -> int:
    ((count,),) = execute(
        "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND pid <> pg_backend_pid()"
        " AND backend_type = 'client backend' AND application_name <> 'beat'"
    )
    return int(count)


@contextmanager
def hold_snapshot() -> Iterator[None]:
    """Keep PostgreSQL from removing the rows that are deleted during the block, as pg_dump does."""
    with psycopg.connect(os.environ["DATABASE_URL"]) as backup:
        backup.isolation_level = psycopg.IsolationLevel.REPEATABLE_READ
        backup.execute("SELECT 1")
        yield


def leave_dead_counter_rows(message_count: int) -> None:
    """Leave the three deltas of each message that is sent and delivered on its own. Batches would share theirs."""
    execute(
        "INSERT INTO queues_counter_deltas (source) SELECT 'wh_inbox' FROM generate_series(1, %s)", 3 * message_count
    )
    execute("SELECT queues_roll_up_counters(%s)", 3 * message_count)


@contextmanager
def start_pgqueuer(*, processes: int, batch_size: int) -> Iterator[Workers]:
    subprocess.run(peers.get_command("pgqueuer_listener", "install"), cwd=ROOT, check=True)
    with Workers(*[peers.get_command("pgqueuer_listener", batch_size)] * processes) as workers:
        enqueue_for_pgqueuer([NewMessage(type="bench.noop", payload=work.build_payload(0))])
        workers.wait_until(lambda: is_empty("pgqueuer") and count_worker_connections() >= processes)
        yield workers


def enqueue_for_pgqueuer(messages: Sequence[NewMessage]) -> None:
    execute(
        "INSERT INTO pgqueuer (priority, status, entrypoint, payload)"
        " SELECT 0, 'queued', * FROM unnest(%s::text[], %s::bytea[])",
        [message.type for message in messages],
        [json.dumps(message.payload).encode() for message in messages],
    )
