"""Find the queue to which an app's current code sends each task."""

from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import cache

from celery import Celery, Task

from deadletters.client.messaging.messages import route

MAX_ROUTES = 2_000
"""The maximum number of tasks whose queues a heartbeat reports."""
CONFIGURED_PREFIX = "task_routes:"
"""Starts a key of a heartbeat's `routes` that stands for an entry of the setting `task_routes`, and not for a task."""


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


def build_route_table(app: Celery, is_excluded: Callable[[str], bool]) -> dict[str, str]:
    """Return a heartbeat's `routes`: those of the captured tasks, and the other queues that `task_routes` names.

    A task that only its own workers import is not registered here, but its queue must be measured when they are down.
    """
    routes = {task: queue for task, queue in list_routes(app).items() if not is_excluded(task)}
    queues = set(routes.values())
    for pattern, options in _list_configured(app):
        name = str(getattr(pattern, "pattern", pattern))
        queue = options.get("queue") if isinstance(options, Mapping) else options
        queue = getattr(queue, "name", queue)
        is_skipped = name in app.tasks or name.startswith(("celery.", "deadletters.", "queues.")) or is_excluded(name)
        if queue and isinstance(queue, str) and queue not in queues and not is_skipped:
            routes[CONFIGURED_PREFIX + name] = queue
    return routes


def _list_configured(app: Celery) -> list[tuple[object, object]]:
    """Return the (task name or pattern, options) pairs of `task_routes`. Router functions have none."""
    routers = app.conf.task_routes
    pairs: list[tuple[object, object]] = []
    for router in routers if isinstance(routers, list | tuple) else [routers]:
        with suppress(TypeError, ValueError):  # The router is a function, or the path of one.
            pairs += dict(router).items()
    return pairs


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
