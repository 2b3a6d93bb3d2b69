"""`cancel()` removes a message only if its handler has never run and never will."""

from collections import Counter
from contextlib import contextmanager
from datetime import timedelta
from threading import Event
from uuid import uuid4

import pytest
from django.db import OperationalError, transaction

from deadletters.models import DeadLetter
from queues import Delay, InvalidMessage, append_event, cancel, handles, on_dead_letter, publish, send
from queues.core.sources import INBOX, Queue
from queues.db import execute
from queues.models import DeliveryLogEntry, InboxMessage, PerspectiveEvent, SeenMessage, Stream
from queues.store import controls
from queues.store.counters import get_counters
from tests.support.claims import claim_messages
from tests.support.draining import drain
from tests.support.locking import open_connection, run_concurrently, run_in_lock_order
from tests.support.rows import expire_message_leases
from tests.support.runs import dead_letter_messages
from tests.support.threads import TIMEOUT, drain_threaded
from tests.support.unrelated import own, protect_existing_rows

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("unrelated_rows", "handlers")]
with_commits = pytest.mark.django_db(transaction=True)
with_and_without_stream = pytest.mark.parametrize("stream", [None, "s"])

WEEK = timedelta(days=7)


@pytest.fixture
def handled(handlers):
    """The payloads that the handler of test.A has received."""
    payloads = []
    handles("test.A")(lambda message: payloads.append(message.payload))
    return payloads


def claim(**options):
    rows, _lease = claim_messages(Queue(INBOX), **options)
    return [row.message_id for row in rows]


@contextmanager
def cancel_in_open_transaction(receipt):
    with open_connection() as other:
        assert other.execute("SELECT queues_cancel(%s)", [receipt.message_id]).fetchone() == (True,)
        yield other
        other.execute("SELECT 1")  # Fails if the block has waited until this session timed out.


def assert_is_kept(message_id):
    seen_ids = set(SeenMessage.objects.values_list("pk"))
    with protect_existing_rows():
        assert cancel(message_id) is False
    assert set(SeenMessage.objects.values_list("pk")) == seen_ids


@with_and_without_stream
@pytest.mark.parametrize("delay", [timedelta(0), WEEK])
def test_cancelled_message_never_runs(handled, make_all_due, stream, delay):
    before = get_counters()[INBOX]
    receipt = send("test.A", 1, stream=stream, delay=delay)

    assert cancel(receipt.message_id) is True
    assert cancel(receipt.message_id) is False

    make_all_due()
    drain()
    assert handled == []
    assert not own(Stream).exists()
    assert not own(DeadLetter).exists()
    assert get_counters()[INBOX].depth == before.depth
    assert get_counters()[INBOX].succeeded == before.succeeded


def test_only_the_cancelled_id_can_be_sent_again(handled):
    cancelled_id, other_id = uuid4(), uuid4()
    send("test.A", "other", message_id=other_id)
    send("test.A", "old", message_id=cancelled_id)
    send("test.A", "duplicate", message_id=cancelled_id)

    assert cancel(cancelled_id)

    assert send("test.A", "new", message_id=cancelled_id).is_new
    drain()
    assert handled == ["other", "new"]
    assert_is_kept(other_id)
    assert not send("test.A", "other", message_id=other_id).is_new


def test_receipt_and_string_are_accepted():
    assert cancel(send("test.A", 1))
    assert cancel(str(send("test.A", 1).message_id))


@pytest.mark.parametrize("value", [None, 7, "", "order-1"])
def test_other_values_are_rejected(value):
    with pytest.raises(InvalidMessage, match="UUID"):
        cancel(value)


@pytest.mark.parametrize("position", range(3))
def test_stream_continues_without_the_message(handled, position):
    receipts = [send("test.A", n, stream="s", delay=WEEK * (n == position)) for n in range(3)]
    drain()

    assert cancel(receipts[position])

    drain()
    assert handled == [n for n in range(3) if n != position]
    assert not own(Stream).exists()


@with_and_without_stream
def test_claimed_message_is_kept(expire_leases, stream):
    ids = [send("test.A", n, stream=stream, message_id=uuid4()).message_id for n in range(3)]
    assert claim(limit=2) == ids[:2]

    assert_is_kept(ids[0])
    assert_is_kept(ids[1])
    assert cancel(ids[2])

    expire_leases()
    assert_is_kept(ids[0])
    assert_is_kept(ids[1])


@with_and_without_stream
def test_message_that_was_released_unstarted_can_be_cancelled(stream):
    receipt = send("test.A", 1, stream=stream)
    (row,), lease = claim_messages(Queue(INBOX))
    lease.release([row.message_id], {row.stream_id} - {None})

    assert cancel(receipt)


