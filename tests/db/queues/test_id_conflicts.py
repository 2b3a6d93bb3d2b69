"""An ID that is sent again is a duplicate only if its type is the same. Otherwise the sender is told."""

import json
from contextlib import suppress
from uuid import uuid4

import pytest
from django.contrib.auth.models import Group
from django.core.management import CommandError, call_command
from django.db import OperationalError, connection, transaction

from deadletters.models import DeadLetter
from queues import (
    InvalidMessage,
    NewMessage,
    Terminal,
    append_event,
    cancel,
    handles,
    publish,
    rename_type,
    send,
    send_many,
)
from queues.core.sources import OUTBOX
from queues.models import InboxMessage, SeenMessage, TypeRename
from queues.receiving import store_batch
from queues.transports.incoming import IncomingMessage
from tests.support.draining import drain
from tests.support.locking import lock_table

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("handlers")]

SENDERS = {
    "send": lambda message_type, payload, key: send(message_type, payload, message_id=key),
    "publish": lambda message_type, payload, key: publish(message_type, payload, destination="d", message_id=key),
    "append_event": lambda message_type, payload, key: append_event("s", message_type, payload, event_id=key),
}
each_sender = pytest.mark.parametrize("sender", SENDERS.values(), ids=SENDERS)


def fail(message):
    raise Terminal("broken")


def list_types():
    return list(InboxMessage.objects.order_by("position").values_list("message_type", flat=True))


@each_sender
def test_another_type_is_refused_but_another_payload_is_a_duplicate(sender):
    key = uuid4()
    sender("test.Charge", 1, key)

    with pytest.raises(InvalidMessage, match=r"test\.Charge"):
        sender("test.Ship", 1, key)

    assert not getattr(sender("test.Charge", 2, key), "is_new", False)


@each_sender
@pytest.mark.parametrize("is_other_build", [False, True])
def test_renamed_type_is_a_duplicate(sender, is_other_build):
    key = uuid4()
    sender("test.Old", 1, key)
    if is_other_build:
        TypeRename.objects.create(former_name="test.Old", name="test.New")
    else:
        rename_type("test.Old", "test.New")

    assert not getattr(sender("test.New", 1, key), "is_new", False)


@pytest.mark.parametrize(
    ("key", "handler"),
    [(uuid4(), print), (None, None), (None, fail)],
    ids=["succeeded", "generated and queued", "generated and dead"],
)
def test_type_is_known_for_as_long_as_the_id(key, handler):
    key = send("test.Charge", 1, message_id=key).message_id
    if handler:
        handles("test.Charge")(handler)
        drain()

    with pytest.raises(InvalidMessage):
        send("test.Ship", 1, message_id=key)

    assert not send("test.Charge", 1, message_id=key).is_new


def test_id_that_was_remembered_without_a_type_is_a_duplicate():
    key = SeenMessage.objects.create(message_id=uuid4()).pk

    assert not send("test.Ship", 1, message_id=key).is_new


def test_refused_batch_stores_and_remembers_nothing():
    taken, fresh, repeated = uuid4(), uuid4(), uuid4()
    send("test.Charge", 1, message_id=taken)

    with pytest.raises(InvalidMessage):
        send_many([NewMessage(type="test.Ship", id=fresh), NewMessage(type="test.Ship", id=taken)])
    with pytest.raises(InvalidMessage):
        send_many([NewMessage(type="test.Ship", id=repeated), NewMessage(type="test.Mail", id=repeated)])

    assert list_types() == ["test.Charge"]
    assert send("test.Ship", 1, message_id=fresh).is_new


def test_send_command_sends_nothing_if_an_id_is_refused(tmp_path):
    key = str(uuid4())
    lines = [{"type": "test.Charge", "id": key}, {"type": "test.Ship", "id": key}, {"type": "test.Mail"}]
    path = tmp_path / "messages.jsonl"
    path.write_text("\n".join(json.dumps({**line, "payload": 1}) for line in lines))

    with pytest.raises(CommandError, match=str(key)):
        call_command("queues", "send", str(path))

    assert list_types() == []


def test_outbox_message_that_the_inbox_refuses_becomes_a_letter(configure):
    configure(ROUTES={"here": "inbox"})
    key = uuid4()
    send("test.Charge", 1, message_id=key)
    publish("test.Ship", 1, destination="here", message_id=key)

    drain(OUTBOX)

    assert DeadLetter.objects.get().message_type == "test.Ship"


@pytest.mark.parametrize("message_id", ["1042", str(uuid4())], ids=["key", "UUID"])
def test_broker_messages_that_share_an_amqp_id_each_run_once(message_id):
    batch = [
        IncomingMessage(body=body, message_type=message_type, message_id=message_id)
        for message_type, body in [("test.Paid", b"1"), ("test.Paid", b"2"), ("test.Shipped", b"1")]
    ]

    assert store_batch(batch, "orders") == {"stored": 3}
    assert store_batch(batch, "orders") == {"seen_before": 3}


@pytest.mark.parametrize("body", [b"1", b"{"], ids=["valid", "unreadable"])
def test_broker_message_with_the_event_id_of_another_type_becomes_one_letter(body):
    batch = [
        IncomingMessage(body=b"1", headers={"ce-type": "test.Paid", "ce-id": "7"}),
        IncomingMessage(body=body, headers={"ce-type": "test.Shipped", "ce-id": "7"}),
    ]

    assert store_batch(batch, "orders") == {"stored": 1, "unreadable": 1}
    assert store_batch(batch, "orders") == {"seen_before": 2}
    letter = DeadLetter.objects.get()
    assert letter.message_type == "test.Shipped"
    assert letter.source_id != InboxMessage.objects.get().pk


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize(
    ("table", "call"),
    [
        ("wh_message_deduplication", lambda: send("test.Ship", 1, message_id=uuid4())),
        ("wh_inbox", lambda: send("test.Ship", 1, message_id=uuid4())),
        ("wh_inbox", lambda: cancel(uuid4())),
        ("wh_event_store", lambda: append_event("s", "test.Shipped", 1)),
    ],
    ids=["recording the ID", "inserting", "cancelling", "appending"],
)
def test_caught_timeout_rolls_the_callers_transaction_back(table, call):
    committed = []
    with lock_table(table), transaction.atomic():
        Group.objects.create(name="the caller's row")
        transaction.on_commit(lambda: committed.append(True))
        with connection.cursor() as cursor:
            cursor.execute("SET LOCAL lock_timeout = '10ms'")
        with suppress(OperationalError):
            call()

    assert not Group.objects.filter(name="the caller's row").exists()
    assert not committed
