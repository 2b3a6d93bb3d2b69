"""A backend for Django's `django.tasks`, which runs tasks through the inbox.

`QueuesBackend.enqueue` sends an inbox message whose type is the task's dotted path and whose payload is
`{"args": [...], "kwargs": {...}}`. For each task, `register` adds a `TaskRunner` as the handler of that type. A task is
registered when its module is imported, so `discover` imports the task modules while Django starts.

A project can list `QueuesBackend` several times in the TASKS setting, under aliases with different options. The message
type then says whose options apply:

- "shop.tasks.ship" runs with the options of the task's own backend.
- "shop.tasks.ship@slow" runs with those of the backend "slow", which `task.using(backend="slow")` selects.
"""

from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta
from functools import partial, update_wrapper
from importlib import import_module
from traceback import format_exception
from typing import Any

from django.apps import apps
from django.conf import settings
from django.core import checks
from django.db import transaction
from django.tasks import Task, TaskContext, TaskResult, TaskResultStatus, signals, task_backends
from django.tasks.backends.base import BaseTaskBackend
from django.tasks.base import TaskError
from django.tasks.exceptions import InvalidTask, InvalidTaskBackend
from django.utils import timezone
from django.utils.module_loading import module_has_submodule

import queues
from deadletters.common.calls import describe_parameters
from queues.core.calling import call
from queues.core.exceptions import InvalidSetting
from queues.core.handlers import UNSET, Handler, Limit
from queues.core.messages import Message
from queues.core.new_messages import NewMessage
from queues.core.outcomes import Delay, Terminal
from queues.core.registry import registry
from queues.core.wrappers import check_function
from queues.logs import get_logger

log = get_logger(__name__)


DEFAULT_OPTIONS = {"max_attempts": 1, "atomic": False, "time_limit": None, "concurrency": 1}
"""The defaults for the options of a task's handler.

They differ from the defaults of `handles`, because tasks written for other backends expect one attempt, in autocommit.
"""
IMPORT_HINT = 'Move the task to the tasks.py of an app, or add its module to OPTIONS["MODULES"] in TASKS.'


@dataclass(frozen=True, kw_only=True)
class QueuesTask(Task):  # type: ignore[type-arg]
    """A Django task that also has some of the options of `queues.handles`.

    Since Django 6.1, `@task` accepts these options. An omitted option comes from the backend's OPTIONS in TASKS.
    """

    max_attempts: Limit = UNSET
    atomic: bool | UNSET = UNSET
    time_limit: float | UNSET | None = UNSET
    concurrency: int | UNSET = UNSET


class QueuesBackend(BaseTaskBackend):
    """A `django.tasks` backend that stores each enqueued task as an inbox message, in the current transaction.

    Raises:
        InvalidSetting: The backend's OPTIONS in the TASKS setting are invalid.
    """

    task_class = QueuesTask
    supports_defer = True
    supports_async_task = True
    supports_get_result = False  # A message is deleted when it succeeds.
    supports_priority = False

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        super().__init__(alias, params)
        allowed = [*map(str.upper, DEFAULT_OPTIONS), "MODULES"]
        if unknown := [name for name in self.options if name not in allowed]:
            raise InvalidSetting(f'An option of TASKS["{alias}"]', unknown[0], f"one of {', '.join(allowed)}")
        self.modules = self.options.get("MODULES", [])
        if not isinstance(self.modules, list | tuple):
            raise InvalidSetting("MODULES", self.modules, "a list of module names")
        self.defaults = {name: self.options.get(name.upper(), value) for name, value in DEFAULT_OPTIONS.items()}
        _build_handler(alias, print, **self.defaults)  # Only validates the options. `print` is a dummy handler.

    def validate_task(self, task: Task[..., Any]) -> None:
        """Validate a task, and register its inbox handler.

        Django calls this method whenever a task is defined, and gives a backend no other way to learn about tasks.
        """
        super().validate_task(task)
        register(task)

    def enqueue[**P, R](self, task: Task[P, R], args: Any, kwargs: Any) -> TaskResult[P, R]:
        """Store a call of the task in the inbox. The result's `id` is the ID of the message."""
        self.validate_task(task)
        now = timezone.now()
        # Build the result first, because `TaskResult` normalizes the arguments to JSON values. The ID is set below.
        result = _build_result(task, "", args, kwargs, enqueued_at=now)
        runner = register(task)
        # The aliases differ if `using(backend=...)` has chosen another backend than the task was defined with.
        message_type = task.module_path if self.alias == runner.alias else f"{task.module_path}@{self.alias}"
        message = NewMessage(
            type=message_type,
            payload={"args": result.args, "kwargs": result.kwargs},
            parameters=runner.parameters,
            headers={"task-backend": self.alias, "task-queue": task.queue_name},
            delay=max((task.run_after or now) - now, timedelta(0)),
        )
        (receipt,) = queues.send_many([message])
        if runner.is_late:
            log.warning("task_not_imported_by_workers", task=task.module_path, hint=IMPORT_HINT)
        _update(result, id=str(receipt.message_id))
        # Use send() rather than send_robust(). If a receiver's query fails, the caller's transaction is aborted.
        # send_robust() would hide that error, so the transaction would roll back without the caller noticing.
        signals.task_enqueued.send(type(self), task_result=result)
        return result

    def check(self, **_: Any) -> list[checks.CheckMessage]:
        """Run the backend's system checks, which include a warning for each task that workers may never import."""
        if not apps.is_installed("queues"):
            return [checks.Error('The task backend needs "queues" in INSTALLED_APPS.', id="queues.E006")]
        messages: list[checks.CheckMessage] = []
        if len(self.queues) != 1:  # In Django, an empty QUEUES allows every queue name.
            message = f"The task backend {self.alias!r} accepts several queue names, but every worker runs all of them."
            hint = "Each task already has its own threads. If the names are only labels, silence this check."
            messages.append(checks.Warning(message, hint=hint, id="queues.W008"))
        if urlconf := getattr(settings, "ROOT_URLCONF", None):
            import_module(urlconf)  # Finds the tasks that only views import.
        for name in registry.types():
            runner = _get_runner(name)
            # Warn once for each task: skip the types that end in "@alias", and the tasks of other backends.
            if runner and runner.is_late and name == runner.task.module_path and runner.alias == self.alias:
                message = f"Workers may not find the task {name}, because it is not imported when Django starts."
                messages.append(checks.Warning(message, hint=IMPORT_HINT, id="queues.W009"))
        return messages


