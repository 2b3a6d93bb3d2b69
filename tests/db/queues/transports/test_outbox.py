"""Publishing through the outbox, using the inbox transport."""

import json
import uuid
from datetime import timedelta

import pytest
from django.db import transaction

from deadletters.lifecycle.transitions import RecoverResult, recover
from deadletters.models import DeadLetter, RecoveryStatus
from queues import InvalidMessage, handles, publish
from queues.conf import conf
from queues.core.exceptions import InvalidSetting
from queues.core.outcomes import Cause, OutcomeKind
from queues.core.sources import OUTBOX
from queues.models import DeliveryLogEntry, InboxMessage, OutboxMessage
from queues.transports.inbox import InboxTransport
from queues.transports.routes import get_transport
from tests.support.draining import drain

NOT_JSONB = {"text": "\x00 \ud800", "number": 10**400}


@pytest.fixture(autouse=True)
def routes(settings):
    """Route two destinations to the inbox, and return a function that replaces the routes."""

    def set_routes(value):
        settings.QUEUES = {**settings.QUEUES, "ROUTES": value}

    set_routes({"orders": "inbox", "billing.*": "inbox"})
    return set_routes


@pytest.fixture
def broken_transport(monkeypatch):
    """Make publishing fail until the test sets "works". "tried" lists the id of each attempted message."""
    state = {"works": False, "tried": []}
    original_publish = InboxTransport.publish

    def publish_or_fail(self, message):
        state["tried"].append(message.message_id)
        if not state["works"]:
            raise ConnectionError("connection refused")
        original_publish(self, message)

    monkeypatch.setattr(InboxTransport, "publish", publish_or_fail)
    return state


def make_messages_due(sql):
    sql("UPDATE wh_outbox SET scheduled_for = now() - interval '1 second'")
    sql("UPDATE wh_streams SET due_at = now() - interval '1 second'")


@pytest.mark.django_db
def test_message_moves_from_outbox_to_inbox():
    receipt = publish(
        "test.Paid", {"a": 1}, destination="billing.eu", headers={"trace": "t1"}, stream="order-1", max_attempts=3
    )

    report = drain(OUTBOX)

    assert report.counts == {OutcomeKind.SUCCESS: 1}
    assert not OutboxMessage.objects.exists()
    arrived = InboxMessage.objects.get()
    assert (arrived.message_id, arrived.message_type, arrived.max_attempts) == (receipt.message_id, "test.Paid", None)
    assert json.loads(arrived.metadata) == {
        "stream": "order-1",
        "headers": {
            "trace": "t1",
            "ce-id": str(receipt.message_id),
            "ce-type": "test.Paid",
            "ce-source": conf().service,
        },
    }


@pytest.mark.django_db
def test_handler_receives_exact_payload(handlers):
    received = []
    handles("test.Paid")(lambda message: received.append(message))
    publish("test.Paid", NOT_JSONB, destination="orders", stream="s")
    drain(OUTBOX)
    drain()

    (message,) = received
    assert message.payload == NOT_JSONB
    assert message.meta.stream == "s"


@pytest.mark.django_db
def test_custom_headers_are_preserved():
    publish("test.Paid", 1, destination="orders", headers={"ce-source": "elsewhere"})
    drain(OUTBOX)

    assert json.loads(InboxMessage.objects.get().metadata)["headers"]["ce-source"] == "elsewhere"


@pytest.mark.django_db
def test_duplicate_id_is_stored_once():
    message_id = uuid.uuid4()

    receipts = [publish("test.Paid", 1, destination="orders", message_id=message_id) for _ in range(2)]

    assert [(receipt.message_id, receipt.is_new) for receipt in receipts] == [(message_id, True), (message_id, False)]
    assert OutboxMessage.objects.count() == 1


@pytest.mark.django_db
def test_queued_id_is_refused_for_another_destination():
    message_id = publish("test.Paid", 1, destination="orders").message_id

    with pytest.raises(InvalidMessage, match="orders"):
        publish("test.Paid", 1, destination="billing.eu", message_id=message_id)

    assert OutboxMessage.objects.get().destination == "orders"


