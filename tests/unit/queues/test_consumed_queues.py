"""A worker's Celery queues do not include those that it has only sent to."""

from types import SimpleNamespace

import pytest
from celery.app.amqp import Queues
from kombu import Queue

from queues import handles
from queues.workers import heartbeat, shared_state


@pytest.fixture
def queues(handlers, monkeypatch):
    """The queues of a worker that has started without -Q."""
    handles("test.Report", celery_queue="reports")(lambda message: None)
    queues = Queues([Queue("inbox")])
    monkeypatch.setattr(heartbeat.CeleryWorker, "current", None)
    monkeypatch.setattr(shared_state, "current", shared_state.WorkerState())
    app = SimpleNamespace(conf={}, amqp=SimpleNamespace(queues=queues))
    heartbeat.identify_celery_worker(SimpleNamespace(app=app, pool_cls="solo", max_memory_per_child=None))
    return queues


def test_sending_to_a_queue_does_not_consume_it(queues):
    assert queues["reports"].name == "reports"  # Celery's router looks up, and so adds, the queue of a task.

    assert heartbeat.CeleryWorker.current.get_queues() == {"inbox"}


def test_queue_can_be_added_after_the_start(queues):
    queues.select_add("reports")

    assert heartbeat.CeleryWorker.current.get_queues() == {"inbox", "reports"}