class TaskRunner:
    """The inbox handler that runs one Django task with the options of one backend, and sends Django's task signals.

    Attributes:
        is_late: The task was defined after Django had started, for example in a module that only views import.
            Workers may never import such a module, and would then have no handler for the task.
        alias: The backend's key in the TASKS setting.
        options: The handler options: the backend's defaults, overridden by the options that the task sets itself.
        backend_settings: The TASKS setting at the time of registration, to notice when a test overrides it.
        parameters: The names of the task's positional parameters, such as "order_id, currency".
    """

    def __init__(self, task: Task[..., Any], backend: QueuesBackend, *, is_late: bool) -> None:
        # Take the name of the task's function. `updated=()` avoids copying the function's `__dict__`.
        update_wrapper(self, task.func, updated=())
        self.task = task
        self.alias = backend.alias
        self.sender = type(backend)
        self.is_late = is_late
        self.backend_settings = task_backends.settings
        self.options = backend.defaults | _get_options(task)
        self.parameters = describe_parameters(task.func, skip=1 if task.takes_context else 0)

    def __call__(self, message: Message) -> object:
        from queues.workers.heartbeat import get_instance_id  # Tasks can be defined before models can be imported.

        match message.payload:
            case {"args": list(args), "kwargs": dict(kwargs)}:
                pass
            case _:
                raise Terminal('The payload of a task must be an object with the list "args" and the object "kwargs".')
        task = self.task
        now = timezone.now()
        queue_name = message.headers.get("task-queue", task.queue_name)
        # Repeat the sender's `using()` call, so that signal receivers see the backend and queue that were chosen.
        if (self.alias, queue_name) != (task.backend, task.queue_name):
            with suppress(InvalidTask):  # The queue name may have been removed from the settings since.
                task = task.using(backend=self.alias, queue_name=queue_name, priority=0)
        result = _build_result(task, str(message.id), args, kwargs, enqueued_at=message.meta.sent_at)
        # `TaskResult.attempts` is the length of `worker_ids`. The message does not store the workers of earlier
        # attempts, so placeholders stand in for them.
        worker_ids = ["unknown"] * (message.meta.attempts - 1) + [str(get_instance_id())]
        _update(result, status=TaskResultStatus.RUNNING, started_at=now, last_attempted_at=now, worker_ids=worker_ids)
        signals.task_started.send_robust(self.sender, task_result=result)

        args = [TaskContext(task_result=result), *result.args] if task.takes_context else result.args
        try:
            # `call` awaits the result of an async task. The lambda ignores its argument, None.
            value = call(lambda _: task.func(*args, **result.kwargs), None)
        except Delay:  # The task asks to run again later, so it is READY rather than FAILED.
            self.finish(result, TaskResultStatus.READY)
            raise
        except BaseException as error:
            path = f"{type(error).__module__}.{type(error).__qualname__}"
            result.errors.append(TaskError(exception_class_path=path, traceback="".join(format_exception(error))))
            self.finish(result, TaskResultStatus.FAILED)
            raise
        _update(result, _return_value=value)  # Django has no public way for a backend to set this.
        if self.options["atomic"]:  # The task has succeeded only once its transaction commits.
            transaction.on_commit(partial(self.finish, result, TaskResultStatus.SUCCESSFUL))
        else:
            self.finish(result, TaskResultStatus.SUCCESSFUL)
        return value

    def finish(self, result: TaskResult[..., Any], status: TaskResultStatus) -> None:
        """Set the status of an attempt that has ended, and send `task_finished`."""
        _update(result, status=status, finished_at=timezone.now())
        # A broken receiver must neither hide the task's error nor make a successful task run again.
        signals.task_finished.send_robust(self.sender, task_result=result)


