"""Stop, run now and dead-letter, on waiting and in-flight messages."""

import threading
from uuid import UUID, uuid4

import pytest
from django.core.exceptions import ObjectDoesNotExist, PermissionDenied, ValidationError
from django.db import connection

from deadletters.letters.services import change_letter
from deadletters.lifecycle.transitions import recover
from deadletters.live_queues import services
from deadletters.live_queues.queries.messages import get_messages
from deadletters.models import DeadLetter, OperatorAction
from queues import Delay, handles, send
from queues.core.exceptions import LeaseLost
from queues.core.outcomes import FailureReason
from queues.core.sources import STOPPED_UNTIL, Queue
from queues.models import Stream, StreamBlock
from queues.store.claims import admit_streams
from queues.store.controls import RunNowResult, StopResult
from queues.workers import wakeups
from tests.support.claims import claim_messages
from tests.support.draining import drain
from tests.support.factories import create_user
from tests.support.locking import run_concurrently
from tests.support.rows import PRIMARY_KEYS, SOURCES, insert_row
from tests.support.unrelated import own, own_sql

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("unrelated_rows")]


@pytest.fixture(autouse=True)
def woken(monkeypatch):
    """Record wake-ups instead of publishing them."""
    sources = []
    monkeypatch.setattr(wakeups, "send", lambda wakeup: sources.extend(wakeup.args))
    return sources


@pytest.fixture
def calls(handlers):
    """Register a handler for t.T and return the payloads that it receives."""
    payloads = []
    handles("t.T")(lambda message: payloads.append(message.payload))
    return payloads


@pytest.fixture
def get_row(sql):
    """Return a row of a source by its id."""

    def row(source, message_id):
        return next(iter(sql(f"SELECT * FROM {source} WHERE {PRIMARY_KEYS[source]} = %s", message_id)), None)

    return row


def send_message(*args, **kwargs):
    """Send a message and return its id."""
    return send(*args, **kwargs).message_id


def last_action():
    return OperatorAction.objects.latest("id")


def test_stopped_message_waits_for_run_now(operator, calls, inbox_row):
    message_id = send_message("t.T", 1)

    assert services.stop(source="wh_inbox", message_id=message_id, user=operator, reason="wait") is StopResult.STOPPED
    drain()
    assert calls == []
    assert inbox_row(message_id)["scheduled_for"] == STOPPED_UNTIL
    assert (last_action().action, last_action().message_id, last_action().reason) == ("stop", message_id, "wait")

    assert services.run_now(source="wh_inbox", message_id=message_id, user=operator) is RunNowResult.DUE
    drain()
    assert calls == [1]
    assert last_action().action == "run_now"


def test_repeated_stop_is_not_audited(operator, calls):
    message_id = send_message("t.T", 1)

    assert services.run_now(source="wh_inbox", message_id=message_id, user=operator) is RunNowResult.WAITING
    services.stop(source="wh_inbox", message_id=message_id, user=operator)
    before = OperatorAction.objects.count()
    assert services.stop(source="wh_inbox", message_id=message_id, user=operator) is StopResult.ALREADY
    assert OperatorAction.objects.count() == before


def test_stopped_message_delays_its_stream(operator, calls):
    first, _second = send_message("t.T", 1, stream="s"), send_message("t.T", 2, stream="s")
    send("t.T", 3, stream="other")

    services.stop(source="wh_inbox", message_id=first, user=operator)
    drain()
    assert calls == [3]
    services.run_now(source="wh_inbox", message_id=first, user=operator)
    drain()
    assert calls == [3, 1, 2]


def test_stop_does_not_delay_earlier_stream_messages(operator, calls):
    send("t.T", 1, stream="s")
    second = send_message("t.T", 2, stream="s")
    send("t.T", 3, stream="s")

    services.stop(source="wh_inbox", message_id=second, user=operator)
    drain()
    assert calls == [1]


def test_run_now_does_not_move_a_waiting_stream_behind_the_others(operator):
    message_id = send_message("t.T", 1, stream="s")
    admit_streams(Queue("wh_inbox"))
    due_at = own(Stream).get().due_at

    services.run_now(source="wh_inbox", message_id=message_id, user=operator)

    assert own(Stream).get().due_at == due_at


