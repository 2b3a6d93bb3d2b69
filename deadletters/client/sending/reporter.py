"""The thread that talks to the dashboard, so that tasks never wait for it."""

import json
import threading
import time
from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Protocol
from uuid import uuid4

from celery import Celery
from kombu.entity import Queue

from deadletters.client import check_task
from deadletters.client.logs import log
from deadletters.client.messaging.brokers import describe_broker, get_broker_addresses
from deadletters.client.messaging.messages import MOVES_CHECK
from deadletters.client.messaging.routes import list_routes
from deadletters.client.sending.recoveries import list_own_destinations
from deadletters.client.sending.silent_loggers import describe_silent_loggers
from deadletters.client.storage.capture import Capture
from deadletters.client.storage.spool import Record, group_records

if TYPE_CHECKING:
    from deadletters.client.storage.deliveries import Deliveries

POLL_SECONDS = 0.5
IDLE_CHECK_SECONDS = 0.05
HEARTBEAT_SECONDS = 20
RETRY_SECONDS = 5
JOURNAL_SECONDS = 2
LOSS_WAIT_SECONDS = 5
MAX_BUSY_SECONDS = 60
"""Being asked to slow down is a problem only if it lasts this long."""

Status = dict[str, Any]
"""The content of a heartbeat, as `docs/reference/protocol.md` describes it."""


class DashboardError(Exception):
    """The dashboard cannot be used at the moment. The message says what to check.

    Attributes:
        retry_seconds: How long to wait before the next attempt.
        is_permanent: Waiting is unlikely to help, so a worker that is shutting down does not wait.
    """

    def __init__(self, message: str, *, retry_seconds: float = RETRY_SECONDS, is_permanent: bool = False) -> None:
        super().__init__(message)
        self.retry_seconds, self.is_permanent = retry_seconds, is_permanent


class DashboardBusy(DashboardError):
    """The dashboard works, but has asked this source to slow down."""


class Dashboard(Protocol):
    """Where a worker's records go: a database, or an HTTP API. The methods raise `DashboardError`."""

    gather_seconds: float
    """The longest time for which the outcomes of recoveries gather into a batch."""

    def send_heartbeat(self, status: Status) -> None: ...

    def send_records(self, status: Status, seconds: float) -> bool:
        """Send the waiting records, stopping after the batch in which `seconds` pass. Return True if it sent all."""

    def send_running(self, status: Status, records: list[Record]) -> None:
        """Send copies of running tasks. They are not in the spool, and a refused one is dropped."""

    def recover(self, status: Status, queues: Sequence[Queue]) -> float:
        """Publish the recoveries that are waiting for a worker. Return the seconds until there may be more."""

    def get_check(self, task_id: str) -> dict[str, Any]:
        """Return the `source`, its live `workers`, and the `letter_url` of a task that `check` has sent, or None."""


class Worker(Protocol):
    """The Celery worker that is reported on."""

    app: Celery
    hostname: str
    deliveries: "Deliveries"

    def get_queues(self) -> Sequence[Queue]: ...

    def is_idle(self) -> bool: ...

    def has_lost_broker(self) -> bool: ...


