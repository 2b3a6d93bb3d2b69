"""The Celery tasks, worker signal receivers and periodic jobs of the queues.

Apart from `send`, the tasks carry no messages. They only tell a worker to look at the database:

- `drain` runs the due messages of a target.
- `tick` and `run_due` poll, and then run the due messages that their worker can run.

Because all state is in the database, it is safe for such a task to be lost, late, repeated or interrupted.

Tasks pile up in the broker while workers are stopped or busy. To clear them cheaply, a process *merges* a task that
would probably find nothing to do: it skips the work, and requests one task for a moment later instead.
"""

from collections.abc import Callable
from contextlib import suppress
from functools import partial, wraps
from typing import Any
from uuid import NAMESPACE_URL, uuid5

from billiard import get_start_method
from celery import Task, shared_task
from celery.signals import (
    celeryd_after_setup,
    task_postrun,
    worker_process_init,
    worker_process_shutdown,
    worker_ready,
    worker_shutdown,
)
from django.db import Error, OperationalError, close_old_connections
from django.db.models import Exists, Q

from deadletters.common.failures.tracebacks import format_summary
from deadletters.common.scheduled_runs import SEND_TASK, Run, Step, clean_name, read_header
from queues import inbox
from queues.conf import classifiers, conf, dead_letter_store
from queues.core.messages import as_uuid
from queues.core.new_messages import NewMessage
from queues.drainer.threads import flush_counts, get_threads
from queues.logs import get_logger
from queues.maintenance import (
    beat_watch,
    deduplication,
    due_messages,
    job_runner,
    main_process,
    periodic,
    poller,
    redundant_wakeups,
    stranded,
)
from queues.maintenance.periodic import PeriodicJob
from queues.masking.text import get_rules_version
from queues.models import CounterDelta
from queues.perspectives import subscriptions
from queues.setup import readiness
from queues.store import counters, partitions, scheduled_runs
from queues.workers import heartbeat, outdated, schedule, shared_state, wakeups
from queues.workers.connections import connect_for_short_queries

log = get_logger(__name__)

TIME_LIMIT = 7 * 24 * 3600
"""One week, so that the project's Celery time limits never apply. Handlers and periodic jobs have their own limits."""
STAND_DOWN_SECONDS = 1
"""How often the main process of a worker looks whether one of its processes has met another schema."""
SEND_RETRY_DELAY_SECONDS = 10
SEND_RETRY_FOR_SECONDS = 600


def queues_task(*, name: str) -> Callable[[Callable[..., None]], Any]:
    """Return a decorator that registers a Celery task, which a worker skips while the database is not ready."""

    def register(function: Callable[..., None]) -> Any:
        @wraps(function)
        def run_if_ready(*args: Any, **kwargs: Any) -> None:
            if shared_state.current.is_waiting.value:
                return
            try:
                function(*args, **kwargs)
            except Exception as error:
                if not _is_due_to_upgrade(error):
                    raise

        return shared_task(
            name=name,
            is_queues_task=True,  # Tells Deadletters' Celery client not to capture the failures of these tasks.
            bind=True,
            acks_late=False,
            ignore_result=True,
            time_limit=TIME_LIMIT,
            soft_time_limit=TIME_LIMIT,
        )(run_if_ready)

    return register


def _is_due_to_upgrade(error: Exception) -> bool:
    """If the schema has changed under a task that has raised `error`, stand down and return True."""
    if not isinstance(error, OperationalError):  # In an outage, a further query would only add to the wait.
        with suppress(Error), connect_for_short_queries():
            return outdated.stand_down_if_changed()
    return False