def test_run_now_ends_a_delay(operator, handlers):
    calls = []

    @handles("t.T")
    def delay_once(message):
        calls.append(message.meta.delays)
        if not message.meta.delays:
            raise Delay(3600)

    message_id = send_message("t.T", 1)
    drain()
    drain()
    assert calls == [0]

    assert services.run_now(source="wh_inbox", message_id=message_id, user=operator) is RunNowResult.DUE
    drain()
    assert calls == [0, 1]


@pytest.mark.parametrize("source", SOURCES)
@pytest.mark.parametrize("stream", [None, UUID(int=9)])
def test_actions_work_on_every_source(operator, get_row, source, stream):
    if stream is None and source == "wh_perspective_events":
        stream = UUID(int=10)
    message_id = insert_row(source, stream_id=stream, error="ValueError: seen before", failure_reason=4)

    services.stop(source=source, message_id=message_id, user=operator)
    assert get_row(source, message_id)["scheduled_for"] == STOPPED_UNTIL
    assert services.run_now(source=source, message_id=message_id, user=operator) is RunNowResult.DUE
    assert get_row(source, message_id)["attempts"] == 7

    letter_id = services.dead_letter(source=source, message_id=message_id, user=operator, reason="the wrong tenant")
    letter = DeadLetter.objects.get(pk=letter_id)
    assert get_row(source, message_id) is None
    assert (letter.cause, letter.failure_reason, letter.attempts_when_dlq) == ("operator", 4, 7)
    assert letter.error_text == "the wrong tenant\nlast error: ValueError: seen before"
    assert (last_action().action, last_action().message_id, last_action().dead_letter_id) == (
        "dead_letter",
        message_id,
        letter.pk,
    )


def test_missing_message_raises_without_audit(operator):
    for action in (services.stop, services.run_now, services.dead_letter):
        with pytest.raises(ObjectDoesNotExist):
            action(source="wh_inbox", message_id=uuid4(), user=operator, reason="x")

    assert not OperatorAction.objects.exists()


def test_dead_letter_requires_a_reason(operator, inbox_row):
    message_id = send_message("t.T", 1)

    with pytest.raises(ValidationError):
        services.dead_letter(source="wh_inbox", message_id=message_id, user=operator, reason=" \n ")
    assert inbox_row(message_id)


def test_actions_require_permission(db, inbox_row):
    viewer, message_id = create_user("vic", "Viewers"), send_message("t.T", 1)
    actions = (services.stop, services.run_now, services.dead_letter)

    for action in actions:
        with pytest.raises(PermissionDenied):
            action(source="wh_inbox", message_id=message_id, user=viewer, reason="x")
    assert inbox_row(message_id)["scheduled_for"] != STOPPED_UNTIL


def test_stream_continues_after_stopped_head_is_dead_lettered(operator, calls):
    handles("t.Optional", after_death="continue")(print)
    first = send_message("t.Optional", 1, stream="s")
    send_message("t.T", 2, stream="s")
    services.stop(source="wh_inbox", message_id=first, user=operator)
    drain()
    assert calls == []

    services.dead_letter(source="wh_inbox", message_id=first, user=operator, reason="wrong")
    drain()
    assert calls == [2]


def test_manual_dead_letter_respects_hold_option(operator, handlers, sql):
    calls = []
    handles("t.Strict", after_death="hold")(lambda message: calls.append(message.payload))
    first = send_message("t.Strict", 1, stream="s")
    send_message("t.Strict", 2, stream="s")

    letter_id = services.dead_letter(source="wh_inbox", message_id=first, user=operator, reason="wrong")
    drain()
    assert calls == []
    (blocked,) = sql(f"SELECT * FROM wh_streams WHERE held_by IS NOT NULL AND {own_sql('wh_streams')}")
    assert blocked["held_by"] == letter_id
    params = {"queue": blocked["queue"], "stream_id": blocked["stream_id"], "held_by": blocked["held_by"]}
    assert services.unblock_stream(**params, user=operator)
    drain()
    assert calls == [2]


def test_manual_dead_letter_without_a_stream_blocks_nothing_despite_the_hold_option(operator, handlers):
    calls = []
    handles("t.Strict", after_death="hold")(lambda message: calls.append(message.payload))
    first = send_message("t.Strict", 1)
    send_message("t.Strict", 2)

    services.dead_letter(source="wh_inbox", message_id=first, user=operator, reason="wrong")
    drain()

    assert own(DeadLetter).get().source_id == first
    assert not own(StreamBlock).exists()
    assert calls == [2]


