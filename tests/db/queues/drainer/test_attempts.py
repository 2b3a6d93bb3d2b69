"""Attempt limits, delays and backoff."""

import asyncio

import pytest

from deadletters.models import DeadLetter
from queues import Delay, Subject, Terminal, attribute, attributed, handles, send
from queues.conf import conf
from queues.core.outcomes import NO_LIMIT, Cause, FailureReason
from queues.core.sources import INBOX
from queues.drainer.loop import drain_inline
from tests.support.sources import always_fail
from tests.support.unrelated import own

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("unrelated_rows")]


def always_delay(call):
    raise Delay(3600, "the bank is closed")


def test_successful_message_is_deleted(work):
    work.put()

    assert work.drain().counts == {"success": 1}
    assert (work.rows(), work.logged()) == ([], [])
    assert not own(DeadLetter).exists()


@pytest.mark.parametrize("limit", [1, 3])
def test_message_is_dead_lettered_after_exactly_max_attempts(work, configure, limit):
    configure(MAX_ATTEMPTS=limit)
    work.side_effect = always_fail
    message_id = work.put(stream="s")
    stream_id = work.row(message_id)["stream_id"]
    work.drain_repeatedly(limit + 1)

    letter = own(DeadLetter).get()
    assert len(work.calls) == letter.attempts_when_dlq == limit
    assert work.logged() == [(attempt, "failure") for attempt in range(1, limit + 1)]
    assert (letter.source_table, letter.source_id, letter.stream_id) == (work.source, message_id, stream_id)
    assert (letter.cause, letter.failure_reason) == (Cause.ATTEMPTS_EXHAUSTED, FailureReason.MAX_ATTEMPTS_EXCEEDED)
    assert (letter.error_line, letter.generation) == (f"ValueError: attempt {limit}", conf().generation)
    assert work.rows() == []


def test_last_attempt_can_succeed(inbox):
    inbox.side_effect = lambda call: call.number == 3 or always_fail(call)
    inbox.put(max_attempts=3)
    inbox.drain_repeatedly(3)

    assert (len(inbox.calls), inbox.rows()) == (3, [])
    assert not own(DeadLetter).exists()


@pytest.mark.parametrize(("setting", "column"), [(None, None), (1, NO_LIMIT)])
def test_message_without_a_limit_stays_queued(inbox, configure, setting, column):
    configure(MAX_ATTEMPTS=setting)
    inbox.side_effect = always_fail
    message_id = inbox.put(attempts=99, max_attempts=column)
    inbox.drain()

    assert inbox.row(message_id)["attempts"] == 100


@pytest.mark.parametrize(("max_attempts", "calls"), [(1, 2), (3, 3), (9, 4), (NO_LIMIT, 4)])
def test_overrides_bound_the_limit_of_a_message(inbox, configure, max_attempts, calls):
    configure(MIN_ATTEMPTS_OVERRIDE=2, MAX_ATTEMPTS_OVERRIDE=4)
    inbox.side_effect = always_fail
    inbox.put(max_attempts=max_attempts)
    inbox.drain_repeatedly(5)

    assert len(inbox.calls) == own(DeadLetter).get().attempts_when_dlq == calls


@pytest.mark.parametrize(("max_delays", "delays"), [(1, 1), (9, 3), (NO_LIMIT, 3), (None, 3)])
def test_override_bounds_the_delays_of_a_message(inbox, configure, max_delays, delays):
    configure(MAX_DELAYS_OVERRIDE=3)
    inbox.side_effect = always_delay
    inbox.put(max_delays=max_delays)
    inbox.drain_repeatedly(5)

    letter = own(DeadLetter).get()
    assert letter.cause == Cause.DELAY_CAP
    assert letter.delays_when_dlq == delays


@pytest.mark.parametrize(("new_limit", "calls"), [(1, 2), (5, 5)], ids=["lowered", "raised"])
def test_changed_limit_applies_to_queued_messages(inbox, configure, new_limit, calls):
    configure(MAX_ATTEMPTS=3)
    inbox.side_effect = always_fail
    inbox.put()
    inbox.drain_repeatedly(2)
    configure(MAX_ATTEMPTS=new_limit)
    inbox.drain_repeatedly(4)

    assert len(inbox.calls) == len(inbox.logged()) == calls
    assert own(DeadLetter).get().error_line == f"ValueError: attempt {calls}"


@pytest.mark.parametrize("error", ["declined", "", None])
def test_row_inserted_over_its_limit_is_dead_lettered_with_its_stored_error(work, error):
    work.put(attempts=11, error=error)
    work.drain()

    letter = own(DeadLetter).get()
    assert (work.calls, letter.error_text, letter.attempts_when_dlq) == ([], error, 11)


