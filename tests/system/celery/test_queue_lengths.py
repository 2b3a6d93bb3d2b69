"""Real workers measure their broker's queues."""

import pytest
from celery import Celery
from kombu import Queue
from redis import Redis

from deadletters.models import QueueProblem, SourceWorker
from deadletters.monitoring.celery_queues import list_sources
from tests.support.workers import eventually
from tests.system.celery.setups import Setup

pytestmark = pytest.mark.slow

SETUPS = [
    Setup("prefork", "valkey", start_method="spawn"),
    Setup("gevent", "valkey", reporting="http"),
    Setup("threads", "quorum"),
    Setup("prefork", "classic", reporting="http"),
]


def count_in_broker(deployment, url, name):
    if deployment.setup.is_rabbitmq:
        with Celery(set_as_current=False, fixups=[]).connection_for_read(url) as connection:
            return Queue(name, channel=connection.default_channel).queue_declare(passive=True).message_count
    with Redis(unix_socket_path=url.removeprefix("redis+socket://")) as client:
        return sum(client.llen(key) for key in client.keys(f"{deployment.name}-{name}*"))


@pytest.mark.parametrize("setup", SETUPS, ids=str)
def test_lengths_equal_those_of_the_broker(deploy, setup, request, settings):
    url = request.getfixturevalue("rabbitmq4_url") if setup.is_rabbitmq else settings.CELERY_BROKER_URL
    mail, unused = (f"{request.node.callspec.id}-{suffix}" for suffix in ("mail", "unused"))
    deployment = deploy(setup, CELERY_TASK_ROUTES={"succeed": {"queue": mail}, "fail": {"queue": unused}})
    deployment.wait_until_ready()
    default = f"{deployment.name}-default"

    deployment.call("send_backlog", "succeed", 30, {})
    deployment.call("send_backlog", "succeed", 12, {"priority": 6})

    def read_queues():
        return {queue.name: (queue.length, queue.workers) for source in list_sources() for queue in source.queues}

    expected = {mail: (42, 0), unused: (0, 0), default: (0, 1)}
    eventually(lambda: read_queues() == expected, "the worker has measured the queues")
    assert [count_in_broker(deployment, url, name) for name in (mail, default)] == [42, 0]

    deployment.stop_worker()
    assert not SourceWorker.objects.live().exists()
    assert read_queues() == dict.fromkeys(expected, (None, 0))
    assert [source.problem for source in list_sources()] == [QueueProblem.NO_LIVE_WORKER]