class Reporter(threading.Thread):
    """Sends a worker's heartbeats and records, from when the worker is ready until it has shut down."""

    def __init__(self, capture: Capture, dashboard: Dashboard, worker: Worker) -> None:
        super().__init__(name="deadletters-reporter", daemon=True)
        self.capture, self.spool, self.dashboard, self.worker = capture, capture.spool, dashboard, worker
        self.brokers = list(dict.fromkeys([*get_broker_addresses(worker.app), *capture.options.broker_aliases]))
        self.routes = {task: queue for task, queue in list_routes(worker.app).items() if not capture.is_excluded(task)}
        self.worker_id = str(uuid4())
        self.stopping = threading.Event()
        self.problems: dict[str, None] = {}
        """The errors since everything last worked, in order. Each is logged once."""
        self.last_success = time.monotonic()
        self.status: Status = {}
        self.was_broker_lost = False
        self.next_heartbeat = self.next_recovery = self.next_collection = 0.0
        self.are_all_refused_due = True
        """Whether all refused records are due, as they are when the worker starts and when it stops."""

    def stop(self) -> None:
        """Keep trying until the records so far are sent, for at most `shutdown_seconds`."""
        spool, seconds = self.spool, self.capture.options.shutdown_seconds
        self.stopping.set()
        self.capture.wakeup.set()
        self.join(min(2, seconds))
        if self.is_alive() and (spool.has_records() or spool.refused_count):
            # A container's supervisor may not wait for the second message.
            log.warning("The shutdown waits for up to %g seconds to send the spool %s.", seconds, spool.directory)
            self.join(max(seconds - 2, 0))
        spool.sync()
        spool.measure(force=True)
        if count := spool.waiting_count + spool.refused_count:
            message = "Records that were not sent: %d in %s for the next worker, and %d lost with this worker's memory."
            log.error(message, count - spool.count_unwritten(), spool.directory, spool.count_unwritten())

    def wait_until_lost_tasks_are_sent(self) -> None:
        """Wait briefly while newly found lost tasks are sent. In a crash loop, the next task kills this worker too."""
        deadline = self.worker.deliveries.last_loss + LOSS_WAIT_SECONDS
        while time.monotonic() < deadline and not self.problems and self.spool.has_records():
            time.sleep(0.05)

    def run(self) -> None:
        try:
            self.report_until_stopped()
        except BaseException as error:
            log.exception("Reporting has stopped. Failures wait in %s until the worker restarts.", self.spool.directory)
            if not isinstance(error, Exception):  # In a green pool, Celery's signal handlers can raise here.
                raise

    def report_until_stopped(self) -> None:
        for warning in self.capture.find_warnings():  # The Sources page may be unreachable.
            log.warning(warning)
        is_last_pass = False
        while True:
            if self.stopping.is_set() and not is_last_pass:
                is_last_pass = self.are_all_refused_due = True
            try:
                if self.communicate(is_last_pass=is_last_pass):
                    return
            except Exception as error:
                problem = self.handle_error(error)
                if not is_last_pass:
                    self.stopping.wait(problem.retry_seconds)
                elif (self.spool.has_records() or self.spool.refused_count) and not problem.is_permanent:
                    time.sleep(POLL_SECONDS)
                else:
                    return
            else:
                self.handle_success()
                if self.capture.wakeup.wait(min(POLL_SECONDS, max(self.next_recovery - time.monotonic(), 0))):
                    self.gather_outcomes()

    def gather_outcomes(self) -> None:
        """Wait for more outcomes until the worker is idle or a claim is due. A run needs them to send more letters."""
        deadline = min(time.monotonic() + self.dashboard.gather_seconds, self.next_recovery)
        while time.monotonic() < deadline:
            if self.stopping.wait(IDLE_CHECK_SECONDS) or self.worker.is_idle():
                return

    def communicate(self, *, is_last_pass: bool) -> bool:
        """Send whatever is due. Return True once the dashboard knows that the worker has stopped."""
        now, has_outcomes = time.monotonic(), self.capture.wakeup.is_set()
        self.capture.wakeup.clear()
        if self.worker.has_lost_broker() != self.was_broker_lost:
            self.was_broker_lost, self.next_heartbeat = not self.was_broker_lost, 0
        if now >= self.next_collection:
            self.next_collection = now + JOURNAL_SECONDS
            self.worker.deliveries.open_journal()
            self.worker.deliveries.collect(self.spool)
        if now >= self.next_heartbeat or self.problems:
            self.send_heartbeat()
        has_sent_all = self.send_spooled_records(now, has_outcomes=has_outcomes)
        self.send_running()
        if not has_sent_all:  # The acknowledgements of new recoveries would have to wait behind the rest.
            self.capture.wakeup.set()
            return False
        self.spool.offer_refused(everything=self.are_all_refused_due)  # Only now, so that they hold up no others.
        if self.are_all_refused_due:
            self.are_all_refused_due = False
            self.capture.wakeup.set()
            return False
        reported = (self.status["spooled"], self.status["refused"], self.status["dropped"])
        if reported != (0, self.spool.refused_count, self.spool.count_dropped()):  # The Sources page is out of date.
            self.next_heartbeat = min(self.next_heartbeat, now + RETRY_SECONDS)
        if is_last_pass:
            self.send_heartbeat(is_stopped=True)
            while self.capture.counter.waiting:  # The pool has stopped, so each batch leaves fewer.
                self.send_heartbeat(is_stopped=True)
        elif time.monotonic() >= self.next_recovery:
            self.next_recovery = self.dashboard.recover(self.status, self.worker.get_queues()) + time.monotonic()
        return is_last_pass

    def send_spooled_records(self, now: float, *, has_outcomes: bool) -> bool:
        """Send records from the spool. Return True if all have been sent."""
        if not self.spool.has_records():
            return True
        try:
            has_sent_all = self.dashboard.send_records(self.status, HEARTBEAT_SECONDS / 2)
        except DashboardError:
            # Running tasks need no spool, and a busy dashboard takes them. The first error is the one to report.
            with suppress(DashboardError):
                self.send_running(counts_failure=False)
            raise
        if has_sent_all:
            self.next_recovery = min(self.next_recovery, now + (0 if has_outcomes else POLL_SECONDS))
        return has_sent_all

    def send_running(self, *, counts_failure: bool = True) -> None:
        """Send the running tasks that are due, without delaying the next heartbeat for long."""
        deliveries, deadline = self.worker.deliveries, time.monotonic() + HEARTBEAT_SECONDS / 2
        records = (record | {"worker_id": self.worker_id} for record in deliveries.describe_running())
        for batch in group_records((record["record_id"], json.dumps(record).encode()) for record in records):
            try:
                self.dashboard.send_running(self.status, batch)
            except Exception as error:
                if counts_failure and not isinstance(error, DashboardBusy):
                    deliveries.count_report(batch, is_sent=False)
                raise
            deliveries.count_report(batch, is_sent=True)
            if time.monotonic() > deadline:
                break

    def send_heartbeat(self, *, is_stopped: bool = False) -> None:
        self.spool.measure(force=is_stopped)
        errors = [self.spool.write_error, *self.worker.deliveries.list_warnings(), *list(self.problems)[-1:]]
        if self.was_broker_lost:
            errors.append("The worker has lost its connection to the broker, so it can run no tasks.")
        errors.append(describe_silent_loggers(self.worker.app, self.capture))
        is_amqp = describe_broker(self.worker.app).startswith("amqp")
        self.status = {
            "worker_id": self.worker_id,
            "name": self.worker.hostname,
            "build": self.capture.build,
            "destinations": list(list_own_destinations(self.worker.get_queues(), is_amqp=is_amqp)),
            "routes": self.routes,
            "brokers": self.brokers,
            "spool_id": "" if self.spool.count_unwritten() else self.spool.read_id(),  # Memory is not handed on.
            "spooled": self.spool.waiting_count,
            "refused": self.spool.refused_count,
            "dropped": self.spool.count_dropped(),
            "warnings": [*self.capture.find_warnings(), *filter(None, errors)],
            "is_stopped": is_stopped,
            "checks": ["signature", MOVES_CHECK, check_task.NAME],
            "fail_on_logged_error": list(self.capture.options.fail_on_logged_error),
            "fail_on_logged_exception": self.capture.options.fail_on_logged_exception,
            "ignore_logged_errors": list(self.capture.options.ignore_logged_errors),
        }
        self.dashboard.send_heartbeat(self.status | self.capture.counter.get_batch())
        self.capture.counter.confirm_batch()
        self.spool.mark_dropped_as_reported()
        uncertain_spools = self.capture.uncertain_spools
        if not is_stopped:
            self.worker.deliveries.deaths.prune()
            self.worker.deliveries.collect_others()
            self.capture.adopt_records()  # Only now, because a worker with a wrong URL or token must take nothing.
        have_warnings_changed = self.capture.uncertain_spools != uncertain_spools
        self.next_heartbeat = time.monotonic() + (0 if have_warnings_changed else HEARTBEAT_SECONDS)

    def handle_error(self, error: Exception) -> DashboardError:
        """Log an error unless it has been logged before, and prepare the records for a wait."""
        problem = error if isinstance(error, DashboardError) else DashboardError(f"Reporting has failed: {error!r}")
        if not isinstance(problem, DashboardBusy) or time.monotonic() > self.last_success + MAX_BUSY_SECONDS:
            if str(problem) not in self.problems:
                summary = problem if problem is error else "Reporting has failed."  # The dashboard can mask the rest.
                log.error("%s Failures wait in %s.", summary, self.spool.directory, exc_info=problem is not error)
            self.problems.pop(str(problem), None)  # The heartbeat reports the last one.
            self.problems = dict.fromkeys([*self.problems, str(problem)][-10:])
        with suppress(OSError):
            self.spool.sync()
        return problem

    def handle_success(self) -> None:
        self.last_success = time.monotonic()
        if self.problems:
            log.warning("Reporting to the dashboard works again.")
            self.problems, self.next_heartbeat = {}, 0
