"""The Celery options that draining relies on."""

from deadletters.standalone.celery import app
from queues import tasks


def test_drain_is_exempt_from_the_project_time_limits():
    assert tasks.drain_source.soft_time_limit == tasks.drain_source.time_limit > app.conf.task_time_limit
