"""The kombu transport, tested with kombu's in-memory broker. See test_brokers.py for real brokers."""

from unittest import mock
from uuid import uuid4

import pytest
from amqp.exceptions import AccessRefused, MessageNacked, PreconditionFailed
from kombu import Connection, Exchange, Queue
from kombu.transport.virtual import Channel
from redis.exceptions import OutOfMemoryError, ReadOnlyError, ResponseError

from queues.core.exceptions import DestinationMissing, NotReady, PublishUnconfirmed, Unpublishable
from queues.transports import cloudevents, kombu
from queues.transports.kombu import KombuTransport
from tests.support.brokers import build_outgoing

URL = "memory://"


@pytest.fixture
def queue():
    name = f"q-{uuid4()}"
    kombu.close_all()
    with Connection(URL) as connection:
        queue = Queue(name, Exchange(name), routing_key=name)(connection.channel())
        queue.declare()
        yield queue
    kombu.close_all()


def test_headers_have_cloud_event_attributes():
    message = build_outgoing(metadata={"stream": "order-1"})

    assert cloudevents.build_headers(message) == {
        "ce-specversion": "1.0",
        "ce-id": str(message.message_id),
        "ce-type": "test.Good",
        "ce-source": "deadletters",
        "ce-time": "2030-01-02T03:04:05+00:00",
        "ce-partitionkey": "order-1",
    }


def test_custom_headers_cannot_override_id_or_type():
    custom = {"ce-id": "x", "ce-type": "x", "ce-source": "mine", "trace": "t", "n": 7}
    message = build_outgoing(metadata={"headers": custom})
    headers = cloudevents.build_headers(message)

    assert (headers["ce-id"], headers["ce-type"]) == (str(message.message_id), "test.Good")
    assert (headers["ce-source"], headers["trace"], headers["n"]) == ("mine", "t", "7")


def test_partition_key_defaults_to_stream_id():
    stream_id = uuid4()

    assert cloudevents.build_headers(build_outgoing(stream_id=stream_id))["ce-partitionkey"] == str(stream_id)


def test_body_prefers_original_bytes():
    assert cloudevents.get_body(build_outgoing()) == b'{"a": 1}'
    assert cloudevents.get_body(build_outgoing(envelope_raw=b"1.0e2")) == b"1.0e2"


def test_undeclared_queue_is_missing():
    with pytest.raises(DestinationMissing, match="undeclared"):
        KombuTransport(url=URL).publish(build_outgoing("undeclared"))


def test_deleted_queue_is_missing(queue):
    KombuTransport(url=URL).publish(build_outgoing(queue.name))
    queue.delete()
    queue.exchange.delete()

    with pytest.raises(DestinationMissing):
        KombuTransport(url=URL).publish(build_outgoing(queue.name))


def test_unreachable_broker_is_not_ready():
    with pytest.raises(NotReady):
        KombuTransport(url="redis+socket:///nowhere/at/all").publish(build_outgoing())


def test_each_failover_host_is_tried_once(monkeypatch):
    hosts = []

    def refuse(transport):
        hosts.append(transport.client.hostname)
        raise ConnectionRefusedError

    monkeypatch.setattr("kombu.transport.pyamqp.Transport.establish_connection", refuse)
    monkeypatch.setattr("kombu.utils.functional.sleep", lambda seconds: pytest.fail(f"slept for {seconds} s"))
    with pytest.raises(NotReady):
        KombuTransport(url="amqp://one//;amqp://two//").publish(build_outgoing())
    assert hosts == ["one", "two"]


@pytest.mark.parametrize(
    ("headers", "destination"),
    [({"n" * 256: "x"}, "orders"), ({f"h{n}": "x" * 8_000 for n in range(20)}, "orders"), ({}, "ä" * 128)],
    ids=["header name", "header size", "queue name"],
)
def test_message_over_amqp_limit_is_unpublishable(headers, destination):
    with pytest.raises(Unpublishable):
        KombuTransport(url="amqp://127.0.0.1:1//").publish(build_outgoing(destination, metadata={"headers": headers}))


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        *((error, PublishUnconfirmed) for error in (ConnectionResetError, TimeoutError)),
        (ResponseError("Protocol error: invalid bulk length"), Unpublishable),
        *((error, NotReady) for error in (MessageNacked, OutOfMemoryError, ReadOnlyError)),
        *((error, error) for error in (PreconditionFailed, AccessRefused, ResponseError, ValueError, UnicodeError)),
    ],
)
def test_send_error_is_classified_without_resending(queue, error, expected):
    KombuTransport(url=URL).publish(build_outgoing(queue.name))

    with mock.patch.object(Channel, "basic_publish", side_effect=error) as send, pytest.raises(expected):
        KombuTransport(url=URL).publish(build_outgoing(queue.name))
    assert send.call_count == 1


def test_forked_process_does_not_use_or_close_parent_connection(queue):
    transport, message = KombuTransport(url=URL), build_outgoing(queue.name)
    with mock.patch.object(kombu, "create_connection", wraps=kombu.create_connection) as create_connection:
        transport.publish(message)
        with mock.patch("os.getpid", return_value=-1):
            transport.publish(message)
            kombu.close_all()
        assert create_connection.call_count == 2

        transport.publish(message)
        assert create_connection.call_count == 2


def test_url_defaults_to_celery_broker(queue, monkeypatch):
    monkeypatch.setenv("CELERY_BROKER_WRITE_URL", URL)
    KombuTransport().publish(build_outgoing(queue.name))

    assert queue.get(no_ack=True) is not None


def test_queue_option_overrides_destination(queue):
    KombuTransport(url=URL, queue=queue.name).publish(build_outgoing("anything"))

    assert queue.get(no_ack=True) is not None


@pytest.mark.parametrize(("trust_seconds", "checks"), [(0, 3), (3600, 1)])
def test_recent_confirmation_replaces_the_check_of_the_connection(queue, trust_seconds, checks):
    options = {"exchange": Exchange(""), "routing_key": queue.name, "headers": {}, "properties": {}}
    with (
        kombu.borrow_publisher(queue.name, lambda: Connection(URL)) as publisher,
        mock.patch.object(Channel, "get_table", return_value=[]) as check,
    ):
        for _ in range(3):
            publisher.send(b"{}", trust_seconds=trust_seconds, **options)

    assert check.call_count == checks
