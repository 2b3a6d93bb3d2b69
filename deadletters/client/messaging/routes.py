"""Find the queue to which an app's current code sends each task."""

from contextlib import suppress
from functools import cache

from celery import Celery, Task

from deadletters.client.messaging.messages import route

MAX_ROUTES = 2_000
"""The maximum number of tasks whose queues a heartbeat reports."""


@cache
def list_routes(app: Celery) -> dict[str, str]:
    """Return the name of the queue to which the app routes each task, by task name.

    A task is left out if its router needs the task's arguments, or if its route does not lead to exactly one queue.
    """
    routes = {}
    names = sorted(name for name in app.tasks if not name.startswith(("celery.", "deadletters.")))
    for name in names[:MAX_ROUTES]:
        with suppress(Exception):  # A router is the application's code.
            routes[name] = _find_queue(app, app.tasks[name])
    return routes


def _find_queue(app: Celery, task: Task) -> str:
    """Return the name of a task's queue. Raises ValueError if its exchange leads to no queue, or to several."""
    # Avoid `Router.route()`. It would add a missing queue to the app, and the worker could then start to consume it.
    task_route = app.amqp.router.lookup_route(task.name, (), {}, {}, task) or {}
    options = {"queue": task_route} if isinstance(task_route, str) else task_route
    # The task's own attributes take precedence over the router's options.
    queue, exchange, key = (
        getattr(task, name, None) or options.get(name) for name in ("queue", "exchange", "routing_key")
    )
    if not queue and (exchange or key):
        (queue,) = route(app.amqp.queues.values(), getattr(exchange, "name", exchange), key or "")
    return str(getattr(queue, "name", queue) or app.conf.task_default_queue)