@pytest.mark.django_db
def test_headers_over_the_size_limit_give_a_letter_at_once(routes):
    routes({"orders": {"transport": "kombu", "url": "amqp://127.0.0.1:1//"}})
    publish("test.Paid", 1, destination="orders", headers={f"h{n}": "x" * 7_000 for n in range(20)})

    assert drain(OUTBOX).counts == {OutcomeKind.TERMINAL: 1}


@pytest.mark.django_db
def test_handled_id_is_not_received_again(handlers):
    received = []
    handles("test.Paid")(lambda message: received.append(message.id))
    message_id = uuid.uuid4()
    for _ in range(2):
        publish("test.Paid", 1, destination="orders", message_id=message_id)
        drain(OUTBOX)
        drain()

    assert received == [message_id]
    assert not OutboxMessage.objects.exists()


@pytest.mark.django_db(transaction=True)
def test_rollback_publishes_nothing():
    def publish_and_fail():
        publish("test.Paid", 1, destination="orders")
        raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        transaction.atomic(publish_and_fail)()

    assert not OutboxMessage.objects.exists()


@pytest.mark.django_db(transaction=True)
def test_commit_wakes_outbox_then_inbox(monkeypatch):
    woken = []
    monkeypatch.setattr("queues.workers.wakeups.send", lambda wakeup: woken.extend(wakeup.args))
    publish("test.Paid", 1, destination="orders")
    drain(OUTBOX)

    assert woken == [OUTBOX, "wh_inbox"]


@pytest.mark.django_db
@pytest.mark.parametrize("destination", ["", "x" * 501, None, 7, "a\x00b"])
def test_invalid_destination_is_rejected(destination):
    with pytest.raises(InvalidMessage, match="destination"):
        publish("test.Paid", 1, destination=destination)


@pytest.mark.django_db
def test_delayed_message_is_not_published_early():
    publish("test.Paid", 1, destination="orders", delay=timedelta(hours=1))
    drain(OUTBOX)

    assert OutboxMessage.objects.count() == 1
    assert not InboxMessage.objects.exists()


@pytest.mark.django_db
def test_unroutable_message_is_dead_lettered_after_the_longest_wait(sql, configure):
    configure(TRANSPORT_MAX_WAIT_SECONDS=1e-6)
    message_id = publish("test.Paid", 1, destination="nowhere", max_attempts=2).message_id
    drain(OUTBOX)

    row = OutboxMessage.objects.get()
    assert row.attempts == 1
    assert row.scheduled_for > row.created_at + timedelta(seconds=2)
    assert 'no route for the destination "nowhere"' in row.error

    make_messages_due(sql)
    drain(OUTBOX)
    letter = DeadLetter.objects.get()
    assert (letter.source_table, letter.source_id, letter.destination) == (OUTBOX, message_id, "nowhere")
    assert (letter.cause, letter.attempts_when_dlq) == (Cause.ATTEMPTS_EXHAUSTED, 2)
    assert not InboxMessage.objects.exists()


@pytest.mark.django_db
def test_default_max_attempts_is_ten(broken_transport, sql):
    publish("test.Paid", 1, destination="orders")
    for _ in range(12):
        drain(OUTBOX)
        make_messages_due(sql)

    assert len(broken_transport["tried"]) == 10
    assert DeadLetter.objects.get().attempts_when_dlq == 10


@pytest.mark.django_db
def test_letter_is_recovered_once_published(broken_transport, handlers):
    received = []
    handles("test.Paid")(lambda message: received.append(message.payload))
    publish("test.Paid", NOT_JSONB, destination="orders", stream="s", max_attempts=1)
    drain(OUTBOX)
    letter = DeadLetter.objects.get()
    assert (letter.destination, letter.message_type) == ("orders", "test.Paid")

    broken_transport["works"] = True
    assert recover(letter.dead_letter_id, "ann") is RecoverResult.SENT
    letter.refresh_from_db()
    assert letter.recovery_status == RecoveryStatus.RECOVERING
    drain(OUTBOX)
    drain()

    letter.refresh_from_db()
    assert letter.recovery_status == RecoveryStatus.RECOVERED
    assert received == [NOT_JSONB]
    logged = DeliveryLogEntry.objects.filter(source=OUTBOX).order_by("id")
    assert list(logged.values_list("cycle", "outcome")) == [(1, "failure"), (2, "success")]


