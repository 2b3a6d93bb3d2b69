"""The background thread that talks to the dashboard, so that tasks never wait for the network.

The worker writes records, such as failures, to its spool. `Reporter` sends them, sends heartbeats with the worker's
status, and claims recoveries for the worker to publish. It reaches the dashboard through the `Dashboard` interface.

Writing the outcome of a recovered task sets the event `capture.wakeup`, which ends the reporter's sleep. Ordinary
failures are not awaited, so `spool.has_awaited("failure")` means that the failure of a recovered task is still unsent.

A shutdown has two stages. First, `worker.deliveries.is_stopping` becomes true, and the worker waits for its tasks to
finish. Then the worker calls `Reporter.stop()`, which sets `stopping`. The reporter now sends the remaining records and
a last heartbeat.
"""

import math
import random
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Protocol
from uuid import uuid4

from celery import Celery
from kombu.entity import Queue

from deadletters.client import check_task
from deadletters.client.logs import log, reset_repeats
from deadletters.client.messaging.brokers import describe_broker, get_broker_addresses, get_visibility_timeout
from deadletters.client.messaging.messages import MOVES_CHECK
from deadletters.client.messaging.routes import build_route_table
from deadletters.client.sending.backoff import Backoff
from deadletters.client.sending.dashboard import (
    MAX_HEARTBEAT_SECONDS,
    Dashboard,
    DashboardBusy,
    DashboardError,
    DashboardMigrating,
    Status,
)
from deadletters.client.sending.parking import Parking
from deadletters.client.sending.queue_probe import QueueProbe
from deadletters.client.sending.recoveries import list_own_destinations
from deadletters.client.sending.silent_loggers import describe_silent_loggers
from deadletters.client.sending.unsent import UnsentLog
from deadletters.client.storage.capture import Capture
from deadletters.client.storage.spool import URGENT_KINDS
from deadletters.common.heartbeats import MEASURES_QUEUES

if TYPE_CHECKING:
    from deadletters.client.storage.deliveries import Deliveries

POLL_SECONDS = 0.5
"""How long the reporter sleeps between two passes of its loop when it has nothing to do."""
IDLE_CHECK_SECONDS = 0.05
RETRY_SECONDS = 5
"""A short wait. It caps the back-off of claims and urgent records, and the delay of a heartbeat that has news."""
JOURNAL_SECONDS = 2
"""The interval at which the reporter looks for the journals of crashed workers."""
LOSS_WAIT_SECONDS = 5
"""How long after finding a lost task the worker may delay new tasks, so that the lost task is reported first."""
SEND_SECONDS = 10
"""How long one pass may spend on a backlog of records before other requests have their turn."""
MAX_HEARTBEAT_RETRY_AFTER = 30
"""The longest `Retry-After` that a heartbeat obeys. After a longer wait, the worker would not count as live."""
MAX_BUSY_SECONDS = 60
"""`DashboardBusy` is logged as a problem only after reporting has not worked for this long."""
MAX_CLAIM_PAUSE_SECONDS = 60
"""How long claims may pause while the failure of a recovered task is waiting to be sent.

The pause is limited because the failure's record may be impossible to send.
"""
STALLED_SECONDS = 2
"""A stopping worker logs its unsent failures once reporting has not worked for this long."""
OUTAGE_SECONDS = 4
"""Failures are parked in the broker once the dashboard has stored nothing for this long, even without an error."""
PARK_SECONDS = 4
"""The interval at which failures are parked. The queue's limit counts messages, so each should carry many failures."""
MAX_PROBLEMS = 10
"""How many different errors are remembered, so that they are not logged again."""


class Worker(Protocol):
    """The parts of a Celery worker that `Reporter` uses. `hooks.worker.CapturingConsumer` implements this."""

    app: Celery
    hostname: str
    deliveries: Deliveries
    """Tracks the tasks in the pool, and finds lost tasks. Its `last_loss` is the monotonic time of the latest find."""

    def get_queues(self) -> Sequence[Queue]: ...

    def is_idle(self) -> bool: ...

    def has_lost_broker(self) -> bool: ...