def test_release_of_a_lost_lease_keeps_the_new_claim(expire_leases):
    send("test.A", 1, stream="s")
    receipt = send("test.A", 2, stream="s")
    rows, lost_lease = claim_messages(Queue(INBOX))
    expire_leases()
    assert receipt.message_id in claim()

    lost_lease.release([receipt.message_id], [rows[0].stream_id])

    assert_is_kept(receipt)


def claim_and_release():
    rows, lease = claim_messages(Queue(INBOX))
    lease.release([row.message_id for row in rows], {row.stream_id for row in rows} - {None})


def test_later_message_of_an_expired_claim_is_kept_after_another_worker_releases_it(handled, expire_leases):
    ids = [send("test.A", n, stream="s", max_attempts=1).message_id for n in range(3)]
    claim(limit=2)  # With batch_commit, both handlers can run before the first message is deleted.
    expire_leases()

    claim_and_release()

    assert_is_kept(ids[1])
    assert cancel(ids[2])
    drain()
    assert handled == [0, 1]


@with_commits
def test_claim_that_never_reached_its_worker_keeps_only_the_messages_of_an_earlier_claim(expire_leases):
    earlier = [send("test.A", n, stream="earlier").message_id for n in range(3)]
    claim()
    expire_leases()
    new = send("test.A", 3, stream="new").message_id
    rows, lease = claim_messages(Queue(INBOX), per_stream=1)
    assert {row.message_id for row in rows} == {earlier[0], new}

    lease.release_all()

    assert [cancel(message_id) for message_id in earlier] == [False] * 3
    assert cancel(new)


@with_and_without_stream
def test_message_of_a_revoked_claim_is_kept_after_another_worker_releases_it(handled, stream):
    message_id = send("test.A", 1, stream=stream, max_attempts=1).message_id
    claim()
    controls.stop(INBOX, message_id)
    controls.run_now(INBOX, message_id)
    expire_message_leases(INBOX)

    claim_and_release()

    assert_is_kept(message_id)
    drain()
    assert handled == [1]


def claim_and_acknowledge_without_releasing_the_stream():
    (row,), lease = claim_messages(Queue(INBOX), limit=1)
    lease.record(succeeded=[row.message_id], retries=[], stream_ids={row.stream_id})


def test_expired_lease_does_not_count_against_a_message_that_it_never_claimed(expire_leases):
    send("test.A", 1, stream="s")
    receipt = send("test.A", 2, stream="s")
    claim_and_acknowledge_without_releasing_the_stream()
    expire_leases()

    claim_and_release()

    assert not DeliveryLogEntry.objects.filter(message_id=receipt.message_id).exists()
    assert cancel(receipt)


@with_commits
def test_expired_lease_does_not_make_a_claim_wait_for_a_cancellation(expire_leases):
    send("test.A", 1, stream="s")
    receipt = send("test.A", 2, stream="s")
    claim_and_acknowledge_without_releasing_the_stream()
    expire_leases()

    with cancel_in_open_transaction(receipt), transaction.atomic():
        execute("SET LOCAL lock_timeout = '1s'")
        other = send("test.A", 3, stream="a")

        assert claim() == [other.message_id]


@with_and_without_stream
@pytest.mark.parametrize("error", [ValueError(), Delay(WEEK)])
def test_attempted_message_is_kept(stream, error):
    @handles("test.A")
    def fail(message):
        raise error

    receipt = send("test.A", 1, stream=stream)
    drain()

    assert_is_kept(receipt)


@with_and_without_stream
@pytest.mark.parametrize("was_claimed", [False, True])
def test_stopped_message_is_kept_and_a_revoked_claim_still_counts(stream, was_claimed):
    message_id = send("test.A", 1, stream=stream).message_id
    if was_claimed:
        claim()

    controls.stop(INBOX, message_id)
    assert_is_kept(message_id)

    controls.run_now(INBOX, message_id)
    assert cancel(message_id) is not was_claimed


def test_letter_and_its_recovery_and_hook_are_kept(shop):
    dead_letter_messages(1)
    letter = own(DeadLetter).get()
    assert_is_kept(letter.source_id)
    on_dead_letter("test.N")(lambda letter: None)
    drain()  # Subscribes the hook.
    execute("SELECT deadletters_enqueue_hooks(%s)", [[letter.pk]])
    execute("SELECT deadletters_recover_letter(%s, 'ann')", [letter.pk])

    assert own(InboxMessage).count() == 2
    for message in own(InboxMessage):
        assert_is_kept(message.pk)


