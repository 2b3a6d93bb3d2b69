"""Find a beat entry's call in this process, and publish it as beat would, within a time limit."""

import json
from collections.abc import Iterable, Mapping
from contextlib import ExitStack
from functools import cache, partial
from threading import Event, Lock, Thread
from typing import Any

from celery import Celery
from celery.app import app_or_default
from celery.beat import BeatLazyFunc
from django.apps import apps
from django.db import connections
from django.urls import get_script_prefix, set_script_prefix
from django.utils.translation import gettext as _
from kombu.exceptions import EncodeError

from deadletters.base.exceptions import DeadLettersError
from deadletters.common.publisher import create_connection, disconnect, open_channel
from deadletters.common.scheduled_runs import clean_name, get_app_name
from deadletters.monitoring.schedules.calls import Call, get_call_digest
from deadletters.monitoring.schedules.entries import Entry
from queues.conf import conf
from queues.logs import get_logger
from queues.masking.text import mask_and_truncate

log = get_logger(__name__)

PUBLISH_SECONDS = 8
"""Less than the default PAGE_TIMEOUT_SECONDS, for which the second request of a double click waits for the first."""
MAX_ERROR_LENGTH = 300


class NotSent(DeadLettersError):
    """The task has not reached the broker. The text is masked, and meant for the user."""


class NotConfirmed(DeadLettersError):
    """The task may or may not have reached the broker. The text is masked, and meant for the user."""


def explain_unavailable(entries: Iterable[Entry]) -> list[str]:
    """Return for each entry why this process cannot send it, or "" if it can. This makes no query."""
    app = app_or_default()
    items = _list_items(app)
    return [_explain_unavailable(entry, app, items) for entry in entries]


def _explain_unavailable(entry: Entry, app: Celery, items: dict[str, Mapping[str, Any]]) -> str:
    schedule = entry.schedule
    if not schedule.is_enabled:
        return _("The entry is disabled.")
    if app.conf.task_always_eager:
        return _("This process would run the task itself, because task_always_eager is set.")
    if not schedule.is_reported:  # Beat reads the same row.
        return ""
    if not schedule.has_current_beat:
        return _("Beat has reported nothing to compare the entry with. It may have an older version.")
    if not schedule.digest:
        return _("The entry’s arguments or options cannot be compared with beat’s. They may contain a lambda.")
    if schedule.app != get_app_name(app):
        return _("The entry belongs to another Celery app.")
    if schedule.name not in items:  # A module of tasks may add the entry.
        _import_tasks(app)
        items |= _list_items(app)
    if schedule.name not in items or get_call_digest(items[schedule.name], app) != schedule.digest:
        return _("This process and beat differ in the entry’s task, arguments, options or route, or in SECRET_KEY.")
    return ""


def _list_items(app: Celery) -> dict[str, Mapping[str, Any]]:
    return {clean_name(name): item for name, item in app.conf.beat_schedule.items()}


@cache
def _import_tasks(app: Celery) -> str:
    """Import the app's tasks, as beat does when it starts. Return the masked error, or "" after a success."""
    prefix = get_script_prefix()
    try:
        app.loader.import_default_modules()
        app.finalize()
    except Exception as error:  # The project's modules can raise anything.
        log.warning("tasks_not_imported", error=_describe(error))
        return _describe(error)
    finally:
        set_script_prefix(prefix)  # Celery calls `django.setup()`, which resets the prefix of the current request.
    return ""


def load_call(entry: Entry) -> Call:
    """Return an entry's call, and make sure that its task's own options, such as its serializer, are known.

    Raises:
        NotSent: This process cannot send the entry as beat would.
    """
    if reason := explain_unavailable([entry])[0]:
        raise NotSent(reason)
    app = app_or_default()
    call = _load_row(entry) if entry.row_id else Call.from_item(_list_items(app)[entry.schedule.name])
    if call.task not in app.tasks and (error := _import_tasks(app)):
        raise NotSent(_("This process cannot import the project’s tasks: %(error)s") % {"error": error})
    return call


def _load_row(entry: Entry) -> Call:
    """Read a row as django-celery-beat's `ModelEntry` does. That class is not used, because it can save the row."""
    row = apps.get_model("django_celery_beat.PeriodicTask").objects.filter(pk=entry.row_id, enabled=True).first()
    if row is None or clean_name(row.task) != entry.schedule.task:
        raise NotSent(_("The entry has just been changed."))
    options = {name: getattr(row, name) for name in ("queue", "exchange", "routing_key", "priority")}
    options["expires"] = row.expires or row.expire_seconds or None
    try:
        options["headers"] = {**json.loads(row.headers or "{}"), "periodic_task_name": row.name}
        return Call.from_item(
            {
                "task": row.task,
                "args": json.loads(row.args or "[]"),
                "kwargs": json.loads(row.kwargs or "{}"),
                "options": {name: value for name, value in options.items() if value is not None},
            }
        )
    except (ValueError, TypeError, RecursionError) as error:
        raise NotSent(_("The entry’s arguments or headers are not valid.")) from error


def publish(call: Call, task_id: str, headers: Mapping[str, str]) -> None:
    """Publish a call once, with further headers, and wait for the broker's answer.

    A thread publishes, for two reasons. The connection's timeouts do not cover Celery's result backend. And a task's
    class may postpone its message until the current transaction commits, which would hide a failure.

    Raises:
        NotSent, NotConfirmed: The publish has failed, or has taken more than `PUBLISH_SECONDS`.
    """
    # A retry after a lost confirmation would send a second copy.
    options = call.options | {"task_id": task_id, "retry": False, "headers": call.options["headers"] | dict(headers)}
    app = app_or_default()
    errors: list[Exception] = []
    # The thread takes this lock before it publishes. If the caller gets it first, the thread can no longer publish.
    turn = Lock()
    finished = Event()

    def run() -> None:
        with ExitStack() as cleanup:
            cleanup.callback(connections.close_all)
            try:
                args = [_evaluate(value) for value in call.args]
                kwargs = {name: _evaluate(value) for name, value in call.kwargs.items()}
                task = app.tasks.get(call.task)
                send = task.apply_async if task else partial(app.send_task, call.task)
                connection = create_connection(app, conf().transport_timeout_seconds)
                cleanup.callback(disconnect, connection)
                producer = app.amqp.Producer(open_channel(connection), auto_declare=False)
                if turn.acquire(blocking=False):
                    send(args, kwargs, producer=producer, **options)
            except Exception as error:  # The caller reports it.
                errors.append(error)
            finished.set()

    Thread(target=run, name="deadletters-run-now", daemon=True).start()
    if finished.wait(PUBLISH_SECONDS) and not errors:
        return
    error = errors[0] if errors else TimeoutError(_("The broker or the result backend does not answer."))
    # Celery checks and serializes the arguments before it publishes.
    if turn.acquire(blocking=False) or isinstance(error, TypeError | EncodeError):
        raise NotSent(_describe(error))
    raise NotConfirmed(_describe(error))


def _evaluate(value: object) -> object:
    return value() if isinstance(value, BeatLazyFunc) else value


def _describe(error: BaseException) -> str:
    return mask_and_truncate(f"{type(error).__name__}: {error}", MAX_ERROR_LENGTH)
