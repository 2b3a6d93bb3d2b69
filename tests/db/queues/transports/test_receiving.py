"""Receiving from a broker into the inbox, tested with kombu's in-memory broker."""

import json
import threading
import uuid
from contextlib import nullcontext
from datetime import timedelta
from decimal import Decimal
from io import StringIO

import pytest
from django.core.management import CommandError, call_command
from django.db import OperationalError
from kombu import Connection, Exchange, Producer
from msgpack import packb

from deadletters.common.publisher import create_connection
from deadletters.lifecycle.transitions import RecoverResult, recover
from deadletters.models import DeadLetter, Occurrence, RecoveryStatus
from queues import handles, publish, receiving
from queues.core.messages import stream_uuid
from queues.core.outcomes import Cause, FailureReason
from queues.core.sources import OUTBOX
from queues.models import InboxMessage, OutboxMessage
from queues.receiving import receive
from queues.store import messages
from queues.transports import consumers
from queues.transports.kombu import close_all
from tests.support.draining import drain

URL = "memory://"
NOT_JSONB = {"text": "\x00 \ud800", "number": 10**400}


@pytest.fixture(autouse=True)
def routes(settings, monkeypatch):
    monkeypatch.setattr("kombu.transport.memory.Channel.do_restore", True)  # Redeliver unacknowledged messages.
    settings.QUEUES = {**settings.QUEUES, "ROUTES": {"*": {"transport": "kombu", "url": URL}}}


@pytest.fixture
def queue():
    """Declare a queue and return its name."""
    name = f"q-{uuid.uuid4()}"
    consumers.open_consumer(URL, name, declare=True).close()
    return name


def receive_all(queue):
    """Receive until the queue is empty."""
    return receive(queue, url=URL, stop=threading.Event(), until_empty=True)


def publish_raw(queue, body, *, headers=None, content_type="application/json", **properties):
    """Publish directly to the broker, as another service would."""
    with Connection(URL) as connection:
        Producer(connection.channel(), Exchange(queue), auto_declare=False).publish(
            body,
            routing_key=queue,
            headers=headers or {},
            content_type=content_type,
            content_encoding="binary",
            **properties,
        )


@pytest.mark.django_db
def test_received_numbers_are_exact_or_unreadable(queue, handlers):
    payloads = []
    handles("test.Paid")(lambda message: payloads.append(message.payload))
    for body in (b"[12345678901234567.89, 1e400]", b"[1e99999999999999999999]"):
        publish_raw(queue, body, headers={"ce-type": "test.Paid"})

    receive_all(queue)
    drain("wh_inbox")

    assert payloads == [[Decimal("12345678901234567.89"), Decimal("1e400")]]
    assert DeadLetter.objects.get().cause == Cause.UNREADABLE


@pytest.mark.django_db
def test_published_message_is_received(queue, handlers):
    seen = []
    handles("test.Paid")(lambda message: seen.append(message))
    receipt = publish("test.Paid", NOT_JSONB, destination=queue, stream="order-1", headers={"trace": "t1"})
    drain(OUTBOX)
    assert not OutboxMessage.objects.exists()

    assert receive_all(queue) == {"stored": 1}
    row = InboxMessage.objects.get()
    assert (row.message_id, row.stream_id) == (receipt.message_id, stream_uuid("order-1"))
    drain()

    (message,) = seen
    assert (message.id, message.payload, message.meta.stream) == (receipt.message_id, NOT_JSONB, "order-1")
    assert message.headers["trace"] == "t1"
    assert message.headers["ce-id"] == str(receipt.message_id)


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("exit_reason", ["empty", "error"])
def test_drain_command_closes_broker_connections(queue, monkeypatch, exit_reason):
    opened = []
    close_all()  # An earlier test may have left an idle connection.

    def record_connection(*arguments):
        opened.append(create_connection(*arguments))
        return opened[-1]

    def drain_and_fail(*args, **kwargs):
        drain(OUTBOX)
        raise RuntimeError("broken")

    monkeypatch.setattr("queues.transports.kombu.create_connection", record_connection)
    if exit_reason == "error":
        monkeypatch.setattr("queues.management.subcommands.drain.drain", drain_and_fail)
    publish("test.Paid", 1, destination=queue)

    with nullcontext() if exit_reason == "empty" else pytest.raises(RuntimeError):
        call_command("queues", "drain", "outbox", "--until-empty", stdout=StringIO())

    assert not OutboxMessage.objects.exists()
    (connection,) = opened
    assert not connection.connected


@pytest.mark.django_db
def test_publishing_to_missing_queue_uses_an_attempt():
    publish("test.Paid", 1, destination="misspelled")
    drain(OUTBOX)

    row = OutboxMessage.objects.get()
    assert "DestinationMissing" in row.error
    assert (row.attempts, row.releases) == (1, 0)


