"""Brokers for the length of one benchmark."""

import os
import tempfile
from contextlib import AbstractContextManager
from pathlib import Path

from tests.support import kafka
from tests.system.worker import rabbitmq

PARTITIONS = 6


def run_kafka() -> AbstractContextManager[kafka.Broker]:
    return kafka.run_broker(Path(tempfile.mkdtemp(dir=os.environ["BENCH_DIR"])))


def run_rabbitmq() -> AbstractContextManager[rabbitmq.Node]:
    return rabbitmq.run_node(Path(tempfile.mkdtemp(dir=os.environ["BENCH_DIR"])), 3)
