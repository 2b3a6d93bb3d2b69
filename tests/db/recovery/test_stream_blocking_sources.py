"""A dead letter blocks its stream, in the inbox and in perspectives."""

import pytest

from deadletters.lifecycle.transitions import RecoverResult, recover
from deadletters.models import DeadLetter, Disposition, RecoveryStatus
from queues import Delay, Terminal
from queues.core.sources import INBOX, PERSPECTIVES, Queue
from queues.models import DeliveryLogEntry, Stream
from queues.store import claims
from tests.support.rows import move_with_sql
from tests.support.sources import PERSPECTIVE, create_driver
from tests.support.triage import set_disposition
from tests.support.unrelated import own, own_sql

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("unrelated_rows")]


@pytest.fixture(
    params=[Queue(source=INBOX), Queue(source=PERSPECTIVES, perspective=PERSPECTIVE)], ids=lambda q: q.source
)
def work(request, handlers, monkeypatch):
    """A source with blocking streams. The payload "poison" fails until `fixed` is set."""
    work = create_driver(request.param, monkeypatch, after_death="hold")
    work.fixed = False

    def fail_on_poison(call):
        if call.payload == "poison" and not work.fixed:
            raise Terminal("broken")

    work.side_effect = fail_on_poison
    return work


@pytest.fixture
def letter(work):
    """Return a letter that blocks messages 1 and 2. Messages 8 and 9, in another stream, have been handled."""
    for payload in (0, "poison", 1, 2):
        work.put(payload, stream="s")
    for payload in (8, 9):
        work.put(payload, stream="other")
    work.drain()
    return own(DeadLetter).get()


def test_later_messages_wait_while_other_streams_run(work, letter):
    assert sorted(work.payloads, key=str) == [0, 8, 9, "poison"]
    assert [(row["attempts"], row["releases"], row["lease_token"]) for row in work.rows()] == [(0, 0, None)] * 2
    assert own(Stream).get().held_by == letter.pk
    work.put("new message", stream="s")
    claims.admit_streams(work.queue)
    assert own(Stream).get().due_at.year == 9000, "a new message does not wake the stream"
    assert work.claim()[0] == []
    assert DeliveryLogEntry.objects.count() == 1


def test_only_the_recovered_message_is_claimed(work, letter):
    assert recover(letter.pk, "ann") is RecoverResult.SENT

    rows, lease = work.claim()
    assert [(row.message_id, row.dead_letter_id) for row in rows] == [(letter.source_id, letter.pk)]
    lease.release_all()
    assert [row.message_id for row in work.claim()[0]] == [letter.source_id]


def test_successful_recovery_resumes_the_stream_in_order(work, letter):
    work.fixed = True
    recover(letter.pk, "ann")
    work.drain()

    assert [payload for payload in work.payloads if payload not in (8, 9)] == [0, "poison", "poison", 1, 2]
    letter.refresh_from_db()
    assert letter.recovery_status == RecoveryStatus.RECOVERED
    assert work.rows() == []


def test_unsuccessful_recovery_keeps_the_block(work, letter):
    recover(letter.pk, "ann")
    work.drain()
    letter.refresh_from_db()
    assert (letter.occurrence_count, own(Stream).get().held_by) == (2, letter.pk)

    outcomes = iter([Delay(60), ValueError("again")])

    def raise_next(call):
        raise next(outcomes)

    work.side_effect = raise_next
    recover(letter.pk, "ann")
    work.drain_repeatedly(2)

    assert own(Stream).get().held_by == letter.pk
    assert work.payloads[-3:] == ["poison"] * 3
    assert len(work.rows()) == 3


def test_giving_up_unblocks_the_stream(work, letter):
    set_disposition(letter.pk, Disposition.MARK_PERMANENTLY_FAILED)
    work.drain()

    assert work.payloads[-2:] == [1, 2]


def test_manual_unblock_leaves_the_letter_open(work, letter, sql):
    sql(f"SELECT queues_unblock_stream(queue, stream_id) FROM wh_streams WHERE {own_sql('wh_streams')}")
    work.drain()

    assert work.payloads[-2:] == [1, 2]
    letter.refresh_from_db()
    assert letter.recovery_status == RecoveryStatus.PENDING


def test_sql_move_blocks_the_stream(work):
    first = work.put("first", stream="s")
    work.put("behind", stream="s")
    move_with_sql(first, source=work.source)
    work.drain()

    assert work.payloads == []


def test_new_letter_blocks_an_unblocked_stream(work, letter, sql):
    sql(f"SELECT queues_unblock_stream(queue, stream_id) FROM wh_streams WHERE {own_sql('wh_streams')}")

    def fail_on_next(call):
        if call.payload == 1:
            raise Terminal("broken")

    work.side_effect = fail_on_next
    work.drain()

    second = own(DeadLetter).exclude(pk=letter.pk).get()
    assert own(Stream).get().held_by == second.pk
    assert work.payloads[-1] == 1
