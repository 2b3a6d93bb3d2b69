"""The cost of dead-lettering in batches, against a hand-written statement that writes the same rows unsafely.

Each message has a 2 KB payload and a failure with two subjects. Each batch is one transaction.
"""

import json
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any
from uuid import UUID, uuid4, uuid7

from django.db import connection, transaction

from deadletters.lifecycle.sql import SNAPSHOTS
from deadletters.models import DeadLetter
from deadletters.subjects import scan
from queues.models import InboxMessage
from queues.sql import render_sql
from tests.bench.harness import Bench, Sample, execute, timed
from tests.bench.subject_rules import use_rules
from tests.bench.workers import MANAGE, Workers

HERE = Path(__file__).parent
TABLES = ("wh_inbox", "wh_dead_letters", "deadletters_occurrences", "deadletters_subjects")
DERIVED_TABLES = ("deadletters_group_deltas", "deadletters_subject_deltas", "deadletters_search_entries")
INSTANCE_ID, LEASE_TOKEN = uuid4(), uuid4()
RULES = ("body.order_id", "body.customer", "body.lines[0].sku", "headers.tenant", "headers.trace")

REFERENCE_RATIOS = {100: 0.77, 1_000: 0.83}
"""The ratios to the hand-written statement before letters had search entries, by batch size. Moves must keep 80 %."""


def moves(bench: Bench) -> None:
    count = bench.size(5_000)
    for batch_size, reference in REFERENCE_RATIOS.items():
        ours, baseline = f"batches of {batch_size:,}", f"hand-written, {batch_size:,}"
        cases = {
            ours: partial(measure_from_empty, move, count, batch_size),
            baseline: partial(measure_hand_written, count, batch_size),
        }
        rates = bench.measure("letters/s", cases)
        bench.check(f"{ours} / hand-written", rates[ours] / rates[baseline], at_least=round(0.8 * reference, 3))

    # Rules run in Python, so they are compared both with the bare statement and with all that a drainer does.
    for name, run in {
        "statement": partial(measure_from_empty, move_and_apply_rules, count, 100),
        "drainer": partial(measure_drainer, count),
    }.items():
        plain, with_rules = bench.measure(
            "letters/s", {name: run, f"{name}, five rules": use_rules(*RULES)(run)}
        ).values()
        bench.check(f"{name}, five rules / none", with_rules / plain, at_least=0.75)


def move_and_apply_rules(batch: str) -> None:
    scan.apply_on_arrival([letter_id for _message_id, letter_id in move(batch)])


def measure_drainer(count: int) -> Sample:
    """Return the rate at which a drainer dead-letters the same messages, whose handler fails at once."""
    empty_tables()
    execute((HERE / "claimed_messages.sql").read_text(), count, None, None)
    InboxMessage.objects.update(attempts=0, lease_expiry=None, started_at=None)
    execute("VACUUM ANALYZE wh_inbox")
    with Workers((*MANAGE, "queues", "drain", "inbox"), BENCH_LOG_LEVEL="CRITICAL") as workers:
        workers.wait_until(lambda: not InboxMessage.objects.exists(), timeout=600, interval=0.5)
    ((moved, duration),) = execute(
        "SELECT count(*), max(dead_lettered_at) - min(dead_lettered_at) FROM wh_dead_letters"
    )
    assert moved == count
    return Sample((count - 1) / duration.total_seconds())


def empty_tables() -> None:
    execute(f"TRUNCATE {', '.join(TABLES + DERIVED_TABLES)}, queues_counter_deltas, wh_arrivals CASCADE")


def move(batch: str) -> list[tuple[Any, ...]]:
    return execute(
        "SELECT * FROM deadletters_move_batch('wh_inbox', %s, %s, 'build-1', %s)", batch, INSTANCE_ID, LEASE_TOKEN
    )


def measure_hand_written(count: int, batch_size: int) -> Sample:
    """Measure the baseline with triggers disabled, because it updates the counters itself."""
    snapshot = SNAPSHOTS["wh_inbox"]["snapshot"].replace("g.", "w.")
    sql = render_sql((HERE / "hand_written.sql").read_text(), {"snapshot": snapshot})
    for table in TABLES:
        execute(f"ALTER TABLE {table} DISABLE TRIGGER USER")
    try:
        return measure_from_empty(
            lambda batch: connection.connection.execute(sql, [batch], prepare=True), count, batch_size
        )
    finally:
        for table in TABLES:
            execute(f"ALTER TABLE {table} ENABLE TRIGGER USER")


def measure_from_empty(move_batch: Callable[[str], object], count: int, batch_size: int) -> Sample:
    empty_tables()
    return measure_moves(move_batch, count, batch_size)


def measure_moves(move_batch: Callable[[str], object], count: int, batch_size: int) -> Sample:
    """Add messages to the inbox and dead-letter them. Return the letters per second."""
    execute((HERE / "claimed_messages.sql").read_text(), count + batch_size, LEASE_TOKEN, INSTANCE_ID)
    execute("VACUUM ANALYZE wh_inbox")
    claimed = InboxMessage.objects.filter(lease_token=LEASE_TOKEN).order_by("position")
    requests = [build_move(message_id) for message_id in claimed.values_list("pk", flat=True)]
    warm_up, *batches = [
        json.dumps(requests[start : start + batch_size]) for start in range(0, len(requests), batch_size)
    ]

    move_batch(warm_up)  # Query planning happens once per session and is not measured.
    seconds = sum(timed(partial(transaction.atomic(move_batch), batch)) for batch in batches)
    assert DeadLetter.objects.filter(pk__in=[move["dead_letter_id"] for move in requests]).count() == len(requests)
    return Sample(count / seconds)


def build_move(message_id: UUID) -> dict[str, Any]:
    order = message_id.int % 1_000
    subjects = [{"type": "order", "id": str(order)}, {"type": "customer", "id": str(message_id)}]
    traceback = "  at shop.bank.charge\n" * 8
    return {
        "dead_letter_id": str(uuid7()),
        "source_id": str(message_id),
        "failure_reason": 99,
        "error_text": f"shop.errors.CardDeclined: card of order {order} was declined\n{traceback}",
        "failure_detail": {"type": "shop.errors.CardDeclined", "subjects": subjects, "detail": {"code": 51}},
        "cause": "attempts_exhausted",
        "attempts": 10,
        "fingerprint": f"{order % 7:016x}",
        "fingerprint_version": 2,
    }