def test_terminal_error_is_dead_lettered_at_once_with_its_context(work):
    def decline(call):
        with attributed(Subject("order", "42"), code="51"):
            raise Terminal(PermissionError("card declined"))

    work.side_effect = decline
    work.put()
    work.drain_repeatedly(2)

    letter = own(DeadLetter).get()
    assert (letter.cause, letter.error_line) == (Cause.TERMINAL, "PermissionError: card declined")
    assert letter.failure_detail == {"subjects": [{"type": "order", "id": "42"}], "detail": {"code": "51"}}
    assert list(letter.subjects.values_list("type", "id")) == [("order", "42")]
    assert work.logged() == [(1, "terminal")]


def test_failed_attempt_stores_its_traceback_and_causes(work):
    def call_bank(call):
        raise RuntimeError("outer") from OSError("inner")

    work.side_effect = call_bank
    message_id = work.put()
    work.drain()

    error = work.row(message_id)["error"]
    assert [part for part in ("RuntimeError: outer", "OSError: inner", "call_bank") if part not in error] == []


def test_dead_letter_keeps_the_classified_reason(inbox):
    def connect(call):
        raise ConnectionRefusedError

    inbox.side_effect = connect
    inbox.put(max_attempts=1)
    inbox.drain()

    assert own(DeadLetter).get().failure_reason == FailureReason.TRANSPORT_NOT_READY


@pytest.mark.parametrize("error", [asyncio.CancelledError, ConnectionResetError, ConnectionRefusedError])
def test_time_limit_is_not_an_outage(error, handlers):
    @handles("test.Slow", time_limit=0.01, max_attempts=1)
    async def wait(message):
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError as cancellation:
            raise error from cancellation

    send("test.Slow", {})
    drain_inline(INBOX)

    assert own(DeadLetter).get().failure_reason == FailureReason.MAX_ATTEMPTS_EXCEEDED


@pytest.mark.parametrize("error", [SystemExit, KeyboardInterrupt, GeneratorExit])
def test_base_exception_fails_only_its_message(inbox, error):
    def raise_once(call):
        if call.payload == 0:
            raise error

    inbox.side_effect = raise_once
    message_id, _ = inbox.put(0), inbox.put(1)

    assert inbox.drain().counts == {"success": 1, "failure": 1}
    assert error.__name__ in inbox.row(message_id)["error"]


def test_delay_postpones_the_message_without_an_error(work):
    work.side_effect = always_delay
    message_id = work.put()
    work.drain()

    row = work.row(message_id)
    assert 3000 < row["waits"] <= 3600
    assert (row["attempts"], row["delays"], row["error"]) == (1, 1, None)


def test_delay_has_its_own_limit(work):
    work.side_effect = always_delay
    work.put(max_attempts=1, max_delays=3)
    work.drain_repeatedly(5)

    letter = own(DeadLetter).get()
    assert (letter.cause, letter.attempts_when_dlq, letter.delays_when_dlq) == (Cause.DELAY_CAP, 4, 3)
    assert "the bank is closed" in letter.error_line
    assert [outcome for _, outcome in work.logged()] == ["delayed"] * 3 + ["failure"]


@pytest.mark.parametrize(("max_delays", "delays"), [(0, 0), (None, 2), (NO_LIMIT, 4)])
def test_message_can_override_max_delays(inbox, configure, max_delays, delays):
    configure(MAX_DELAYS=2)
    inbox.side_effect = always_delay
    inbox.put(max_delays=max_delays)
    inbox.drain_repeatedly(4)

    assert [outcome for _, outcome in inbox.logged()].count("delayed") == delays


def test_delays_use_no_attempts(inbox):
    inbox.side_effect = lambda call: always_fail(call) if call.number % 2 == 0 else always_delay(call)
    inbox.put(max_attempts=2)
    inbox.drain_repeatedly(5)

    counters = [(call.message.meta.attempts, call.message.meta.delays) for call in inbox.calls]
    assert counters == [(1, 0), (2, 1), (3, 1), (4, 2)]
    assert own(DeadLetter).get().cause == Cause.ATTEMPTS_EXHAUSTED


def test_backoff_grows_with_failures_but_not_with_delays(inbox, configure):
    configure(BACKOFF_BASE_SECONDS=1000, BACKOFF_FACTOR=10, BACKOFF_MAX_SECONDS=10**6)
    inbox.side_effect = lambda call: always_delay(call) if call.number == 2 else always_fail(call)
    message_id = inbox.put()

    inbox.drain()
    assert 400 < inbox.row(message_id)["waits"] <= 1000
    inbox.drain_repeatedly(2)
    assert 4000 < inbox.row(message_id)["waits"] <= 10_000


def test_delay_keeps_the_previous_error(work):
    def fail_then_delay(call):
        raise attribute(ValueError("declined"), Subject("order", "42")) if call.number == 1 else Delay(60)

    work.side_effect = fail_then_delay
    message_id = work.put()
    work.drain_repeatedly(2)

    row = work.row(message_id)
    assert row["error"].startswith("ValueError: declined")
    assert "42" in str(row["failure_detail"])
