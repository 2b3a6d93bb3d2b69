"""The Celery options that draining relies on."""

from deadletters.standalone.celery import app
from queues import tasks


def test_worker_does_not_prefetch_wakeups_that_an_idle_worker_could_take():
    assert app.conf.worker_prefetch_multiplier == 1


def test_broker_does_not_redeliver_an_interrupted_drain():
    """The leases and the next poll take care of its messages."""
    assert not tasks.drain_source.acks_late


def test_drain_is_exempt_from_the_project_time_limits():
    assert tasks.drain_source.soft_time_limit == tasks.drain_source.time_limit > app.conf.task_time_limit