class Reporter(threading.Thread):
    """The thread that sends a worker's heartbeats and records, from the worker's start until it has shut down.

    The thread calls `communicate()` in a loop. Each call, or *pass*, has four steps: it sends a heartbeat, the urgent
    records and the other records, and then claims recoveries. Each step runs only when it is due, and has its own
    back-off after an error.
    """

    def __init__(self, capture: Capture, dashboard: Dashboard, worker: Worker) -> None:
        super().__init__(name="deadletters-reporter", daemon=True)
        self.capture = capture
        self.spool = capture.spool
        self.dashboard = dashboard
        self.worker = worker
        self.parking = Parking(capture, dashboard, worker.app)
        self.probe = QueueProbe(worker.app)

        # The content of heartbeats.
        self.brokers = list(dict.fromkeys([*get_broker_addresses(worker.app), *capture.options.broker_aliases]))
        self.routes = build_route_table(worker.app, capture.is_excluded)
        self.worker_id = str(uuid4())
        self.was_broker_lost = False
        self.status: Status = {}

        # When each step is due. Times are monotonic.
        self.next_heartbeat = 0.0
        self.next_recovery = 0.0  # The next claim.
        self.next_collection = 0.0  # The next search for lost tasks.
        self.heartbeat_phase = random.uniform(0, MAX_HEARTBEAT_SECONDS)  # noqa: S311
        """A random offset in seconds, which spreads out the heartbeats of workers that start or reconnect together."""
        self.has_sent_heartbeat = False
        """Records wait for the first heartbeat, whose response gives the clock offset for their timestamps."""
        self.has_backlog = False
        """The last pass ran out of time while it was sending records."""
        self.are_all_refused_due = True
        """Whether to resend every record that the dashboard has refused. That happens at the start and at shutdown."""

        # Failed requests.
        self.problems: dict[str, None] = {}
        """The error messages of the current outage, as an ordered set. Each is logged once."""
        self.last_success = time.monotonic()
        self.heartbeat_backoff = Backoff(max_retry_after=MAX_HEARTBEAT_RETRY_AFTER)
        self.urgent_backoff = Backoff(max_seconds=RETRY_SECONDS)  # An acknowledgement must arrive within its lease.
        self.upload_backoff = Backoff()
        self.claim_backoff = Backoff(max_seconds=RETRY_SECONDS)  # Few workers poll, and recoveries wait for them.
        self.backoffs = (self.heartbeat_backoff, self.urgent_backoff, self.upload_backoff, self.claim_backoff)

        # The shutdown.
        self.stopping = threading.Event()
        self.deadline = math.inf
        self.unsent_log = UnsentLog(self.spool)

    # Called by the worker's other threads.

    def wait_until_lost_tasks_are_sent(self) -> None:
        """If the tasks of a crashed worker have just been found, wait a few seconds for their records to be sent.

        The broker may redeliver such a task, which may then crash this worker too. Without the wait, every worker could
        crash before it has reported the previous crash.
        """
        deadline = self.worker.deliveries.last_loss + LOSS_WAIT_SECONDS
        while time.monotonic() < deadline and not self.problems and self.spool.has_records():
            time.sleep(0.05)

    def watch_shutdown(self) -> None:
        """Log the failures that cannot be sent while a stopping worker is waiting for its tasks to finish.

        A supervisor may kill the worker during that wait, and the log may then be the only trace of these failures.
        This method needs its own thread, because the reporter's thread may be blocked in a request for the whole time.
        """
        while not self.stopping.wait(1):
            is_stalled = time.monotonic() > self.last_success + STALLED_SECONDS
            if self.worker.deliveries.is_stopping and (is_stalled or self.spool.refused_count):
                self.unsent_log.write(only_failures=True)

    def watch_outages(self) -> None:
        """Park the unsent failures in the broker whenever the dashboard is down, until the worker stops.

        This method needs its own thread, because the reporter's thread may be blocked in a request for the whole time.
        """
        removed_count, last_removal = self.spool.removed_count, 0.0
        while self.parking.is_needed and not self.stopping.wait(POLL_SECONDS):
            if self.spool.removed_count != removed_count:  # A long pass through a backlog is not an outage.
                removed_count, last_removal = self.spool.removed_count, time.monotonic()
            last_progress = max(self.last_success, last_removal, self.parking.last_progress)
            if self.problems or time.monotonic() > last_progress + OUTAGE_SECONDS:
                self.parking.park()
                self.stopping.wait(PARK_SECONDS - POLL_SECONDS)

    def stop(self) -> None:
        """Stop the thread, after giving it up to `shutdown_seconds` to send the remaining records.

        Records that stay unsent are named in the log, and parked in the broker if the spool is temporary.
        """
        seconds = self.capture.options.shutdown_seconds
        self.deadline = time.monotonic() + seconds
        self.stopping.set()
        self.capture.wakeup.set()
        if not self.is_failing():  # The records will probably be sent in a moment, and then need not be logged.
            self.join(min(1, seconds))
        self.unsent_log.write()  # Log them now, because a container's supervisor may kill the worker at any moment.
        if self.has_unsent_records():
            self.parking.park(is_last_call=True)
        # Wait a little longer before announcing a long wait.
        self.join(min(2, self.deadline - time.monotonic()))
        if self.is_alive() and self.has_unsent_records():
            log.warning("The shutdown waits for up to %g seconds to send the spool %s.", seconds, self.spool.directory)
            self.join(self.deadline - time.monotonic())
        self.unsent_log.write()
        self.spool.sync()
        self.log_unsent_count()

    def log_unsent_count(self) -> None:
        spool = self.spool
        spool.measure(force=True)
        if count := spool.waiting_count + spool.refused_count:
            message = "Records that were not sent: %d in %s for the next worker, and %d lost with this worker's memory."
            log.error(message, count - spool.count_unwritten(), spool.directory, spool.count_unwritten())
        elif self.unsent_log.count:
            log.warning("All records have now been sent.")

    # The thread's loop.

    def run(self) -> None:
        try:
            warnings = [*self.capture.find_warnings(), describe_silent_loggers(self.worker.app, self.capture)]
            warnings += self.parking.list_warnings()
            # Log the warnings, because the heartbeats that also carry them may never reach the dashboard.
            for warning in filter(None, warnings):
                log.warning(warning)
            self.report_until_stopped()
        except BaseException as error:
            log.exception("Reporting has stopped. Failures wait in %s until the worker restarts.", self.spool.directory)
            # In the gevent and eventlet pools, Celery's signal handlers can raise an exception in this thread.
            if not isinstance(error, Exception):
                raise

    def report_until_stopped(self) -> None:
        is_last_pass = False
        while True:
            if self.stopping.is_set() and not is_last_pass:
                is_last_pass = True
                self.are_all_refused_due = True
            if self.run_pass(is_last_pass=is_last_pass):
                return
            if self.is_failing() and time.monotonic() > self.deadline:
                return

    def run_pass(self, *, is_last_pass: bool) -> bool:
        """Make the requests that are due, and then wait until the next pass is due.

        Return True, without waiting, if the thread must end. `is_last_pass` means that the worker is stopping. Despite
        its name, it can be true for several passes.
        """
        try:
            if is_last_pass or self.worker.deliveries.is_stopping:
                for backoff in self.backoffs:
                    backoff.begin_shutdown()
            is_finished = self.communicate(is_last_pass=is_last_pass)
        except Exception as error:
            problem = self.handle_error(error)
            if is_last_pass and self.give_up_if_futile(problem):
                return True
            time.sleep(IDLE_CHECK_SECONDS if isinstance(error, DashboardError) else POLL_SECONDS)
            return False
        if not is_finished:
            self.handle_success()
            self.wait_for_work()
        return is_finished

    def give_up_if_futile(self, problem: DashboardError) -> bool:
        """Return True if a stopping worker would gain nothing from another attempt.

        During an upgrade, the worker first reports that it has stopped, and leaves its records to its replacement.
        """
        if isinstance(problem, DashboardMigrating):
            self.parking.park(is_last_call=True)  # First, so that the failed tasks can stop counting as running.
            with suppress(DashboardError):
                self.send_heartbeat(is_stopped=True)
            return True
        # A dashboard that is merely busy will accept the last heartbeat later.
        is_worth_waiting = isinstance(problem, DashboardBusy) or self.has_unsent_records()
        return problem.is_permanent or not is_worth_waiting

    def wait_for_work(self) -> None:
        """Sleep until a recovered task has an outcome or a claim is due, but for at most `POLL_SECONDS`."""
        seconds = POLL_SECONDS
        if not self.stopping.is_set() and self.can_claim():
            seconds_until_claim = max(self.next_recovery - time.monotonic(), 0)
            seconds = min(seconds, seconds_until_claim)
        if self.capture.wakeup.wait(seconds):
            self.gather_outcomes()

    def gather_outcomes(self) -> None:
        """Wait briefly for more recovered tasks to end, so that one request can report all their outcomes.

        The wait ends early if the worker is idle or a claim is due. Waiting longer would slow down a recovery run,
        because the dashboard sends the run's next letters only after it has these outcomes.
        """
        deadline = min(time.monotonic() + self.dashboard.gather_seconds, self.next_recovery)
        while time.monotonic() < deadline:
            if self.stopping.wait(IDLE_CHECK_SECONDS) or self.worker.is_idle():
                return

    def communicate(self, *, is_last_pass: bool) -> bool:
        """Make the requests that are due. Return True once the dashboard knows that the worker has stopped.

        An error propagates and ends the pass. Later passes skip that kind of request until its back-off has ended.
        """
        now = time.monotonic()
        has_outcomes = self.capture.wakeup.is_set()
        self.capture.wakeup.clear()
        self.check_broker()
        self.collect_lost_tasks_if_due(now)
        self.send_heartbeat_if_due(now)
        if not self.has_sent_heartbeat:
            self.spool.sync()  # The records have to wait, so flush them to the disk.
            return False

        has_sent_all = self.send_records(now, has_outcomes=has_outcomes, is_last_pass=is_last_pass)
        if has_sent_all:
            # Nothing else is waiting, so the refused records can be offered again without delaying other records.
            self.spool.offer_refused(everything=self.are_all_refused_due)
            if self.are_all_refused_due:
                self.are_all_refused_due = False
                self.capture.wakeup.set()  # The next pass sends them.
                return False
            if is_last_pass:
                return self.send_last_heartbeats()
            self.take_back_parked_records()
            if self.have_counts_changed():  # Send a heartbeat soon, to update the dashboard's Sources page.
                self.next_heartbeat = min(self.next_heartbeat, now + RETRY_SECONDS)

        if not is_last_pass:
            self.claim_if_due()
        return False

    def check_broker(self) -> None:
        """Make a heartbeat due if the worker has lost or regained its broker."""
        if self.worker.has_lost_broker() != self.was_broker_lost:
            self.was_broker_lost = not self.was_broker_lost
            self.next_heartbeat = 0

    def collect_lost_tasks_if_due(self, now: float) -> None:
        """Turn crashed workers' journals into failure records, and recreate this worker's journal if it is gone."""
        if now >= self.next_collection:
            self.next_collection = now + JOURNAL_SECONDS
            self.worker.deliveries.open_journal()
            self.worker.deliveries.collect(self.spool)

    # Heartbeats.

    def send_heartbeat_if_due(self, now: float) -> None:
        is_due = now >= self.next_heartbeat or self.probe.get_samples()
        if is_due and not self.heartbeat_backoff.seconds_left:
            with self.attempt(self.heartbeat_backoff):
                self.send_heartbeat()
            self.has_sent_heartbeat = True

    def send_last_heartbeats(self) -> bool:
        """Tell the dashboard that the worker has stopped, and send the remaining task counts.

        Return False, without sending anything, if the heartbeat's back-off has not ended yet.
        """
        if self.heartbeat_backoff.seconds_left:
            return False
        with self.attempt(self.heartbeat_backoff):
            self.send_heartbeat(is_stopped=True)
            # Each heartbeat carries one batch of task counts. The loop ends, because the stopped pool adds no counts.
            while self.capture.counter.waiting:
                self.send_heartbeat(is_stopped=True)
        return True

    def send_heartbeat(self, *, is_stopped: bool = False) -> None:
        """Send a heartbeat, and schedule the next.

        The heartbeat carries the status, a batch of task counts, and the samples of a probe that has ended. A worker
        that is still running then deletes old crash counts. It also takes over the lost tasks and records that this
        service has left in other spools.
        """
        self.spool.measure(force=is_stopped)
        self.status = self.build_status(is_stopped=is_stopped)
        heartbeat = self.status | self.capture.counter.get_batch()
        if samples := self.probe.get_samples():
            heartbeat["queue_lengths"] = samples
        requested_queues = self.dashboard.send_heartbeat(heartbeat)
        if samples or requested_queues:  # Any other heartbeat leaves a running probe alone.
            self.probe.start(requested_queues)
        self.capture.counter.confirm_batch()
        self.spool.mark_dropped_as_reported()

        # Heartbeats warn about `uncertain_spools`, whose records may belong to another service. If `adopt_records`
        # changes that list, send a heartbeat again at once.
        uncertain_spools = self.capture.uncertain_spools
        if not is_stopped:
            self.worker.deliveries.crashes.prune()
            self.worker.deliveries.collect_others()
            # Do this only after a successful heartbeat: a worker with a wrong URL or token must take no records.
            self.capture.adopt_records()
            self.parking.note_heartbeat()
        have_warnings_changed = self.capture.uncertain_spools != uncertain_spools

        now = time.monotonic()
        if have_warnings_changed:
            self.next_heartbeat = now
        else:
            # Schedule the heartbeat at the next multiple of the interval, shifted by this worker's random offset.
            interval = self.dashboard.heartbeat_seconds
            elapsed = (now - self.heartbeat_phase) % interval
            self.next_heartbeat = now + (interval - elapsed)

    def build_status(self, *, is_stopped: bool) -> Status:
        last_problems = list(self.problems)[-1:]
        errors = [self.spool.write_error, *self.worker.deliveries.list_warnings(), *last_problems]
        errors += self.parking.list_warnings()
        if self.was_broker_lost:
            errors.append("The worker has lost its connection to the broker, so it can run no tasks.")
        errors.append(describe_silent_loggers(self.worker.app, self.capture))
        is_amqp = describe_broker(self.worker.app).startswith("amqp")
        return {
            "worker_id": self.worker_id,
            "name": self.worker.hostname,
            "build": self.capture.build,
            "destinations": list(list_own_destinations(self.worker.get_queues(), is_amqp=is_amqp)),
            "routes": self.routes,
            "brokers": self.brokers,
            "visibility_timeout": get_visibility_timeout(self.worker.app),
            # A spool ID promises that a later worker could send the records. Omit it while some are only in memory.
            "spool_id": "" if self.spool.count_unwritten() else self.spool.read_id(),
            "spooled": self.spool.waiting_count,
            "refused": self.spool.refused_count,
            "dropped": self.spool.count_dropped(),
            "warnings": [*self.capture.find_warnings(), *filter(None, errors)],
            "is_stopped": is_stopped,
            "has_broker": not self.was_broker_lost,
            # What this worker supports: it checks a recovery's arguments against the task's signature, moves them only
            # if an operator agrees, has the test task of the `check` command, and measures queues.
            "checks": ["signature", MOVES_CHECK, check_task.NAME, MEASURES_QUEUES],
            "logged_errors": dict(self.capture.options.logged_errors),
        }

    def have_counts_changed(self) -> bool:
        """Return True if the numbers of refused and dropped records differ from those in the last heartbeat.

        The number of waiting records is left to the next heartbeat, because it keeps changing in an incident.
        """
        reported = (self.status["refused"], self.status["dropped"])
        current = (self.spool.refused_count, self.spool.count_dropped())
        return reported != current

    # Records.

    def send_records(self, now: float, *, has_outcomes: bool, is_last_pass: bool) -> bool:
        """Send the records that are due, starting with the urgent ones. Return True if no record is left waiting."""
        removed_count = self.spool.removed_count
        self.has_backlog = False
        has_sent_urgent = self.send_urgent_records()
        has_sent_others = self.send_other_records(now, is_last_pass=is_last_pass)
        has_sent_all = has_sent_urgent and has_sent_others
        if self.has_backlog:
            self.capture.wakeup.set()  # Continue in the next pass, without the usual sleep.
        elif not has_sent_all:
            self.spool.sync()  # The remaining records have to wait, so flush them to the disk.
        # The dashboard has just stored some records, which may let a recovery run send more letters. So claim soon, and
        # at once if a recovered task has ended.
        if self.spool.removed_count > removed_count:
            delay = 0 if has_outcomes else POLL_SECONDS
            self.next_recovery = min(self.next_recovery, now + delay)
        return has_sent_all

    def send_urgent_records(self) -> bool:
        """Send the urgent records, and return True if none is left. During a back-off, nothing is sent."""
        if self.urgent_backoff.seconds_left:
            return not self.spool.has_awaited(*URGENT_KINDS)
        with self.attempt(self.urgent_backoff):
            if not self.dashboard.send_urgent(self.status, self.worker.deliveries, SEND_SECONDS):
                self.has_backlog = True
                return False
        return True

    def send_other_records(self, now: float, *, is_last_pass: bool) -> bool:
        """Send the records that are not urgent, if their upload is due. Return True if none is left."""
        deliveries = self.worker.deliveries
        may_be_in_crash_loop = now < deliveries.last_loss + LOSS_WAIT_SECONDS  # Lost tasks have just been found.
        may_end_soon = is_last_pass or deliveries.is_stopping or may_be_in_crash_loop
        # Records normally gather until `next_upload`. Two kinds cannot wait: the failure of a recovered task, and a
        # "success", which reports that a redelivered task has succeeded and may close its letter.
        is_due = now >= self.dashboard.next_upload or may_end_soon or self.spool.has_awaited("failure", "success")
        if not is_due or self.upload_backoff.seconds_left:
            return not self.spool.has_records()
        with self.attempt(self.upload_backoff):
            if self.spool.has_records() and not self.dashboard.send_records(self.status, SEND_SECONDS):
                self.has_backlog = True
                return False
        return True

    def take_back_parked_records(self) -> None:
        """Send the failures that any worker of the source has parked in the broker, if that is due."""
        if self.was_broker_lost or self.heartbeat_backoff.is_failing or self.worker.deliveries.is_stopping:
            return
        if not self.parking.take_back(SEND_SECONDS):
            self.capture.wakeup.set()  # Continue in the next pass, without the usual sleep.

    def has_unsent_records(self) -> bool:
        return self.spool.has_records() or self.spool.refused_count > 0

    # Recoveries.

    def claim_if_due(self) -> None:
        if time.monotonic() >= self.next_recovery and self.can_claim():
            with self.attempt(self.claim_backoff):
                seconds = self.dashboard.recover(self.status, self.worker.get_queues())
                self.next_recovery = time.monotonic() + seconds

    def can_claim(self) -> bool:
        """Return True if the worker may claim more recoveries now.

        Claims pause while earlier results cannot be reported, for two reasons. The acknowledgement of a new claim might
        not arrive before the claim's lease expires. And if a recovered task has failed, the dashboard must learn that
        first, so that it can stop a recovery run that is failing.
        """
        if not self.has_sent_heartbeat or self.claim_backoff.seconds_left:
            return False
        # Acknowledgements are urgent records, so do not claim while a long `Retry-After` holds those back.
        if self.urgent_backoff.seconds_left > RETRY_SECONDS:
            return False
        are_records_delayed = self.urgent_backoff.is_failing or self.upload_backoff.is_failing or self.has_backlog
        if not are_records_delayed:
            return True
        # Records are delayed. Claim only if no result of an earlier claim is among them.
        has_failed_recovery = self.spool.has_awaited("failure", max_age=MAX_CLAIM_PAUSE_SECONDS)
        return not (has_failed_recovery or self.spool.has_awaited("acknowledgement"))

    # Errors and back-offs.

    @contextmanager
    def attempt(self, backoff: Backoff) -> Iterator[None]:
        """Wrap a request: extend `backoff` if the block raises an exception, and reset it if the block succeeds."""
        removed_count = self.spool.removed_count
        try:
            yield
        except Exception as error:
            if self.spool.removed_count > removed_count:  # An earlier request of the block has worked.
                backoff.reset()
            backoff.add_failure(error.retry_after if isinstance(error, DashboardError) else 0)
            raise
        backoff.reset()

    def is_failing(self) -> bool:
        return any(backoff.is_failing for backoff in self.backoffs)

    def handle_error(self, error: Exception) -> DashboardError:
        """Log an error if it is new, and return it as a `DashboardError`.

        Also force the spool to the disk, because its records will now have to wait there.
        """
        problem = error if isinstance(error, DashboardError) else DashboardError(f"Reporting has failed: {error!r}")
        is_tolerated = isinstance(problem, DashboardBusy) and time.monotonic() <= self.last_success + MAX_BUSY_SECONDS
        if not is_tolerated:
            self.add_problem(problem, is_unexpected=problem is not error)
        with suppress(OSError):
            self.spool.sync()
        return problem

    def add_problem(self, problem: DashboardError, *, is_unexpected: bool) -> None:
        """Log a problem if it is new, and move it to the end of `problems`, whose last entry the heartbeats report."""
        message = str(problem)
        if message not in self.problems and not isinstance(problem, DashboardMigrating):
            # Keep an unexpected error's text out of the message. It may quote a task's arguments, which only the
            # dashboard can mask.
            summary = "Reporting has failed." if is_unexpected else problem
            log.error("%s Failures wait in %s.", summary, self.spool.directory, exc_info=is_unexpected)
        self.problems.pop(message, None)
        self.problems = dict.fromkeys([*self.problems, message][-MAX_PROBLEMS:])

    def handle_success(self) -> None:
        """After a pass without errors, log that the outage has ended, and forget its errors.

        Do nothing while any kind of request is still backing off after an error.
        """
        if self.is_failing():  # The pass succeeded only because it skipped the request that fails.
            return
        self.last_success = time.monotonic()
        if not self.problems:
            return
        reset_repeats()  # Keep the log's filter for repeated messages from hiding the lines about an outage.
        log.warning("Reporting to the dashboard works again.")
        # If the last heartbeat has reported one of the problems, send another soon to clear it from the Sources page.
        if self.problems.keys() & self.status.get("warnings", []):
            self.next_heartbeat = min(self.next_heartbeat, time.monotonic() + RETRY_SECONDS)
        self.problems = {}
