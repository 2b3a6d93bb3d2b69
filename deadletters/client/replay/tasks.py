"""Replay the Celery task of an exported letter: run it in this process, without its chain, chord or callbacks.

Only a worker captures failures, so a replay that fails creates no new letter.
"""

import json
import sys
from collections.abc import Mapping
from types import TracebackType
from typing import Any, NamedTuple, NoReturn

from celery import Celery, Task, states
from celery.app.task import Context
from celery.exceptions import Retry, SoftTimeLimitExceeded, TimeLimitExceeded
from kombu import compression, serialization

from deadletters.client.hooks.caught import CaughtError, CaughtErrors, current_errors
from deadletters.client.messaging.binding import SignatureChanged, bind_call
from deadletters.client.replay.base import Replay, add_notes
from deadletters.client.replay.exports import JSON, PICKLE_WARNING, USE_PAYLOAD, Export, get_object, may_be_pickle
from deadletters.common import typed_json
from deadletters.common.calls import get_parameters
from deadletters.common.exceptions import CannotReplay, NoHandler
from deadletters.common.failures.reasons import SourceReason
from deadletters.common.introspect import class_name
from deadletters.common.log_records import RecordFactory


class _TaskMessage(NamedTuple):
    """A decoded Celery message.

    `fields` has the task's name, ID and retries. Celery's protocol 2 has them in the headers, and protocol 1 in the
    body.
    """

    args: list[Any]
    kwargs: dict[str, Any]
    fields: dict[str, Any]
    headers: dict[str, Any]


def prepare_task(
    app: Celery, export: Export, *, allow_pickle: bool, by_position: bool, accept_logged_errors: bool
) -> Replay:
    """Return a `Replay` that calls the export's Celery task with the decoded arguments.

    Args:
        allow_pickle: Decode the unmasked payload even if that can run code.
        by_position: Pass the arguments as they were sent, instead of matching them to the stored parameter names.
        accept_logged_errors: Do not count an error that the task logs as a failure.

    Raises:
        CannotReplay: The letter is not a Celery task, or its arguments cannot be decoded or do not fit the task.
        NoHandler: The app does not have the task.
    """
    if not export.has_task:
        raise CannotReplay('The letter is not a Celery task. To replay a handler, use "manage.py dead_letters replay".')
    app.loader.import_default_modules()  # These modules register the tasks, and perhaps serializers and types.
    letter = export.letter
    message = _read_message(export, allow_pickle=allow_pickle)
    name = str(message.fields.get("task") or letter["type"])
    if (task := app.tasks.get(name)) is None:
        raise NoHandler(f'The Celery app "{app.main}" has no task named {name}. Is this the app that its workers use?')
    parameters = "" if by_position else get_parameters(export.metadata)
    try:
        args, kwargs = bind_call(task, parameters, message.args, message.kwargs)
    except SignatureChanged as error:
        raise CannotReplay(f"{error} To pass the arguments as they were sent, use --by-position.") from error
    retries = message.fields.get("retries")
    options = {
        "task_id": str(message.fields.get("id") or letter["message_id"]),
        "retries": retries if isinstance(retries, int) else max(letter["attempts"] - 1, 0),
        "headers": Context(message.headers).headers,  # Only those that are not Celery's own.
        "routing_key": letter.get("destination"),
    }

    def call_task(_deadline: float | None) -> object:
        logged_reason = None if accept_logged_errors else SourceReason.ERROR_LOGGED
        errors = CaughtErrors(logged_reason, earlier_error=sys.exception(), task=task)
        RecordFactory.install()
        current_errors.set(errors)  # This needs no reset, because `Replay.run` uses a copy of the context.
        result = _apply_task(task, args, kwargs, options)
        # The task has returned, but it may have logged an error or called `report_failure()`. `errors` has collected
        # such errors, and has chosen the one that a worker would put in a letter.
        if errors.chosen:
            _raise_caught(errors.chosen)
        return result

    soft_limit = task.soft_time_limit or app.conf.task_soft_time_limit
    return Replay(
        name=name,
        export=export,
        function=call_task,
        is_atomic=False,
        time_limit=soft_limit or task.time_limit or app.conf.task_time_limit,
        timeout_error=SoftTimeLimitExceeded if soft_limit else TimeLimitExceeded,
    )


def _read_message(export: Export, *, allow_pickle: bool) -> _TaskMessage:
    payload, headers = _decode(export, allow_pickle=allow_pickle)
    if isinstance(payload, dict):  # Protocol 1.
        fields = {**payload, **headers}
        payload = [payload.get("args") or [], payload.get("kwargs") or {}, None]
    else:
        fields = dict(headers)
    match payload:
        case [[*args], dict(kwargs), _]:
            return _TaskMessage(args, kwargs, fields, headers)
    raise CannotReplay("The payload does not have the arguments of a Celery task.")


def _decode(export: Export, *, allow_pickle: bool) -> tuple[Any, dict[str, Any]]:
    """Return a task's decoded payload and headers.

    The payload comes from the unmasked download if there is one, and otherwise from the export's JSON.
    """
    body = export.body
    content_type = export.content_type
    properties = get_object(export.metadata, "properties")
    if body is not None and may_be_pickle(content_type) and not allow_pickle:
        raise CannotReplay(PICKLE_WARNING)
    try:
        if body is None:
            body, content_type = json.dumps(export.letter["payload"]).encode(), JSON
        elif method := export.headers.get("compression"):
            body = compression.decompress(body, method)
        encoding = "utf-8" if content_type == JSON else properties.get("content_encoding") or "binary"
        payload = serialization.loads(body, content_type, encoding, accept=[content_type])
        return payload, typed_json.decode(export.headers)
    except Exception as error:  # Each serializer has its own errors, which can quote the payload.
        cause = error.args[0] if error.args and isinstance(error.args[0], Exception) else error
        hint = f" {USE_PAYLOAD}" if export.body is None else ""
        raise CannotReplay(f"The task cannot be decoded as {content_type} ({class_name(cause)}).{hint}") from error


def _apply_task(task: Task, args: Any, kwargs: Any, options: Mapping[str, Any]) -> object:
    """Run a task eagerly, so that `retry()` publishes nothing, and return its result or raise its error.

    If the task asks for a retry, raise the error that caused the retry.
    """
    try:
        result = task.apply(args, kwargs, throw=True, ignore_result=True, **options)
    except Retry as retry:
        error = retry.exc if isinstance(retry.exc, BaseException) else retry
    else:
        if result.state in (states.SUCCESS, states.IGNORED):
            return result.result if result.state == states.SUCCESS else None
        error = result.result
    raise error


def _raise_caught(caught: CaughtError) -> NoReturn:
    """Raise an error that the task logged or reported, with a traceback that leads the debugger to that place."""
    error = caught.get_exception()
    # Put the callers' frames in front of the traceback, as if the error had propagated through them.
    for frame, line_number in reversed(caught.get_callers()):
        error.with_traceback(TracebackType(error.__traceback__, frame, -1, line_number))
    if caught.record:  # A `logging.LogRecord`.
        add_notes(error, "The task logged this error and returned. If it is harmless, use --accept-logged-errors.")
    else:
        add_notes(error, "The task passed this error to report_failure() and returned.")
    raise error