@queues_task(name=wakeups.DRAIN_TASK)
def drain(task: Task, target: str, is_from_poll: bool = False) -> None:
    """Run the due messages of a target. See `poller.drain_and_poll`.

    Args:
        target: See `queues.workers.targets`.
        is_from_poll: True if `due_messages` sent this task. This task must then acknowledge the wake-up. Until it does,
            `due_messages.wake` sends few further tasks for the target, so that they do not pile up in the broker.
    """
    sent_at = (task.request.headers or {}).get(wakeups.SENT_AT_HEADER)
    if is_from_poll:
        # `call_on_drain_loop` makes the query on the drainer's thread, and so on the drainer's database connection.
        get_threads().call_on_drain_loop(partial(due_messages.acknowledge, target))
    elif redundant_wakeups.should_merge_drain(target, sent_at=sent_at):
        # This task is probably one of many stale wake-ups. One later drain covers all.
        redundant_wakeups.drain_later(target)
        return

    poller.drain_and_poll(target, poller.get_celery_queues(task), may_be_quick=sent_at is not None and not is_from_poll)


@queues_task(name=schedule.TICK_TASK)
def tick(task: Task, is_from_worker: bool = False) -> None:
    """Request a drain of each target that has due messages, and run the periodic jobs that are due.

    Normally Celery beat sends this task, and the task records the time as evidence that beat is running.

    If beat stops, workers send the task instead, with `is_from_worker=True`. Messages are then still retried, and the
    periodic jobs still run, so that one of them can report that beat has stopped.
    """
    if is_from_worker:  # A worker is standing in for beat.
        with connect_for_short_queries():
            beat_watch.record_stand_in()
    elif task.request.called_directly or redundant_wakeups.should_record_tick():
        # A tick from beat is recorded unless this process has recently recorded one. A direct call always is.
        with connect_for_short_queries():
            beat_watch.record_tick()
        redundant_wakeups.since_recorded_tick.restart()
    poller.poll_or_merge(task)


@queues_task(name=wakeups.RUN_DUE_TASK)
def run_due(task: Task) -> None:
    """Request drains and run the due periodic jobs now, without waiting for the next `tick`.

    This task is sent when a periodic job has more to do, or when a poll was postponed. It takes no arguments, because
    the database says which jobs are due. Unlike `tick`, it is not recorded as evidence that Celery beat is running.
    """
    poller.poll_or_merge(task)


def _find_runs(task: Task) -> list[Run]:
    """Return the run of a beat entry that the current `send` task is, as a list of at most one."""
    request = task.request
    header = read_header(vars(request) | (request.headers or {}), task.name, request.id)
    run = header.get_run(task.name, request.id) if header else None
    return [run] if run and run.task == task.name else []


def _record_send_failure(task: Task, error: BaseException, *_: Any) -> None:
    """Record the failure on the task's entry, because the task gets a letter only if Celery's tasks are captured."""
    scheduled_runs.add(_find_runs(task), Step.FAILED, error=format_summary(error))
    scheduled_runs.save()


@shared_task(
    name=SEND_TASK,
    bind=True,
    on_failure=_record_send_failure,
    typing=False,  # Otherwise beat would refuse wrong arguments, and only its own log would show that.
    autoretry_for=(Error,),
    default_retry_delay=SEND_RETRY_DELAY_SECONDS,
    max_retries=SEND_RETRY_FOR_SECONDS // SEND_RETRY_DELAY_SECONDS,
)
def send(task: Task, message_type: str, payload: Any, stream: str | None = None) -> None:
    """Send a message to the inbox, for an entry of Celery beat's schedule. The arguments are those of `queues.send`.

    Unlike the wake-ups, this is an ordinary task: it has the project's routing and limits, and its failures are
    captured. The task's ID gives the message's ID, so a redelivery or a retry of the task sends only one message.

    Raises:
        InvalidMessage: An argument is invalid. The task is not retried.
        django.db.Error: The database has been unavailable, or has lacked the tables, for SEND_RETRY_FOR_SECONDS.
    """
    task_id = task.request.id
    message_id = None
    if task_id:  # A task's ID can be any text.
        message_id = as_uuid(str(task_id)) or uuid5(NAMESPACE_URL, f"queues.send/{task_id}")
    message = NewMessage(type=message_type, payload=payload, stream=stream, id=message_id)
    runs = [run._replace(message_type=clean_name(message_type)) for run in _find_runs(task)]
    inbox.send_rows([inbox.build_row(message, is_periodic=True, runs=runs)])
    scheduled_runs.add(runs, Step.QUEUED)
    scheduled_runs.save()


