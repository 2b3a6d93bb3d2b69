"""`@on_dead_letter` hooks."""

import json
import uuid

import pytest
from django.db import transaction

from deadletters.models import DeadLetter
from queues import DeadLetter as HookArgument
from queues import Delay, Subject, Terminal, append_event, attributed, handles, on_dead_letter, projects, publish, send
from queues.core.exceptions import DeadLetterPurged
from queues.hooks import subscribe
from queues.models import DeadLetterSubscription, InboxMessage
from queues.perspectives import subscribe as subscribe_perspectives
from queues.receiving import store_batch
from queues.transports.incoming import IncomingMessage
from tests.support.draining import drain
from tests.support.rows import move_with_sql

TYPE = "test.Pay"


@pytest.fixture
def received(handlers):
    """Register a hook for TYPE and return the list of letters that it receives."""
    letters = []
    on_dead_letter(TYPE)(letters.append)
    subscribe()
    return letters


def register_failing_handler(make_error):
    """Register a single-attempt handler for TYPE that raises `make_error(message)`."""

    @handles(TYPE, max_attempts=1)
    def fail(message):
        raise make_error(message)


@pytest.mark.django_db
def test_hook_receives_failure_and_message(received):
    @handles(TYPE, max_attempts=1)
    def fail(message):
        with attributed(Subject("batch", "b1"), stage="merge", lines={"first": 3}):
            raise ValueError("no such branch")

    sent = send(TYPE, {"cents": 1200}, headers={"tenant": "7"}, stream="order-1")
    drain("wh_inbox")

    (letter,) = received
    assert isinstance(letter, HookArgument)
    assert (letter.id, letter.message_id) == (DeadLetter.objects.get().pk, sent.message_id)
    assert (letter.source, letter.type, letter.attempts, letter.occurrence_count) == ("wh_inbox", TYPE, 1, 1)
    assert (letter.cause, letter.reason, letter.generation) == (
        "attempts_exhausted",
        5,
        DeadLetter.objects.get().generation,
    )
    assert letter.failure.message == "ValueError: no such branch"
    assert letter.failure.trace.startswith("Traceback")
    assert letter.failure.subjects == (Subject("batch", "b1"),)
    assert letter.failure.detail == {"stage": "merge", "lines": {"first": 3}}
    assert (letter.payload, letter.headers) == ({"cents": 1200}, {"tenant": "7"})
    assert not InboxMessage.objects.exists()


@pytest.mark.django_db
@pytest.mark.parametrize(("error", "failure"), [(None, None), ("", "")])
def test_missing_failure_differs_from_empty_failure(received, error, failure):
    move_with_sql(send(TYPE, {}).message_id, error=error)
    drain("wh_inbox")

    actual = received[0].failure
    assert (actual if actual is None else actual.message) == failure


@pytest.mark.django_db
def test_hook_message_is_queued_in_the_dead_lettering_transaction(received):
    message_id = send(TYPE, {}).message_id

    with transaction.atomic():
        move_with_sql(message_id)
        assert InboxMessage.objects.get().message_type == "dead_letter:" + TYPE
        transaction.set_rollback(True)
    assert InboxMessage.objects.get().message_type == TYPE

    move_with_sql(message_id)
    assert InboxMessage.objects.get().message_type == "dead_letter:" + TYPE


@pytest.mark.django_db
def test_hook_runs_once_per_occurrence(received, sql):
    letter_id = move_with_sql(send(TYPE, {}).message_id)
    assert sql("SELECT deadletters_enqueue_hooks(ARRAY[%s::uuid]) AS n", letter_id) == [{"n": 0}]
    sql("SELECT deadletters_recover_letter(%s, 'me')", letter_id)
    move_with_sql(DeadLetter.objects.get().source_id)
    drain("wh_inbox")

    assert [(letter.id, letter.occurrence_count) for letter in received] == [(letter_id, 1), (letter_id, 2)]


@pytest.mark.django_db
def test_hook_runs_for_perspective_and_outbox_letters(received, handlers, configure):
    configure(ROUTES={}, MAX_ATTEMPTS=1, TRANSPORT_MAX_WAIT_SECONDS=1e-6)
    projects("totals", TYPE, independent_streams=True)(lambda message: 1 / 0)
    subscribe_perspectives()
    append_event("order-1", TYPE, {"n": 1})
    publish(TYPE, {"n": 2}, destination="nowhere")
    drain("wh_perspective_events")
    drain("wh_outbox")
    drain("wh_inbox")

    actual = {letter.source: (letter.perspective, letter.payload) for letter in received}
    assert actual == {"wh_perspective_events": ("totals", {"n": 1}), "wh_outbox": (None, {"n": 2})}


@pytest.mark.django_db
def test_hook_runs_for_rejected_broker_message(received):
    incoming = IncomingMessage(
        body=b"not json",
        headers={},
        message_type=TYPE,
        message_id=str(uuid.uuid4()),
        delivery_id=None,
        content_type="text/plain",
        tag=1,
    )
    store_batch([incoming], "shop.orders")
    drain("wh_inbox")

    assert [(letter.source, letter.cause) for letter in received] == [("broker", "unreadable")]


@pytest.mark.django_db
def test_type_without_hook_queues_nothing(received):
    move_with_sql(send("test.Other", {}).message_id)

    assert not InboxMessage.objects.exists()