def test_ids_that_are_not_queued_in_the_inbox_change_nothing(configure, project):
    configure(ROUTES={"billing": "inbox"})
    project()
    append_event("s", "test.Happened", {})
    processed = send("test.A", 1)
    execute("UPDATE wh_inbox SET processed_at = now() WHERE message_id = %s", [processed.message_id])

    assert_is_kept(processed)
    assert_is_kept(publish("test.A", 1, destination="billing"))
    assert_is_kept(own(PerspectiveEvent).get().pk)
    assert_is_kept(uuid4())


@with_commits
def test_handler_cancels_a_later_message_of_its_stream_but_not_its_own(handled):
    results = []
    handles("test.Paid")(lambda message: results.extend([cancel(message.id), cancel(reminder)]))
    send("test.Paid", 1, stream="s")
    reminder = send("test.A", "reminder", stream="s", delay=WEEK)
    send("test.A", "shipment", stream="s")

    drain_threaded()

    assert results == [False, True]
    assert handled == ["shipment"]


@with_commits
def test_open_transaction_holds_up_only_its_own_stream(handled):
    # No drainer polls this type, so the stream would stay in its lane unless the cancellation wakes it.
    with cancel_in_open_transaction(send("test.Unhandled", 1, stream="s")):
        send("test.A", "later", stream="s")
        send("test.A", "other", stream="a")
        drain_threaded()
        assert handled == ["other"]

    drain_threaded()
    assert handled == ["other", "later"]


@with_commits
@with_and_without_stream
def test_claim_passes_over_a_message_that_is_being_cancelled(stream):
    with cancel_in_open_transaction(send("test.A", 1, stream=stream)):
        other = send("test.A", 2, stream=stream and "a")

        assert claim(limit=1) == [other.message_id]

    assert claim() == []


@with_commits
def test_rollback_restores_the_message_in_its_place(handled, make_all_due):
    receipts = [send("test.A", n, stream="s", message_id=uuid4()) for n in range(3)]
    with transaction.atomic():
        assert cancel(receipts[1])
        run_concurrently(drain_threaded)
        assert handled == [0]
        transaction.set_rollback(True)

    make_all_due()
    drain()

    assert handled == [0, 1, 2]
    assert not send("test.A", 1, message_id=receipts[1].message_id).is_new


@with_commits
@with_and_without_stream
def test_cancellation_that_loses_to_a_claim_keeps_no_lock(stream):
    receipt = send("test.A", 1, stream=stream, message_id=uuid4())

    @transaction.atomic
    def cancel_and_check_locks():
        is_cancelled = cancel(receipt)
        with open_connection() as other:
            for table in ("wh_inbox", "wh_message_deduplication"):
                other.execute(f"SELECT FROM {table} WHERE message_id = %s FOR UPDATE NOWAIT", [receipt.message_id])
        return is_cancelled

    assert run_in_lock_order(claim, cancel_and_check_locks) == [[receipt.message_id], False]


@with_commits
@with_and_without_stream
def test_old_snapshot_cannot_cancel_a_claimed_message(stream):
    claimed = send("test.A", 1, stream=stream)
    scheduled = send("test.A", 2, stream=stream, delay=WEEK)

    with transaction.atomic():
        execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        run_concurrently(claim)

        assert cancel(scheduled)
        with pytest.raises(OperationalError, match="serialize"), transaction.atomic():
            cancel(claimed)


@with_commits
def test_concurrent_rescheduling_leaves_one_message():
    message_id = send("test.A", 1, message_id=uuid4()).message_id

    @transaction.atomic
    def reschedule():
        return cancel(message_id) and send("test.A", 1, message_id=message_id, delay=WEEK).is_new

    assert run_in_lock_order(reschedule, reschedule) == [True, True]
    assert own(InboxMessage).count() == 1


@pytest.mark.slow
@with_commits
def test_each_message_is_either_cancelled_or_handled_under_load():
    handled, cancelled, has_started = [], [], Event()

    @handles("test.A", concurrency=4, atomic=False)
    def handle(message):
        handled.append(message.id)
        has_started.set()

    streams = [None, None, "s", "a", "b"]
    ids = [send("test.A", n, stream=streams[n % 5]).message_id for n in range(1_000)]

    def cancel_each(message_ids):
        assert has_started.wait(TIMEOUT)
        for message_id in message_ids:
            with transaction.atomic():
                if cancel(message_id):
                    cancelled.append(message_id)

    run_concurrently(drain_threaded, lambda: cancel_each(ids[::2]), lambda: cancel_each(ids[::3]))
    drain_threaded()

    assert cancelled
    assert Counter(handled + cancelled) == Counter(ids)
    assert not own(Stream).exists()
