"""Order within a stream, including races between senders, drainers and recovery."""

import random
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest
from django.db import connection, transaction

from deadletters.lifecycle.transitions import recover
from deadletters.models import DeadLetter, RecoveryStatus
from queues import Delay, Terminal
from queues.core.sources import INBOX, OUTBOX, PERSPECTIVES, Queue
from queues.store import claims
from tests.support.locking import run_concurrently, wait_for_lock_waiter
from tests.support.sources import DESTINATION, PERSPECTIVE, TYPE, create_driver
from tests.support.threads import TIMEOUT
from tests.support.unrelated import own, own_sql

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("unrelated_rows")]


def raise_once(payload, error):
    """Return a side effect that raises `error` on the first call with `payload`."""

    def side_effect(call):
        if (call.payload, call.number) == (payload, 1):
            raise error

    return side_effect


def fail_at_random(call):
    """Fail 30% of calls. The outcome depends only on the payload and the number of the call."""
    draw = random.Random(f"{call.payload} {call.number}").random()
    if draw < 0.08:
        raise Terminal("declined")
    if draw < 0.16:
        raise Delay(0.01)
    if draw < 0.3:
        raise ValueError


def repeat_until(finished, action):
    """Repeat an action until the event is set. An error or a timeout sets it too, which stops the other threads."""
    try:
        for _ in range(100 * TIMEOUT):
            if finished.wait(0.01):
                break
            action()
    finally:
        finished.set()


def call_and_close(function):
    try:
        return function()
    finally:
        connection.close()


@pytest.fixture
def paused_claim(sql, trigger):
    """Return a context manager that suspends a claim on another connection while it leases its streams."""

    @contextmanager
    def start(work):
        claims.admit_streams(work.queue)
        definition = "AFTER UPDATE OF lease_token ON wh_streams FOR EACH ROW WHEN (NEW.lease_token IS NOT NULL)"
        with trigger(definition, "PERFORM pg_advisory_xact_lock(1)"), ThreadPoolExecutor(1) as executor:
            sql("SELECT pg_advisory_lock(1)")
            try:
                claim = executor.submit(call_and_close, work.claim)
                wait_for_lock_waiter()
                yield claim
            finally:
                sql("SELECT pg_advisory_unlock(1)")

    return start


@pytest.mark.parametrize("error", [ValueError, Delay(3600)], ids=["failure", "delay"])
def test_retry_holds_up_its_own_stream_and_no_other(work, error):
    work.side_effect = raise_once("a0", error)
    for payload in ("a0", "b0", "a1", "b1"):
        work.put(payload, stream=payload[0])

    work.drain()
    assert sorted(work.payloads) == ["a0", "b0", "b1"]
    work.drain_repeatedly(1)
    assert work.payloads[3:] == ["a0", "a1"]


def test_stream_continues_after_a_dead_letter(work):
    work.side_effect = raise_once(0, Terminal("declined"))
    for number in range(3):
        work.put(number, stream="s")
    work.drain()

    assert (work.payloads, own(DeadLetter).count()) == ([0, 1, 2], 1)


def test_stream_longer_than_a_claim_is_delivered_in_order(work, configure):
    configure(CLAIM_PER_STREAM=3)
    for number in range(8):
        work.put(number, stream="s")
    work.drain()

    assert work.payloads == list(range(8))


def test_leased_stream_cannot_be_claimed_even_for_a_new_message(work):
    for number in range(2):
        work.put(number, stream="s")
    _, lease = work.claim(limit=1)
    work.put(2, stream="s")

    assert work.claim()[0] == []
    lease.release_all()
    assert len(work.claim()[0]) == 3


def test_message_that_arrives_while_its_stream_is_being_emptied_is_delivered(work):
    work.put("first", stream="s")
    (row,), lease = work.claim()
    lease.record(succeeded=[row.message_id], retries=[], stream_ids=[row.stream_id])
    work.put("second", stream="s")
    claims.admit_streams(work.queue)
    lease.release_all()
    work.drain()

    assert work.payloads == ["second"]