@pytest.mark.django_db
def test_failed_hook_does_not_trigger_itself(handlers):
    @on_dead_letter(TYPE, max_attempts=1)
    def fail(letter):
        raise ValueError("and again")

    subscribe()
    move_with_sql(send(TYPE, {}).message_id)
    drain("wh_inbox")

    types = sorted(DeadLetter.objects.values_list("message_type", flat=True))
    assert types == ["dead_letter:" + TYPE, TYPE]
    assert not InboxMessage.objects.exists()


@pytest.mark.django_db
def test_hook_can_subscribe_to_failed_hooks(handlers):
    letters = []
    on_dead_letter(TYPE, max_attempts=1)(lambda letter: 1 / 0)
    on_dead_letter("dead_letter:" + TYPE)(letters.append)
    subscribe()
    move_with_sql(send(TYPE, {}).message_id)
    drain("wh_inbox")

    assert [letter.type for letter in letters] == ["dead_letter:" + TYPE]
    assert letters[0].failure.message.startswith("ZeroDivisionError")


@pytest.mark.django_db
def test_hook_supports_delay_terminal_and_attribution(handlers, make_all_due, sql):
    calls = []

    @on_dead_letter(TYPE, max_attempts=3)
    def hook(letter):
        calls.append((letter.meta.attempts, letter.meta.delays))
        if len(calls) == 1:
            raise Delay(60)
        with attributed(Subject("order", "42")):
            raise Terminal("there is no such order")

    subscribe()
    move_with_sql(send(TYPE, {}).message_id)
    drain("wh_inbox")
    make_all_due()
    drain("wh_inbox")

    assert calls == [(1, 0), (2, 1)]
    letter = DeadLetter.objects.get(message_type="dead_letter:" + TYPE)
    assert (letter.cause, letter.failure_detail) == ("terminal", {"subjects": [{"type": "order", "id": "42"}]})


DEEP_JSON = "[" * 3000 + "]" * 3000
MALFORMED_DETAILS = {
    "a text": '"boom"',
    "a list": "[1]",
    "non-list subjects": '{"subjects": 5, "detail": [1]}',
    "incomplete subjects": '{"subjects": [{"type": "a"}, 3, {"type": "order", "id": 42}], "detail": {"a": null}}',
    "too deep": f'{{"detail": {{"a": {DEEP_JSON}}}}}',
    "a huge number": f'{{"detail": {{"a": 1{"0" * 30_000}}}}}',
    "too large": json.dumps({"detail": {"a": "x" * 600_000}}),
    "non-string text": '{"text": 7, "subjects": []}',
}


@pytest.mark.django_db
@pytest.mark.parametrize("detail", MALFORMED_DETAILS.values(), ids=MALFORMED_DETAILS.keys())
def test_hook_runs_despite_malformed_failure_detail(received, detail):
    move_with_sql(send(TYPE, {}).message_id, error="boom\nat line 3", failure_detail=detail)
    drain("wh_inbox")

    assert received[0].failure.message == "boom"
    assert DeadLetter.objects.count() == 1


@pytest.mark.django_db
def test_valid_parts_of_malformed_detail_are_preserved(received):
    for name in ("incomplete subjects", "too deep"):
        move_with_sql(send(TYPE, {}).message_id, failure_detail=MALFORMED_DETAILS[name])
        drain("wh_inbox")

    assert received[0].failure.subjects == (Subject("order", "42"),)
    assert received[0].failure.detail == {"a": None}
    assert "omitted" in received[1].failure.detail["… detail"]


@pytest.mark.django_db
def test_unreadable_payload_raises_only_on_access(received, sql):
    register_failing_handler(lambda message: AssertionError("never runs"))
    send(TYPE, {})
    sql('UPDATE wh_inbox SET envelope_raw = \'\\x00ff\', metadata = \'{"headers": {"a": "b"}}\'')
    drain("wh_inbox")

    (letter,) = received
    assert (letter.cause, letter.headers) == ("unreadable", {"a": "b"})
    with pytest.raises(Exception, match="UTF-8"):
        _ = letter.payload


@pytest.mark.django_db
def test_payload_of_purged_letter_raises(received):
    letter_id = move_with_sql(send(TYPE, {}).message_id)
    DeadLetter.objects.get(pk=letter_id).delete()
    drain("wh_inbox")

    with pytest.raises(DeadLetterPurged):
        _ = received[0].payload


@pytest.mark.django_db
def test_malformed_hook_message_is_dead_lettered(received):
    for payload in (None, {}, {"dead_letter_id": "x"}, {"dead_letter_id": str(uuid.uuid4())}):
        send("dead_letter:" + TYPE, payload)
    drain("wh_inbox")

    assert received == []
    assert set(DeadLetter.objects.values_list("cause", flat=True)) == {"unreadable"}


@pytest.mark.django_db
def test_drain_adds_subscriptions_and_keeps_existing_ones(handlers):
    on_dead_letter("test.New")(print)
    DeadLetterSubscription.objects.create(message_type="test.Old")

    drain("wh_inbox")

    assert {"test.New", "test.Old"} <= set(DeadLetterSubscription.objects.values_list("message_type", flat=True))


@pytest.mark.django_db(transaction=True)
def test_dead_lettering_wakes_the_inbox(received, monkeypatch):
    register_failing_handler(lambda message: ValueError("boom"))
    send(TYPE, {})
    woken = []
    monkeypatch.setattr("queues.workers.wakeups.send", woken.append)
    drain("wh_inbox")

    assert [wakeup.args for wakeup in woken] == [("wh_inbox",)]