@pytest.mark.parametrize("stream", [None, "s"])
@pytest.mark.parametrize("has_started", [False, True])
def test_stopping_a_claimed_message_records_a_lost_lease_only_if_it_has_started(work, operator, stream, has_started):
    message_id = work.put(stream=stream)
    following_id = work.put(stream=stream)
    _, lease = work.claim()
    if has_started:
        lease.record_start(message_id, runs_once=True)

    assert services.stop(source=work.source, message_id=message_id, user=operator) is StopResult.REVOKED

    assert (work.row(message_id)["failure_reason"] == FailureReason.LEASE_EXPIRED) is has_started
    assert work.row(following_id)["failure_reason"] != FailureReason.LEASE_EXPIRED


@pytest.mark.parametrize("stream", [None, "s"])
def test_stop_leaves_expired_lease_for_next_claim(operator, calls, sql, inbox_row, stream):
    message_id = send_message("t.T", 1, stream=stream)
    sql("SELECT queues_admit_arrivals('wh_inbox', 10)")
    table = "wh_streams" if stream else "wh_inbox"
    expired = "lease_expiry = now() - interval '1 second', instance_id = gen_random_uuid()"
    sql(f"UPDATE {table} SET lease_token = gen_random_uuid(), {expired} WHERE {own_sql(table)}")
    sql(
        f"UPDATE wh_streams SET lane = 't.T' WHERE {own_sql('wh_streams')}"
    )  # A stream has a lane before it is claimed.

    assert services.stop(source="wh_inbox", message_id=message_id, user=operator) is StopResult.STOPPED
    (row,) = sql(f"SELECT lease_token IS NOT NULL AS has_lease FROM {table} WHERE {own_sql(table)}")
    assert row["has_lease"]
    services.run_now(source="wh_inbox", message_id=message_id, user=operator)
    drain()
    assert calls == [1]


class BlockingHandler:
    """A handler that signals when it starts, waits to be released, and then writes a row."""

    def __init__(self, handlers, **options):
        self.started, self.release, self.calls = threading.Event(), threading.Event(), []
        handles("t.Slow", **options)(self.handle)

    def handle(self, message):
        self.calls.append(message.meta.attempts)
        self.started.set()
        assert self.release.wait(20)
        with connection.cursor() as cursor:
            cursor.execute("INSERT INTO test_handler_writes VALUES (%s)", [message.payload])

    def while_running(self, action):
        """Drain, call `action` while the handler is running, and return its result."""

        def run_action():
            assert self.started.wait(20)
            try:
                return action()
            finally:
                self.release.set()

        return run_concurrently(drain, run_action)[1]


@pytest.fixture
def effects(sql):
    sql("CREATE TABLE test_handler_writes (n int)")
    yield lambda: [row["n"] for row in sql("SELECT n FROM test_handler_writes ORDER BY n")]
    sql("DROP TABLE test_handler_writes")


@pytest.mark.sweep
@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("stream", [None, "s"])
@pytest.mark.parametrize("max_attempts", [1, 5], ids=["last attempt", "first attempt"])
def test_stop_rolls_back_running_handler_without_counting_attempt(
    operator, handlers, effects, inbox_row, stream, max_attempts
):
    handler = BlockingHandler(handlers, max_attempts=max_attempts)
    message_id = send_message("t.Slow", 1, stream=stream)

    assert (
        handler.while_running(lambda: services.stop(source="wh_inbox", message_id=message_id, user=operator))
        is StopResult.REVOKED
    )
    row = inbox_row(message_id)
    assert (handler.calls, effects()) == ([1], [])
    assert row["attempts"] - row["delays"] - row["releases"] == 0
    assert (row["scheduled_for"], row["lease_token"], row["started_at"]) == (STOPPED_UNTIL, None, None)

    services.run_now(source="wh_inbox", message_id=message_id, user=operator)
    drain()
    assert effects() == [1]


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("max_attempts", [1, 5], ids=["last attempt", "first attempt"])
def test_stop_applies_to_claimed_message_behind_running_head(operator, handlers, effects, inbox_row, max_attempts):
    handler = BlockingHandler(handlers, max_attempts=max_attempts)
    head, follower = send_message("t.Slow", 1, stream="s"), send_message("t.Slow", 2, stream="s")

    assert (
        handler.while_running(lambda: services.stop(source="wh_inbox", message_id=follower, user=operator))
        is StopResult.REVOKED
    )
    row = inbox_row(head)
    assert row is None or row["attempts"] - row["releases"] == 0
    drain()
    assert (effects(), inbox_row(head)) == ([1], None)
    assert inbox_row(follower)["scheduled_for"] == STOPPED_UNTIL