@pytest.mark.django_db
def test_duplicate_id_is_stored_once(queue):
    message_id = uuid.uuid4()
    for _ in range(2):
        publish_raw(queue, b"1", headers={"ce-type": "test.Paid"}, message_id=str(message_id))
    assert receive_all(queue) == {"stored": 1, "seen_before": 1}

    publish_raw(queue, b"1", headers={"ce-type": "test.Paid"}, message_id=str(message_id))
    assert receive_all(queue) == {"seen_before": 1}
    assert InboxMessage.objects.count() == 1


@pytest.mark.django_db
def test_crash_before_acknowledgement_stores_no_duplicates(queue, monkeypatch):
    class Killed(BaseException):
        pass

    def crash(self, batch):
        raise Killed

    publish_raw(queue, b"1", headers={"ce-type": "test.Paid"}, message_id=str(uuid.uuid4()))
    publish_raw(queue, b"not JSON", headers={"ce-type": "test.Paid"}, message_id=str(uuid.uuid4()))
    with monkeypatch.context() as patched:
        patched.setattr(consumers.AmqpConsumer, "acknowledge", crash)
        with pytest.raises(Killed):
            receive_all(queue)

    assert receive_all(queue) == {"seen_before": 2}
    assert InboxMessage.objects.count() == DeadLetter.objects.count() == 1


@pytest.mark.django_db
def test_database_outage_is_retried(queue, monkeypatch):
    original, calls = messages.insert, []

    def fail_once(batch):
        calls.append(len(batch))
        if len(calls) == 1:
            raise OperationalError("the server is gone")
        return original(batch)

    monkeypatch.setattr(messages, "insert", fail_once)
    monkeypatch.setattr(receiving, "backoff", lambda *args, **kwargs: timedelta(0))
    monkeypatch.setattr(receiving.connection, "close", lambda: None)
    publish_raw(queue, b"1", headers={"ce-type": "test.Paid"})

    assert receive_all(queue) == {"stored": 1}
    assert calls == [1, 1]


UNREADABLE = {
    "not JSON": (b"{", {"ce-type": "test.Paid"}, "test.Paid", "not readable"),
    "not UTF-8": (b'"\xff"', {"ce-type": "test.Paid"}, "test.Paid", "UTF-8"),
    "too deep": (b"[" * 200 + b"]" * 200, {"ce-type": "test.Paid"}, "test.Paid", "deeper than 100"),
    "no type": (b"1", {}, "broker.untyped", "no type"),
    "a type too long": (b"1", {"ce-type": "x" * 501}, "x" * 400, "type must be"),
    "a NUL in a header": (b"1", {"ce-type": "test.Paid", "a": "\x00"}, "test.Paid", "header"),
    "a NUL in the type": (b"1", {"ce-type": "test\x00"}, "test", "type must be"),
    "too many headers": (b"1", {"ce-type": "test.Paid", **{f"h{n}": "" for n in range(101)}}, "test.Paid", "102 head"),
    "a stream that is not a string": (b"1", {"ce-type": "test.Paid", "ce-partitionkey": [1]}, "test.Paid", "stream"),
}


@pytest.mark.sweep
@pytest.mark.django_db
@pytest.mark.parametrize("case", UNREADABLE)
def test_invalid_message_is_dead_lettered_with_original_bytes(queue, case):
    body, headers, message_type, reason = UNREADABLE[case]
    publish_raw(queue, body, headers=headers)
    publish_raw(queue, b"2", headers={"ce-type": "test.Good"})

    assert receive_all(queue) == {"unreadable": 1, "stored": 1}
    letter = DeadLetter.objects.get()
    assert (letter.source_table, letter.destination, letter.cause) == ("broker", queue, Cause.UNREADABLE)
    assert letter.failure_reason == FailureReason.SERIALIZATION_ERROR
    assert bytes(letter.envelope_raw) == body
    assert letter.message_type.startswith(message_type)
    assert reason in letter.error_text
    assert Occurrence.objects.filter(dead_letter=letter, number=1).count() == 1
    assert InboxMessage.objects.get().message_type == "test.Good"


@pytest.mark.django_db
def test_rejected_message_keeps_its_content_type_for_decoders(queue, settings):
    settings.DEADLETTERS = {"SUBJECT_RULES": [{"subject": "order", "id": "body.id", "source": "broker"}]}
    publish_raw(queue, packb({"id": "order-42"}), headers={"ce-type": "test.Paid"}, content_type="application/msgpack")

    receive_all(queue)

    letter = DeadLetter.objects.get()
    assert letter.subjects.get().id == "order-42"
    assert "order-42" not in letter.envelope + letter.error_text


@pytest.mark.django_db
def test_rejected_message_can_be_fixed_and_recovered(queue, handlers):
    seen = []
    handles("test.Paid")(lambda message: seen.append((message.payload, message.headers["trace"])))
    publish_raw(queue, b"{", headers={"ce-type": "test.Paid", "trace": "t1"}, message_id=str(uuid.uuid4()))
    receive_all(queue)
    letter = DeadLetter.objects.get()
    letter.envelope_raw = b'{"fixed": true}'
    letter.save(update_fields=["envelope_raw"])

    assert recover(letter.dead_letter_id, "ann") is RecoverResult.SENT
    drain()

    letter.refresh_from_db()
    assert seen == [({"fixed": True}, "t1")]
    assert letter.recovery_status == RecoveryStatus.RECOVERED


