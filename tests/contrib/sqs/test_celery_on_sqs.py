"""Celery with SQS as its broker. moto accepts more than AWS does, so these tests check the requests."""

import re
from ast import literal_eval
from contextlib import closing
from functools import partial
from uuid import uuid4

import pytest
from botocore.client import BaseClient
from kombu import Connection, Exchange

from deadletters.client.sending import recoveries
from deadletters.common.publisher import Publisher
from deadletters.connectors import Redelivery
from tests.support.budgets import AMPLE_SECONDS
from tests.support.workers import ROOT


@pytest.fixture
def requests(monkeypatch):
    """The parameters of the latest request for each operation of AWS."""
    latest = {}
    call = BaseClient._make_api_call

    def record(client, operation, parameters):
        latest[operation] = parameters
        return call(client, operation, parameters)

    monkeypatch.setattr(BaseClient, "_make_api_call", record)
    return latest


def connect_to(sqs, **options):
    url = sqs.client.meta.endpoint_url.replace("http://", "sqs://test:test@")
    options |= {"predefined_queues": {sqs.queue: {"url": sqs.url}}, "region": "eu-west-1"}
    return Connection(url, transport_options=options)


@pytest.mark.parametrize("name", ["DelaySeconds", "delay_seconds"])
def test_recovered_task_is_not_delayed_again(sqs, requests, name):
    message = Redelivery(
        id=uuid4(),
        token="token",
        type="shop.charge",
        destination=sqs.queue,
        identity="task-1",
        body=b"[[], {}, {}]",
        headers={"task": "shop.charge", "id": "task-1"},
        properties={"content_type": "application/json", name: 900},
        is_edited=False,
    )

    with closing(Publisher(partial(connect_to, sqs), AMPLE_SECONDS)) as publisher:
        recoveries.publish(message, [(Exchange(""), sqs.queue)], publisher)

    assert "DelaySeconds" not in requests["SendMessage"]


def test_options_in_the_guide_request_the_receive_count_and_every_attribute(sqs, requests):
    guide = (ROOT / "docs/how-to/celery.md").read_text()
    option = literal_eval(re.search(r'"fetch_message_attributes": (\{.*?\})', guide, re.DOTALL)[1])
    attributes = {"tenant": {"DataType": "String", "StringValue": "acme"}}

    with connect_to(sqs, fetch_message_attributes=option) as connection:
        connection.Producer().publish("x", routing_key=sqs.queue, message_attributes=attributes)
        received = connection.default_channel.basic_get(sqs.queue)
        received.ack()

    request = requests["ReceiveMessage"]
    defined_names = sqs.client.meta.service_model.shape_for("MessageSystemAttributeName").enum
    assert set(request["MessageSystemAttributeNames"]) <= set(defined_names)
    assert request["MessageAttributeNames"] in (["All"], [".*"])  # See ReceiveMessage in the SQS API Reference.
    assert received.delivery_info["sqs_message"]["Attributes"]["ApproximateReceiveCount"] == "1"
    assert received.delivery_info["sqs_message"]["MessageAttributes"] == attributes