@celeryd_after_setup.connect
def check_database(**_: Any) -> None:
    """Check the database before the worker receives its first task."""
    shared_state.current.is_waiting.value = not readiness.is_ready()


@celeryd_after_setup.connect
def load_before_fork(**_: Any) -> None:
    """Load the code that the main process's threads need, before the pool forks and those threads start.

    A process that is forked during another thread's import inherits that module's lock, and hangs on the same import.
    """
    log.debug("periodic_jobs_loaded", count=len(periodic.get_periodic_jobs()))  # Also imports the logging library.
    get_rules_version()
    dead_letter_store()
    classifiers()


@worker_ready.connect
def start_main_process_threads(**_: Any) -> None:
    """Start the heartbeat and monitoring threads of the worker's main process, once the database is ready."""
    worker = heartbeat.CeleryWorker.current
    if worker is None:
        return
    worker.share_queues()  # A receiver of `celeryd_after_setup` may have changed them.
    is_waiting = shared_state.current.is_waiting
    report_outdated = partial(worker.beat, is_outdated=True)

    def start() -> None:
        if is_waiting.value and not readiness.wait_until_ready(worker.stopping, report_outdated=report_outdated):
            return
        is_waiting.value = False
        worker.start()
        job_runner.start_thread(stand_down_during_upgrades)
        main_process.start_watching(worker.get_queues())
        create_partitions()

    def stand_down_during_upgrades() -> None:
        while not worker.stopping.wait(STAND_DOWN_SECONDS):
            if is_waiting.value and readiness.wait_until_ready(worker.stopping, report_outdated=report_outdated):
                is_waiting.value = False

    job_runner.start_thread(start)


def create_partitions() -> None:
    """Create the delivery log's monthly partitions before the worker needs them."""
    with connect_for_short_queries():
        partitions.create_upcoming(conf().delivery_log_months_ahead)


@worker_process_init.connect
def close_connections_if_spawned(**_: Any) -> None:
    """Celery closes a task's connections only in a forked process. In a spawned one, a lost connection would stay."""
    if get_start_method() != "fork":
        task_postrun.connect(_close_old_connections)


def _close_old_connections(sender: Task, **_: Any) -> None:
    if not sender.request.is_eager:
        close_old_connections()


@worker_shutdown.connect
@worker_process_shutdown.connect
def flush_before_exit(**_: Any) -> None:
    """Send any pending wake-ups and counts. A Celery pool process skips `atexit` functions."""
    wakeups.flush()
    flush_counts()


def cleanup() -> None:
    """Do the hourly maintenance of the queues' tables.

    - Delete the queued events of perspectives that have been retired (taken out of use).
    - Create the upcoming partitions of the delivery log, and drop the expired partitions.
    - Delete the rows of stale workers and of unused circuit breakers.
    - Delete the expired message IDs that were kept to detect duplicates.
    """
    subscriptions.delete_retired_events()
    partitions.create_upcoming(conf().delivery_log_months_ahead)
    retention_days = conf().delivery_log_retention_days
    if retention_days is not None:
        partitions.drop_expired(retention_days)
    heartbeat.delete_stale()
    stranded.delete_unused_circuits()
    deduplication.delete_expired()


def list_jobs() -> list[PeriodicJob]:
    """Return the periodic jobs of the queues. Any worker can run them.

    While its `is_needed` condition is true, a job runs at every poll instead of waiting for its interval. With
    `only_if_needed`, the job runs at no other time.
    """
    return [
        # Adds the pending increments (`CounterDelta` rows) to the totals of the message counters.
        PeriodicJob(
            name="roll up counters",
            function=counters.roll_up,
            only_if_needed=True,
            is_needed=lambda: Q(Exists(CounterDelta.objects.all())),
        ),
        PeriodicJob(
            name="clean up queues",
            function=cleanup,
            seconds=3600,
            is_needed=lambda: Q(Exists(subscriptions.get_retired_events())),
        ),
    ]
