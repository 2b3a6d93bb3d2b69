"""Write to the ledger what a worker receives, what each task does, and what Celery makes of it."""

from collections.abc import Callable
from copy import deepcopy
from functools import wraps
from typing import Any

import billiard
from celery import Task, signals
from celery.exceptions import Reject
from kombu.message import Message

from tests.system.celery.ledger import Ledger
from tests.system.celery.project.app import app
from tests.system.celery.project.settings import DIRECTORY

ledger = Ledger(DIRECTORY)


def record(event: str, request: Any, **fields: Any) -> None:
    """Record an event of one run. A retry can overtake the run that sent it, so `attempt` gives their order."""
    attempt = (request.get("replaced_task_nesting") or 0, request.get("retries") or 0)
    ledger.write(event, request.get("id"), attempt=attempt, **fields)


def record_body(function: Callable[..., Any]) -> Callable[..., Any]:
    """Record how the body of a task ends."""

    @wraps(function)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        request = app.current_worker_task.request  # `map` and `starmap` call tasks inside their own request.
        try:
            result = function(*args, **kwargs)
        except BaseException as error:
            cause = error.reason if isinstance(error, Reject) and isinstance(error.reason, Exception) else error
            record("raised", request, error=type(error).__name__, cause=type(cause).__name__)
            raise
        record("finished", request)
        return result

    return wrapper


@signals.task_prerun.connect
def record_start(task: Task, args: Any, kwargs: Any, **_: Any) -> None:
    request = task.request
    times = {"retries": request.retries, "eta": request.eta, "expires": request.expires}
    arguments = repr((list(args), kwargs))
    record("started", request, task=task.name, arguments=arguments, headers=sorted(request.headers or ()), **times)


@signals.task_postrun.connect
def record_end(task: Task, state: str | None, **_: Any) -> None:
    record("task_postrun", task.request, state=state)


@signals.task_success.connect
def record_success(sender: Task, **_: Any) -> None:
    record("task_success", sender.request)


@signals.task_failure.connect
def record_failure(sender: Task, task_id: str, exception: BaseException, **_: Any) -> None:
    record("task_failure", {**vars(sender.request), "id": task_id}, error=type(exception).__name__)


@signals.task_internal_error.connect
def record_internal_error(request: dict[str, Any], exception: BaseException, **_: Any) -> None:
    record("task_internal_error", request, error=type(exception).__name__)


@signals.worker_ready.connect
def record_readiness(**_: Any) -> None:
    ledger.write("ready", None)


@signals.worker_process_init.connect
def record_process(**_: Any) -> None:
    ledger.write("process_ready", None, start_method=billiard.get_start_method())


@signals.worker_init.connect
def spy_on_messages(**_: Any) -> None:
    """Record messages in kombu, where no hook of Celery or Deadletters can have changed them yet."""
    initialize, ack, reject = Message.__init__, Message.ack, Message.reject

    def write(event: str, message: Message, /, **fields: Any) -> None:
        if task_id := message.headers.get("id") or message.properties.get("correlation_id"):
            ledger.write(event, task_id, **fields)

    def record_message(message: Message, *args: Any, **kwargs: Any) -> None:
        initialize(message, *args, **kwargs)
        body = message.body.encode() if isinstance(message.body, str) else bytes(message.body or b"")
        fields = {
            "body": body,  # kombu has decompressed it.
            "content_type": message.content_type,
            "content_encoding": message.content_encoding,
            "headers": message.headers,
            "properties": message.properties,
            "delivery_info": message.delivery_info,
        }
        write("received", message, message=deepcopy(fields))

    def record_ack(message: Message, *args: Any, **kwargs: Any) -> None:
        ack(message, *args, **kwargs)
        write("acknowledged", message)

    def record_reject(message: Message, requeue: bool = False) -> None:
        reject(message, requeue=requeue)
        write("rejected", message, requeue=requeue)

    Message.__init__, Message.ack, Message.reject = record_message, record_ack, record_reject
