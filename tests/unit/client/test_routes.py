"""A worker reports where its code sends each task."""

import pytest
from celery import Celery
from kombu import Exchange, Queue

from deadletters.client.messaging.routes import list_routes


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
