"""A worker reports where its code sends each task."""

import re

import pytest
from celery import Celery
from kombu import Exchange, Queue

from deadletters.client.messaging.routes import build_route_table, list_routes


def render():
    pass


@pytest.mark.filterwarnings("ignore::celery.exceptions.CDeprecationWarning")  # For the task attribute "queue".
@pytest.mark.parametrize(
    ("routes", "options", "queue"),
    [
        (None, {}, "celery"),
        ({"reports.*": {"queue": "big"}}, {}, "big"),
        ({"reports.render": "big"}, {"queue": "huge"}, "huge"),
        ({"reports.render": {"priority": 3}}, {}, "celery"),
        ({"reports.render": {"exchange": "events", "routing_key": "report.due"}}, {}, "reports"),
        ([lambda *_, **__: {"queue": Queue("big")}], {}, "big"),
        ([lambda _name, args, *_, **__: args[0]], {}, None),
    ],
)
def test_route_is_found_without_adding_its_queue_to_the_worker(routes, options, queue):
    queues = [Queue("reports", Exchange("events", "topic"), "report.*")]
    with Celery(set_as_current=False, fixups=[], task_routes=routes, task_queues=queues) as app:
        app.task(name="reports.render", shared=False, **options)(render)

        assert list_routes(app).get("reports.render") == queue
        assert list(app.amqp.queues) == ["reports"]


@pytest.mark.parametrize(
    ("routes", "queues"),
    [
        ({"gpu.render": {"queue": "gpu"}}, {"gpu"}),
        ({"gpu.*": "gpu", "sms.send": {"priority": 3}}, {"gpu"}),
        (([(re.compile(r"gpu\..*"), {"queue": Queue("gpu")})], lambda *_, **__: None), {"gpu"}),
        ({"excluded.send": "sms", "queues.*": "inbox"}, set()),
        ("shop.routers.route", set()),
        (None, set()),
    ],
)
def test_route_table_has_the_queues_of_tasks_that_the_worker_does_not_import(routes, queues):
    with Celery(set_as_current=False, fixups=[], task_routes=routes) as app:
        table = build_route_table(app, lambda name: name.startswith("excluded."))

        assert {queue for key, queue in table.items() if key not in app.tasks} == queues
        assert "gpu.render" not in table  # Only a worker that has the task knows the task's own options.