@pytest.mark.django_db
def test_invalid_message_stays_in_inbox_without_dead_letter_store(queue, settings):
    settings.QUEUES = {**settings.QUEUES, "DEAD_LETTER_STORE": None}
    publish_raw(queue, b"{", headers={"ce-type": "test.Paid"})
    assert receive_all(queue) == {"unreadable": 1}
    drain()

    row = InboxMessage.objects.get()
    assert (bytes(row.envelope_raw), row.message_type) == (b"{", "test.Paid")


@pytest.mark.django_db
def test_non_uuid_id_is_deduplicated_per_source(queue):
    for source in ("a", "a", "b"):
        publish_raw(queue, b"1", headers={"ce-type": "test.Paid", "ce-id": "order 7", "ce-source": source})

    assert receive_all(queue) == {"stored": 2, "seen_before": 1}


@pytest.mark.django_db
def test_identical_messages_without_id_are_all_stored(queue):
    publish_raw(queue, b"1", headers={"ce-type": "test.Paid"})
    publish_raw(queue, b"1", headers={"ce-type": "test.Paid"})

    assert receive_all(queue)["stored"] == 2


@pytest.mark.django_db
def test_broker_headers_are_stored_as_strings(queue):
    publish_raw(
        queue, b"1", headers={"ce-type": "test.Paid", "x-delivery-count": 3, "x-death": [{"queue": "q", "count": 1}]}
    )
    receive_all(queue)

    headers = json.loads(InboxMessage.objects.get().metadata)["headers"]
    assert headers["x-delivery-count"] == "3"
    assert json.loads(headers["x-death"]) == [{"queue": "q", "count": 1}]


@pytest.mark.django_db
def test_structured_cloud_event_is_received(queue):
    event = {"specversion": "1.0", "type": "test.Paid", "id": "7", "source": "shop", "data": {"a": 1}}
    publish_raw(queue, json.dumps(event).encode(), content_type="application/cloudevents+json; charset=utf-8")
    receive_all(queue)

    row = InboxMessage.objects.get()
    assert (row.message_type, json.loads(row.event_data)) == ("test.Paid", {"a": 1})


@pytest.mark.django_db
def test_batch_is_limited_by_count_and_size(queue, configure, monkeypatch):
    configure(RECEIVE_BATCH=4, CLAIM_BYTES=80)
    sizes, original = [], receiving.store_batch

    def record_size(batch, name):
        sizes.append(len(batch))
        return original(batch, name)

    monkeypatch.setattr(receiving, "store_batch", record_size)
    for size in [1] * 6 + [90] * 4:
        publish_raw(queue, b'"' + b"x" * size + b'"', headers={"ce-type": "test.Paid"})
    receive_all(queue)

    assert sizes == [4, 3, 1, 1, 1]


@pytest.mark.django_db
def test_row_rejected_by_database_does_not_block_batch(queue, sql):
    sql("ALTER TABLE wh_inbox ADD CONSTRAINT not_two CHECK (event_data <> '2')")
    for body in (b"1", b"2", b"3"):
        publish_raw(queue, body, headers={"ce-type": "test.Paid"})

    assert receive_all(queue) == {"stored": 2, "unreadable": 1}
    assert "not_two" in DeadLetter.objects.get().error_text


@pytest.mark.django_db
@pytest.mark.parametrize("headers", [{}, {"ce-type": "test.Paid"}])
def test_identical_invalid_messages_without_id_are_all_dead_lettered(queue, headers):
    for _ in range(3):
        publish_raw(queue, b"{", headers=headers)

    assert receive_all(queue) == {"unreadable": 3}
    assert DeadLetter.objects.count() == 3


@pytest.mark.django_db
def test_published_body_keeps_key_order(queue):
    publish("test.Paid", {"zebra": 1, "a": 2}, destination=queue)
    drain(OUTBOX)
    receive_all(queue)

    assert bytes(InboxMessage.objects.get().envelope_raw) == b'{"zebra":1,"a":2}'


@pytest.mark.django_db
def test_handler_receives_original_bytes(queue, handlers):
    seen = []
    handles("test.Paid")(lambda message: seen.append(message))
    body = b' {"zebra" :1.10,\n"a":"\\u00e9"}'
    publish_raw(queue, body, headers={"ce-type": "test.Paid"})
    receive_all(queue)
    drain()

    assert [(message.raw, list(message.payload)) for message in seen] == [(body, ["zebra", "a"])]


def test_command_reports_missing_queue(monkeypatch):
    monkeypatch.setattr("signal.signal", lambda *args: None)

    with pytest.raises(CommandError, match="--declare"):
        call_command("queues", "receive", "--queue", "misspelled", "--url", URL, "--until-empty")