@pytest.mark.django_db(transaction=True)
def test_concurrent_claim_skips_a_stream_that_is_being_leased(work, paused_claim):
    message_ids = [work.put(number, stream="s") for number in range(2)]
    with paused_claim(work) as claim:
        assert work.claim()[0] == []

    assert [row.message_id for row in claim.result()[0]] == message_ids


@pytest.mark.django_db(transaction=True)
def test_message_recovered_during_a_claim_runs_before_unclaimed_messages(work, paused_claim, configure):
    work.side_effect = raise_once("recovered", Terminal("declined"))
    work.put("recovered", stream="s")
    work.drain()
    work.put("claimed", stream="s")
    with paused_claim(work) as claim:
        recover(own(DeadLetter).get().pk, "ann")
        work.put("unclaimed", stream="s")
    assert work.claim()[0] == []
    claim.result()[1].release_all()
    work.drain()

    assert work.payloads == ["recovered", "recovered", "claimed", "unclaimed"]


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("stream", [None, "s"])
@pytest.mark.parametrize("commits", [True, False])
def test_uncommitted_message_neither_blocks_later_ones_nor_gets_skipped(inbox, commits, stream):
    with transaction.atomic():
        inbox.put("slow", stream=stream)
        run_concurrently(lambda: (inbox.put("quick", stream=stream), inbox.drain()))
        transaction.set_rollback(not commits)
    inbox.put("last", stream=stream)
    inbox.drain()

    assert inbox.payloads == (["quick", "slow", "last"] if commits else ["quick", "last"])


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize(
    ("queue", "options"),
    [
        pytest.param(Queue(INBOX), {}, id="inbox"),
        pytest.param(Queue(INBOX), {"batch_commit": True}, id="batch_commit", marks=pytest.mark.slow),
        pytest.param(Queue(OUTBOX), {}, id="outbox", marks=pytest.mark.slow),
        pytest.param(Queue(PERSPECTIVES, PERSPECTIVE), {}, id="perspective", marks=pytest.mark.slow),
    ],
)
def test_writes_happen_once_and_in_order_despite_failures_and_lost_leases(
    queue, options, handlers, configure, monkeypatch, sql, effects
):
    """Three drainers compete while messages are sent, fail at random, lose their leases and are recovered."""
    configure(
        ROUTES={DESTINATION: "inbox"},
        HOLD_OUTBOX_TYPES=[TYPE],
        BACKOFF_BASE_SECONDS=0.01,
        MAX_ATTEMPTS=3,
        CLAIM_BATCH=7,
        CLAIM_PER_STREAM=3,
    )
    work = create_driver(queue, monkeypatch, after_death="hold", **options)
    payloads = [f"{stream}{number}" for number in range(8) for stream in "abcde-"]
    finished = threading.Event()

    def write_and_fail_at_random(call):
        sql("INSERT INTO test_effects (payload) VALUES (%s)", call.payload)
        fail_at_random(call)

    def send_all():
        for payload in payloads:
            work.put(payload, stream=None if payload[0] == "-" else payload[0])

    def interfere():
        for letter in own(DeadLetter).filter(recovery_status=RecoveryStatus.PENDING):
            recover(letter.pk, "ann")
        for table in (work.source, "wh_streams"):
            sql(
                f"UPDATE {table} SET lease_expiry = now() WHERE ctid IN"
                f" (SELECT ctid FROM {table} WHERE lease_token IS NOT NULL AND {own_sql(table)}"
                " AND random() < 0.1 FOR UPDATE SKIP LOCKED)"
            )
        if len(effects()) >= len(payloads):
            finished.set()

    work.side_effect = write_and_fail_at_random
    run_concurrently(
        send_all, lambda: repeat_until(finished, interfere), *[lambda: repeat_until(finished, work.drain)] * 3
    )

    written = effects()
    assert sorted(written) == sorted(payloads)
    for stream in "abcde":
        assert [payload for payload in written if payload[0] == stream] == [f"{stream}{n}" for n in range(8)]
    assert work.rows() == []
    assert set(own(DeadLetter).values_list("recovery_status", flat=True)) == {RecoveryStatus.RECOVERED}
