"""What a group publishes goes to a Valkey in one trip, and nothing is lost when that trip fails."""

from uuid import uuid4

import pytest
from django.conf import settings
from kombu import Connection, Exchange, Queue
from kombu.transport.redis import Channel
from redis.client import Pipeline

from queues import publish
from queues.core.sources import OUTBOX
from queues.drainer import batch
from queues.models import DeliveryLogEntry, OutboxMessage
from queues.testing import drain
from queues.transports.kombu import close_all

pytestmark = [
    pytest.mark.django_db(transaction=True),
    pytest.mark.skipif(not settings.CELERY_BROKER_URL.startswith("redis"), reason="the broker is no Redis"),
]


@pytest.fixture
def orders(configure, monkeypatch):
    """Declare a queue of this test's own, to which messages are routed; yield its name and what takes its messages."""
    name = f"test.{uuid4()}"
    configure(ROUTES={name: "kombu"}, COMMIT_BATCH_MS=60_000)
    monkeypatch.setattr(batch, "is_slow", lambda kind: False)
    close_all()  # a connection of an earlier test is no part of this one
    with Connection(settings.CELERY_BROKER_URL) as broker:
        queue = Queue(name, Exchange(name), routing_key=name)(broker.channel())
        queue.declare()

        def taken():
            found = iter(lambda: queue.get(no_ack=True), None)
            return sorted(int(message.body) for message in found)

        yield name, taken
        queue.delete()


def test_a_group_asks_once_where_its_messages_go_and_sends_them_together(orders, monkeypatch):
    name, taken = orders
    for number in range(20):
        publish("test.Ordered", number, destination=name)
    look_up, execute, asked, trips = Channel.get_table, Pipeline.execute, [], []
    monkeypatch.setattr(Channel, "get_table", lambda channel, queue: asked.append(queue) or look_up(channel, queue))
    monkeypatch.setattr(
        Pipeline, "execute", lambda pipe, *rest, **named: trips.append(len(pipe)) or execute(pipe, *rest, **named)
    )

    report = drain(OUTBOX)

    assert report.counts == {"success": 20}
    assert (asked, trips) == ([name], [20])
    assert taken() == list(range(20))


def test_a_trip_that_fails_is_made_again_for_each_message_alone_and_costs_no_attempt(orders, monkeypatch):
    name, taken = orders
    execute, failed = Pipeline.execute, []

    def fail_once(pipe, *rest, **named):
        if not failed:
            failed.append(len(pipe))
            raise ConnectionError("gone")
        return execute(pipe, *rest, **named)

    for number in range(5):
        publish("test.Ordered", number, destination=name)
    monkeypatch.setattr(Pipeline, "execute", fail_once)

    report = drain(OUTBOX)

    assert failed == [5]
    assert report.counts == {"success": 5}
    assert taken() == list(range(5))
    assert not OutboxMessage.objects.exists()
    assert not DeliveryLogEntry.objects.exists()
