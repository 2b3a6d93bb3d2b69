"""Recovering several letters of one stream, on every source."""

import pytest

from deadletters.base.filters.selection import Letters
from deadletters.lifecycle.transitions import recover
from deadletters.models import DeadLetter, Disposition, Occurrence, RecoveryRun, RecoveryStatus, RunState
from deadletters.recovery import timeouts
from deadletters.recovery.dispatcher import dispatch_runs
from deadletters.recovery.plan import Plan
from deadletters.recovery.queries.runs import get_run
from queues import Terminal
from queues.models import Stream, StreamBlock
from tests.support.budgets import AMPLE_SECONDS
from tests.support.rows import move_with_sql
from tests.support.runs import item_counts, reason_counts, start_run
from tests.support.sources import DESTINATION, QUEUES, create_driver
from tests.support.triage import set_disposition
from tests.support.unrelated import own, own_sql

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("unrelated_rows")]


@pytest.fixture(params=QUEUES, ids=lambda queue: queue.source)
def source(request, handlers, configure, monkeypatch):
    """A source on which a dead letter blocks its stream."""
    configure(ROUTES={DESTINATION: "inbox"}, HOLD_OUTBOX_TYPES=["*"])
    return create_driver(request.param, monkeypatch, after_death="hold")


def fail_on(source, *payloads):
    def side_effect(call):
        if call.payload in payloads:
            raise Terminal("broken")

    source.side_effect = side_effect
    source.calls.clear()


def create_stream(source, *, length, moved):
    """Send 1..length. Message 1 fails, and those in `moved` are dead-lettered through SQL. Return the letter ids."""
    message_ids = {number: source.put(number, stream="s") for number in range(1, length + 1)}
    fail_on(source, 1)
    source.drain()
    fail_on(source)
    first = own(DeadLetter).get().pk
    return [first, *(move_with_sql(message_ids[number], source=source.source) for number in moved)]


def test_stream_stays_blocked_until_every_letter_is_recovered(source):
    first, second = create_stream(source, length=3, moved=[2])

    recover(first, "ann")
    source.drain()
    assert (source.payloads, own(Stream).get().held_by) == ([1], second)

    recover(second, "ann")
    source.drain()
    assert source.payloads == [1, 2, 3]
    assert not own(StreamBlock).exists()


def test_letters_recovered_in_reverse_run_in_order(source):
    for letter_id in reversed(create_stream(source, length=3, moved=[2])):
        recover(letter_id, "ann")
        source.drain()

    assert source.payloads == [1, 2, 3]


def test_message_between_two_letters_runs_in_its_position(source):
    first, _third = create_stream(source, length=4, moved=[3])

    recover(first, "ann")
    source.drain()

    assert source.payloads == [1, 2]


@pytest.mark.parametrize("index", [0, 1])
@pytest.mark.parametrize("action", ["give_up", "purge"])
def test_resolving_one_letter_keeps_the_other_block(source, sql, action, index):
    letters = create_stream(source, length=3, moved=[2])
    resolved = letters.pop(index)

    if action == "give_up":
        set_disposition(resolved, Disposition.MARK_PERMANENTLY_FAILED)
    else:
        sql("SELECT deadletters_purge(%s, true)", [resolved])
    source.drain()

    assert source.payloads == []
    assert own(Stream).get().held_by == own(StreamBlock).get().pk == letters[0]


def test_unblocking_a_stream_removes_all_its_blocks(source, sql):
    create_stream(source, length=3, moved=[2])

    sql(f"SELECT queues_unblock_stream(queue, stream_id) FROM wh_streams WHERE {own_sql('wh_streams')}")
    source.drain()

    assert source.payloads == [3]
    assert not own(StreamBlock).exists()


def test_run_recovers_a_blocked_stream_in_one_dispatch(source, operator):
    run_id = start_run(operator, Letters(ids=create_stream(source, length=5, moved=[2, 3, 4])))

    dispatch_runs(AMPLE_SECONDS)
    source.drain()

    assert source.payloads == [1, 2, 3, 4, 5]
    assert item_counts(run_id) == {"recovered": 4}


def test_run_recovers_an_unblocked_stream_in_one_dispatch(work, operator):
    fail_on(work, 1, 2, 3)
    for number in (1, 2, 3):
        work.put(number, stream="s")
    work.drain()
    fail_on(work)
    run_id = start_run(operator, Letters(ids=list(own(DeadLetter).values_list("pk", flat=True))))

    dispatch_runs(AMPLE_SECONDS)
    work.drain()

    assert work.payloads == [1, 2, 3]
    assert item_counts(run_id) == {"recovered": 3}


def test_letters_behind_a_repeated_failure_are_skipped(source, operator):
    letters = create_stream(source, length=5, moved=[2, 3, 4])
    fail_on(source, 1)
    run_id = start_run(operator, Letters(ids=letters), Plan(canary=0, in_flight=3))

    dispatch_runs(AMPLE_SECONDS)
    source.drain()
    dispatch_runs(AMPLE_SECONDS)

    assert source.payloads == [1]
    assert (get_run(run_id).state, reason_counts(run_id)) == (RunState.FINISHED, {"stream_blocked": 3})
    followers = DeadLetter.objects.filter(pk__in=letters[1:])
    assert set(followers.values_list("recovery_status", "recoveries_total")) == {(RecoveryStatus.PENDING, 0)}
    assert own(Occurrence).exclude(recovery_sent_at=None).count() == 1

    fail_on(source)
    start_run(operator, Letters(ids=letters))
    dispatch_runs(AMPLE_SECONDS)
    source.drain()
    assert source.payloads == [1, 2, 3, 4, 5]


def test_sweep_withdraws_blocked_items_of_a_paused_run(source, operator):
    run_id = start_run(operator, Letters(ids=create_stream(source, length=2, moved=[2])))
    fail_on(source, 1)
    dispatch_runs(AMPLE_SECONDS)
    source.drain()
    own(RecoveryRun).update(state=RunState.PAUSED)  # As if the failure had come too late for Pause.

    assert timeouts.sweep() == 1
    assert (reason_counts(run_id), source.rows()) == ({"stream_blocked": 1}, [])


@pytest.mark.parametrize(
    ("disposition", "payloads"), [(Disposition.HOLD_INDEFINITELY, []), (Disposition.MARK_PERMANENTLY_FAILED, [2, 3])]
)
def test_withdrawn_letter_blocks_later_recoveries_unless_it_is_given_up(source, operator, disposition, payloads):
    letter_ids = create_stream(source, length=3, moved=[2])
    start_run(operator, Letters(ids=letter_ids))
    dispatch_runs(AMPLE_SECONDS)

    set_disposition(letter_ids[0], disposition)
    source.drain_repeatedly(2)

    assert source.payloads == payloads
