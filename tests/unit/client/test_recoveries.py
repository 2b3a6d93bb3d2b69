"""A worker publishes only to its own queues, whatever the dashboard sends."""

from uuid import uuid4

import pytest
from kombu import Exchange, Queue
from kombu.common import Broadcast

from deadletters.client.sending.recoveries import find_own_routes
from deadletters.common.exceptions import Unpublishable
from deadletters.common.redelivery import Redelivery

TOPIC = Exchange("events", "topic")
QUEUES = [Queue("mail"), Queue("orders", TOPIC, "order.#"), Queue("paid", TOPIC, "*.paid"), Broadcast("everyone")]


def find_routes(destination, *, is_amqp=True, **properties):
    fields = {"id": uuid4(), "token": "", "type": "charge", "identity": None, "body": b"", "is_edited": False}
    message = Redelivery(**fields, destination=destination, headers={}, properties=properties)
    return [(exchange.name, key) for exchange, key in find_own_routes(message, QUEUES, is_amqp=is_amqp)]


@pytest.mark.parametrize(
    ("properties", "names"),
    [
        ({}, ["orders"]),
        ({"routing_key": "payroll"}, ["orders"]),
        ({"exchange": "payroll", "routing_key": "pay"}, ["orders"]),
        ({"exchange": "events", "routing_key": "salary.raised"}, ["orders"]),
        ({"exchange": "events", "routing_key": "order.paid"}, ["orders", "paid"]),
    ],
)
def test_properties_cannot_route_a_task_to_other_queues(properties, names):
    assert find_routes("orders", **properties) == [("", name) for name in names]


@pytest.mark.parametrize("destination", ["payroll", "events", "everyone", ""])
def test_a_destination_that_the_worker_does_not_consume_is_refused(destination):
    with pytest.raises(Unpublishable):
        find_routes(destination)


def test_a_broadcast_on_redis_goes_to_the_exchange_that_the_worker_listens_to():
    assert find_routes("everyone", is_amqp=False, exchange="other", routing_key="key") == [("everyone", "key")]
