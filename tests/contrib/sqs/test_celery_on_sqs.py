"""Celery with SQS as its broker. moto accepts more than AWS does, so these tests check the requests."""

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
