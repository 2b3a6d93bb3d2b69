"""Brokers that all tests share. Each starts on first use, so tests give their queues unique names."""

import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress

import pytest

from tests.support.kafka import Broker, run_broker
from tests.support.workers import eventually
from tests.system.worker import rabbitmq


@pytest.fixture(scope="session")
def rabbitmq3(tmp_path_factory: pytest.TempPathFactory) -> Iterator[rabbitmq.Node]:
    with rabbitmq.run_node(tmp_path_factory.mktemp("rabbitmq3"), 3) as node:
        yield node


@pytest.fixture(scope="session")
def rabbitmq4(tmp_path_factory: pytest.TempPathFactory) -> Iterator[rabbitmq.Node]:
    with rabbitmq.run_node(tmp_path_factory.mktemp("rabbitmq4"), 4) as node:
        yield node


@pytest.fixture(scope="session")
def rabbitmq_url(rabbitmq3: rabbitmq.Node) -> str:
    return rabbitmq3.url


@pytest.fixture(scope="session")
def rabbitmq4_url(rabbitmq4: rabbitmq.Node) -> str:
    return rabbitmq4.url


@pytest.fixture(scope="session")
def kafka_broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Broker]:
    with run_broker(tmp_path_factory.mktemp("kafka")) as broker:
        yield broker


@pytest.fixture(scope="session")
def sqs_url() -> Iterator[str]:
    """Start moto's server."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]

    def accepts_connections() -> bool:
        with suppress(OSError), socket.create_connection(("127.0.0.1", port)):
            return True
        return False

    command = [sys.executable, "-m", "moto.server", "--host", "127.0.0.1", "--port", str(port)]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as server:
        try:
            eventually(accepts_connections, "moto accepts connections")
            yield f"http://127.0.0.1:{port}"
        finally:
            server.kill()
