"""Real servers for the connector tests. Each fixture that returns a source also configures its connector."""

from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from django.contrib.auth.models import User

from deadletters.connectors import Connector
from deadletters.connectors.registry import get_connector
from queues.workers import circuits
from tests.support.connector_sources import (
    CelerySource,
    FolderSource,
    RabbitMQSource,
    Source,
    SQSSource,
)
from tests.support.factories import create_user
from tests.support.kafka import Broker
from tests.support.kafka_source import KafkaSource, run_mock_cluster


@pytest.fixture
def connect(transactional_db: None, settings: Any) -> Iterator[Callable[..., Connector]]:
    """Return a function that configures the connector "source" for a source, optionally overriding its options."""
    connectors = []

    def configure(source: Source, **options: Any) -> Connector:
        config = {**source.config, "OPTIONS": {**source.config.get("OPTIONS", {}), **options}}
        settings.DEADLETTERS = {**settings.DEADLETTERS, "CONNECTORS": {"source": config}}
        connectors.append(get_connector("source"))
        return connectors[-1]

    yield configure
    for connector in connectors:
        connector.close()
    circuits.reset()


@pytest.fixture
def lea(transactional_db: None) -> User:
    return create_user("lea", "Leads")


def _use(source: Any, connect: Callable[..., Connector]) -> Iterator[Any]:
    with closing(source):
        connect(source)
        yield source


@pytest.fixture
def rabbit(rabbitmq_url: str, connect: Any) -> Iterator[RabbitMQSource]:
    yield from _use(RabbitMQSource(rabbitmq_url), connect)


@pytest.fixture
def rabbit_quorum(rabbitmq4_url: str, connect: Any) -> Iterator[RabbitMQSource]:
    yield from _use(RabbitMQSource(rabbitmq4_url, "quorum"), connect)


@pytest.fixture
def sqs(sqs_url: str, connect: Any) -> Iterator[SQSSource]:
    yield from _use(SQSSource(sqs_url), connect)


@pytest.fixture
def sqs_fifo(sqs_url: str, connect: Any) -> Iterator[SQSSource]:
    yield from _use(SQSSource(sqs_url, fifo=True), connect)


@pytest.fixture
def kafka(kafka_broker: Broker, connect: Any) -> Iterator[KafkaSource]:
    yield from _use(KafkaSource(kafka_broker.servers, kafka_broker), connect)


@pytest.fixture
def kafka_mock(connect: Any) -> Iterator[KafkaSource]:
    with run_mock_cluster() as servers:
        yield from _use(KafkaSource(servers), connect)


@pytest.fixture
def celery(tmp_path: Path, connect: Any) -> Iterator[CelerySource]:
    yield from _use(CelerySource(tmp_path), connect)


@pytest.fixture
def folder(tmp_path: Path, connect: Any) -> FolderSource:
    source = FolderSource(tmp_path)
    connect(source)
    return source