def stop_and_run(work, operator, message_id):
    services.stop(source=work.source, message_id=message_id, user=operator)
    assert services.run_now(source=work.source, message_id=message_id, user=operator) is RunNowResult.DUE


def dead_letter_and_recover(work, operator, message_id):
    recover(services.dead_letter(source=work.source, message_id=message_id, user=operator, reason="Stuck"), "ann")


@pytest.mark.parametrize("ending", ["call ends", "worker is lost"])
@pytest.mark.parametrize(
    ("interrupt", "stream"), [(stop_and_run, None), (stop_and_run, "s"), (dead_letter_and_recover, "s")]
)
def test_next_run_waits_for_the_interrupted_call(work, operator, interrupt, stream, ending):
    message_id = work.put(1, stream=stream)
    rows, lease = work.claim()
    stream_ids = [row.stream_id for row in rows if row.stream_id]

    interrupt(work, operator, message_id)
    work.drain()

    assert work.payloads == []
    assert [message.is_revoked for message in get_messages(work.source, [message_id])] == [True]
    assert lease.renew(rows) == 1
    with pytest.raises(LeaseLost):
        lease.record(succeeded=[message_id], retries=[], stream_ids=stream_ids)

    if ending == "call ends":
        lease.release([message_id], stream_ids)
    else:
        work.expire_leases()
    work.drain()
    assert work.payloads == [1]
    assert "worker_lost" not in dict(work.logged()).values()


def test_stream_waits_for_a_running_call_whose_letter_is_given_up(operator, calls):
    running, _following = send_message("t.T", 1, stream="s"), send_message("t.T", 2, stream="s")
    rows, lease = claim_messages(Queue("wh_inbox"), per_stream=1)
    letter_id = services.dead_letter(source="wh_inbox", message_id=running, user=operator, reason="Stuck")
    change_letter(dead_letter_id=letter_id, user=operator, action="give_up", reason="Not needed")

    drain()
    assert calls == []

    lease.release([], [rows[0].stream_id])
    drain()
    assert calls == [2]


def test_dead_lettering_an_unclaimed_message_lets_the_running_one_finish(operator, calls):
    running, following = send_message("t.T", 1, stream="s"), send_message("t.T", 2, stream="s")
    rows, lease = claim_messages(Queue("wh_inbox"), per_stream=1)

    services.dead_letter(source="wh_inbox", message_id=following, user=operator, reason="Wrong")

    assert lease.get_messages([running]) == rows


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("stream", [None, "s"])
def test_run_now_leaves_in_flight_message_unchanged(operator, handlers, effects, stream):
    handler = BlockingHandler(handlers)
    message_id = send_message("t.Slow", 1, stream=stream)

    started = handler.while_running(lambda: services.run_now(source="wh_inbox", message_id=message_id, user=operator))
    assert started is RunNowResult.IN_FLIGHT
    assert effects() == [1]
    assert not OperatorAction.objects.exists()


@pytest.mark.sweep
@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("stream", [None, "s"])
@pytest.mark.parametrize("max_attempts", [1, 5], ids=["last attempt", "first attempt"])
def test_dead_letter_rolls_back_running_handler(operator, handlers, effects, inbox_row, stream, max_attempts):
    handler = BlockingHandler(handlers, max_attempts=max_attempts)
    message_id = send_message("t.Slow", 1, stream=stream)

    letter_id = handler.while_running(
        lambda: services.dead_letter(source="wh_inbox", message_id=message_id, user=operator, reason="wrong")
    )
    assert DeadLetter.objects.get(pk=letter_id).cause == "operator"
    assert (effects(), inbox_row(message_id)) == ([], None)


@pytest.mark.django_db(transaction=True)
def test_concurrent_dead_letter_calls_create_one_letter(operator):
    message_id = send_message("t.T", 1)

    def move():
        try:
            return services.dead_letter(source="wh_inbox", message_id=message_id, user=operator, reason="wrong")
        except ObjectDoesNotExist:
            return None

    results = run_concurrently(move, move)
    assert sorted(outcome is None for outcome in results) == [False, True]
    assert own(DeadLetter).get().occurrence_count == 1
    assert OperatorAction.objects.count() == 1