@pytest.mark.django_db
def test_failed_message_delays_rest_of_stream(broken_transport, sql):
    ids = [publish("test.Paid", n, destination="orders", stream="s").message_id for n in range(3)]
    other = publish("test.Paid", 9, destination="orders", stream="other").message_id
    drain(OUTBOX)

    assert set(broken_transport["tried"]) == {ids[0], other}
    broken_transport["works"] = True
    make_messages_due(sql)
    drain(OUTBOX)

    arrived = InboxMessage.objects.exclude(message_id=other).order_by("position")
    assert [message.message_id for message in arrived] == ids


@pytest.mark.django_db
def test_failure_rolls_back_only_its_own_message(monkeypatch):
    original_publish = InboxTransport.publish

    def store_and_fail(self, message):
        original_publish(self, message)
        if message.message_type == "test.Bad":
            raise ValueError

    monkeypatch.setattr(InboxTransport, "publish", store_and_fail)
    for kind in ("Good", "Bad", "Good"):
        publish(f"test.{kind}", 1, destination="orders")
    drain(OUTBOX)

    assert set(InboxMessage.objects.values_list("message_type", flat=True)) == {"test.Good"}
    assert OutboxMessage.objects.get().message_type == "test.Bad"


@pytest.mark.django_db
def test_row_inserted_with_sql_is_published(sql):
    sql(
        "INSERT INTO wh_outbox (message_id, message_type, event_data, destination, stream_id)"
        " VALUES (gen_random_uuid(), 'test.Paid', '{\"a\": 1}', 'orders', gen_random_uuid()),"
        "        (gen_random_uuid(), 'test.Lost', '1', NULL, NULL)"
    )
    drain(OUTBOX)

    assert json.loads(InboxMessage.objects.get().event_data) == {"a": 1}
    assert "has no destination" in OutboxMessage.objects.get().error


def test_most_specific_route_wins(routes):
    routes({name: {"transport": "kombu", "queue": name} for name in ("*", "billing.*", "billing.eu")})

    queues = [get_transport(name).queue for name in ("orders", "billing.us", "billing.eu")]
    assert queues == ["*", "billing.*", "billing.eu"]


@pytest.mark.parametrize(
    "value",
    [
        {"orders": "pigeon"},
        {"": "inbox"},
        {7: "inbox"},
        ["orders"],
        {"orders": []},
        {"orders": {"url": "redis://"}},
        {"orders": {"transport": "inbox", "url": "redis://"}},
        {"orders": {"transport": "kombu", "url": "http://ann:hunter2@host/"}},
        {"orders": {"transport": "kombu", "url": 7}},
        {"orders": {"transport": "kombu", "queue": ""}},
        {"orders": {"transport": "kombu", "exchange": ""}},
        {"orders": "kafka"},
        {"orders": {"transport": "kafka", "client": {"sasl.password": "hunter2"}}},
        {"orders": {"transport": "kafka", "servers": "kafka:9092", "client": "sasl.password=hunter2"}},
        {"orders": {"transport": "pigeon", "url": "amqp://ann:hunter2@host/"}},
    ],
)
def test_invalid_routes_are_rejected(routes, value):
    routes(value)

    with pytest.raises(InvalidSetting, match="ROUTES") as excinfo:
        conf()
    assert "hunter2" not in str(excinfo.value)


@pytest.mark.django_db
def test_scope_and_flags_are_copied_to_inbox(sql):
    sql(
        "INSERT INTO wh_outbox (message_id, message_type, event_data, destination, scope, is_event, flags)"
        " VALUES (gen_random_uuid(), 'test.Paid', '1', 'orders', '{\"tenant\": 7}', true, 5)"
    )
    drain(OUTBOX)

    row = InboxMessage.objects.get()
    assert (json.loads(row.scope), row.is_event, row.flags) == ({"tenant": 7}, True, 5)


@pytest.mark.django_db
def test_max_delays_is_stored():
    publish("test.Paid", 1, destination="orders", max_delays=7)

    assert OutboxMessage.objects.get().max_delays == 7