def discover() -> None:
    """Import the modules that define tasks, and register those tasks, if the project uses `QueuesBackend`.

    The modules are the `tasks` module of each installed app, and those in the backend's option MODULES.
    """
    backends = _get_backends()
    if not backends:
        return
    module_names = [f"{app.name}.tasks" for app in apps.get_app_configs() if module_has_submodule(app.module, "tasks")]
    for backend in backends.values():
        module_names.extend(backend.modules)
    for module_name in module_names:
        module = import_module(module_name)
        for value in list(vars(module).values()):
            # Tasks of other backends are registered too, because `using(backend=...)` can send them to this one.
            # isinstance() is avoided because it would evaluate lazy objects.
            if issubclass(type(value), Task):
                register(value)


def register(task: Task[..., Any]) -> TaskRunner:
    """Register the inbox handlers that run a task. Calling this again for the same task is harmless.

    The main handler is for the message type `task.module_path`, such as "shop.tasks.ship".

    If the TASKS setting has several `QueuesBackend` entries, `task.using(backend=...)` can select any of them. So each
    entry gets an additional handler, for a type that ends in the entry's alias, such as "shop.tasks.ship@slow".

    Returns:
        The main handler.

    Raises:
        InvalidTask: An option is invalid, `check_function` refuses the function, or the function is already a task with
            other options.
    """
    path = task.module_path
    is_late = apps.ready  # If Django has already started, a worker may never import this task.
    existing = _get_runner(path)
    if existing and existing.task.func is task.func:
        if (task.takes_context, _get_options(task)) != (existing.task.takes_context, _get_options(existing.task)):
            raise InvalidTask(f"{path} is already a task with other options. Define another function.")
        if existing.backend_settings is task_backends.settings:
            return existing
        # A test has overridden the TASKS setting, so register the original definition again with the new options.
        task = existing.task
        is_late = existing.is_late

    backends = _get_backends()
    # If the task's own backend is not a `QueuesBackend`, the main handler takes the options of the first that is.
    default_backend = backends.get(task.backend) or next(iter(backends.values()))
    runners = {path: TaskRunner(task, default_backend, is_late=is_late)}
    if len(backends) > 1:
        for alias, backend in backends.items():
            runners[f"{path}@{alias}"] = TaskRunner(task, backend, is_late=is_late)
    for message_type, runner in runners.items():
        try:
            check_function("task", task.func)
            registry.add(_build_handler(message_type, runner, **runner.options))
        except InvalidSetting as error:
            raise InvalidTask(f"{path}: {error}") from error
    return runners[path]


def _get_backends() -> dict[str, QueuesBackend]:
    """Return the entries of the TASKS setting that use `QueuesBackend`, by alias."""
    backends = {}
    for alias in task_backends:
        with suppress(InvalidTaskBackend):  # Django's system check reports it.
            backend = task_backends[alias]
            if isinstance(backend, QueuesBackend):
                backends[alias] = backend
    return backends


def _get_runner(message_type: str) -> TaskRunner | None:
    handler = registry.get(message_type)
    return handler.function if handler and isinstance(handler.function, TaskRunner) else None


def _get_options(task: Task[..., Any]) -> dict[str, Any]:
    """Return the handler options, such as `max_attempts`, that the task sets itself."""
    options = {name: getattr(task, name, UNSET) for name in DEFAULT_OPTIONS}
    return {name: value for name, value in options.items() if value is not UNSET}


def _build_handler(message_type: str, function: Any, *, time_limit: Any, atomic: Any, **options: Any) -> Handler:
    if not isinstance(atomic, bool):
        raise InvalidSetting("atomic", atomic, "True or False")
    if time_limit is not None and type(time_limit) not in (int, float):
        raise InvalidSetting("time_limit", time_limit, "a number of seconds")
    limit = None if time_limit is None else timedelta(seconds=time_limit)
    # A task that has only one attempt may not be safe to repeat. So the default recovery policies, which send dead
    # letters again automatically, must skip it.
    options["allows_automatic_recovery"] = options["max_attempts"] != 1
    return Handler(type=message_type, function=function, time_limit=limit, atomic=atomic, **options)


def _build_result[**P, R](
    task: Task[P, R], result_id: str, args: Any, kwargs: Any, *, enqueued_at: Any
) -> TaskResult[P, R]:
    return TaskResult(
        task=task,
        id=result_id,
        status=TaskResultStatus.READY,
        enqueued_at=enqueued_at,
        started_at=None,
        last_attempted_at=None,
        finished_at=None,
        args=args,
        kwargs=kwargs,
        backend=task.backend,
        errors=[],
        worker_ids=[],
    )


def _update(result: TaskResult[..., Any], **values: object) -> None:
    """Set attributes of a `TaskResult`. It is a frozen dataclass, so Django's own backends do this in the same way."""
    for name, value in values.items():
        object.__setattr__(result, name, value)
