"""Edge cases of stream blocking. See `test_stream_blocking_sources` for the basic behaviour."""

import json

import pytest

from deadletters.lifecycle.transitions import recover
from deadletters.models import DeadLetter, Disposition, RecoveryStatus
from queues import Terminal, handles, publish, send
from queues.core.sources import INBOX, OUTBOX, Queue
from queues.models import InboxMessage, OutboxMessage, Stream
from queues.store import claims
from tests.support.claims import claim_messages
from tests.support.draining import drain
from tests.support.triage import set_disposition, while_claimed
from tests.support.unrelated import own, own_sql

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("unrelated_rows")]


@pytest.fixture
def steps(handlers):
    """Register a blocking handler. Return the list of handled payloads and the set of payloads that fail."""
    handled, failing = [], {1}

    @handles("test.Step", after_death="hold")
    def step(message):
        if message.payload in failing:
            raise Terminal("broken")
        handled.append(message.payload)

    return handled, failing


def send_steps(*numbers, stream="s"):
    for number in numbers:
        send("test.Step", number, stream=stream)


def test_empty_blocked_stream_blocks_later_messages(steps):
    handled, _ = steps
    send_steps(1)
    drain()
    send_steps(2)
    drain()

    assert handled == []
    assert own(Stream).get().held_by == own(DeadLetter).get().dead_letter_id


def test_new_message_does_not_wake_blocked_stream(steps, sql):
    send_steps(1)
    drain()
    send_steps(2)
    claims.admit_streams(Queue.named(INBOX))

    assert sql(f"SELECT due_at = queues_never() AS waits FROM wh_streams WHERE {own_sql('wh_streams')}") == [
        {"waits": True}
    ]


def test_earliest_letter_remains_the_blocker(steps, sql):
    send_steps(1, 2)
    drain()
    first = own(DeadLetter).get().dead_letter_id
    follower = own(InboxMessage).get().message_id
    move = {"source_id": str(follower), "failure_reason": 99, "cause": "operator", "blocks_stream": True}
    sql("SELECT * FROM deadletters_move_batch('wh_inbox', %s, NULL, 'b')", json.dumps([move]))

    assert own(Stream).get().held_by == first


def test_recovered_message_runs_when_a_later_one_is_dead_lettered(steps, sql):
    handled, failing = steps
    send_steps(1, 2, 3)
    drain()
    failing.clear()
    recover(own(DeadLetter).get().dead_letter_id, "ann")
    claims.admit_streams(Queue.named(INBOX))
    follower = own(InboxMessage).filter(dead_letter_id=None).earliest("position").message_id
    move = {"source_id": str(follower), "failure_reason": 99, "cause": "operator", "blocks_stream": True}
    sql("SELECT * FROM deadletters_move_batch('wh_inbox', %s, NULL, 'b')", json.dumps([move]))
    drain()

    assert handled == [1]


def test_blocking_revokes_other_leases(steps, sql):
    """Otherwise a claimed message after the dead letter would still run."""
    send_steps(2, 3)
    claims.admit_streams(Queue.named(INBOX))
    rows, lease = claim_messages(Queue.named(INBOX))
    move = {"source_id": str(rows[0].message_id), "failure_reason": 99, "cause": "operator", "blocks_stream": True}
    sql("SELECT * FROM deadletters_move_batch('wh_inbox', %s, NULL, 'b', NULL, true)", json.dumps([move]))

    assert not lease.get_messages([row.message_id for row in rows[1:]])
    assert drain().messages == 0


def test_stream_is_unblocked_only_by_a_successful_recovery(steps):
    handled, failing = steps
    send_steps(1, 2, 3)
    drain()
    recover(own(DeadLetter).get().dead_letter_id, "ann")
    drain()
    assert handled == []
    letter = own(DeadLetter).get()
    assert (letter.occurrence_count, own(Stream).get().held_by) == (2, letter.dead_letter_id)

    failing.clear()
    recover(letter.dead_letter_id, "ann")
    drain()

    assert handled == [1, 2, 3]
    assert own(DeadLetter).get().recovery_status == RecoveryStatus.RECOVERED
    assert not own(Stream).exists()


def test_giving_up_in_flight_unblocks_after_the_next_failure(steps):
    handled, _ = steps
    send_steps(1, 2)
    drain()
    letter = own(DeadLetter).get()
    recover(letter.dead_letter_id, "ann")
    with while_claimed():
        set_disposition(letter.dead_letter_id, Disposition.MARK_PERMANENTLY_FAILED)
    drain()
    drain()

    letter.refresh_from_db()
    assert (handled, letter.recovery_status) == ([2], RecoveryStatus.PERMANENTLY_FAILED)


def test_repeated_failure_does_not_undo_a_manual_unblock(steps, sql):
    handled, _ = steps
    send_steps(1, 2)
    drain()
    sql(f"SELECT queues_unblock_stream(queue, stream_id) FROM wh_streams WHERE {own_sql('wh_streams')}")
    drain()
    recover(own(DeadLetter).get().dead_letter_id, "ann")
    drain()
    send_steps(3)
    drain()

    assert handled == [2, 3]
    assert own(DeadLetter).get().occurrence_count == 2


def test_unblock_reports_whether_the_stream_was_blocked(steps, sql):
    handled, _ = steps
    send_steps(1, 2)
    drain()

    assert sql(f"SELECT queues_unblock_stream(queue, stream_id) FROM wh_streams WHERE {own_sql('wh_streams')}") == [
        {"queues_unblock_stream": True}
    ]
    drain()

    assert handled == [2]
    assert sql("SELECT queues_unblock_stream('wh_inbox', gen_random_uuid())") == [{"queues_unblock_stream": False}]


def test_outbox_stream_is_blocked_for_configured_types(configure):
    configure(ROUTES={"here": "inbox"}, HOLD_OUTBOX_TYPES=["bank.*"], TRANSPORT_MAX_WAIT_SECONDS=1e-6)
    for stream, name in (("a", "bank.Paid"), ("b", "shop.Seen")):
        publish(name, 1, destination="nowhere", stream=stream, max_attempts=1)
        publish(name, 2, destination="here", stream=stream)
    drain(OUTBOX)

    assert list(own(InboxMessage).values_list("message_type", flat=True)) == ["shop.Seen"]
    assert list(own(OutboxMessage).values_list("message_type", flat=True)) == ["bank.Paid"]
