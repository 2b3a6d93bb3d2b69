"""Many workers in one process. Each has the client's own reporter, HTTP connection, spool and deliveries.

Only the tasks are invented. The client is whichever version is first on the path. Each line of the standard input calls
a method of `Simulator`, as `[name, arguments]` in JSON, and is answered with one line.
"""

import gc
import itertools
import json
import logging
import os
import random
import resource
import sched
import select
import sys
import threading
import time
from collections import Counter
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from uuid import uuid4

from celery import states
from kombu import Exchange, Queue

from deadletters.client.sending import api, remote, reporter
from deadletters.client.sending.dashboard import DashboardBusy, DashboardError
from deadletters.client.storage import capture, deliveries, spool
from deadletters.common.failures.failure import attribution
from deadletters.common.failures.reasons import SourceReason
from tests.bench.fleet import ledger
from tests.bench.fleet.service import QUEUES, TASK_NAMES, app, fail, process_order

TICK_SECONDS = 0.02
SUCCESS_SECONDS = 4
"""How often each worker of a busy fleet counts a success. Only the number of task names affects a heartbeat."""
RUNNING_SECONDS = 6
"""A task has been reported as running within this time."""
REAL_SHARE = 50
"""One in so many failures happens in a real worker."""


class CountingAPI(api.API):
    """Counts requests by path and outcome. Like a load balancer, it sends each new connection to the next server."""

    def __init__(self, ports: list[int]) -> None:
        super().__init__(f"http://127.0.0.1:{ports[0]}/", os.environ["DEADLETTERS_TOKEN"], None)
        self.ports = itertools.cycle(random.sample(ports, len(ports)))
        self.counts = Counter[str]()

    def post(self, path: str, *args: Any, **kwargs: Any) -> dict[str, Any]:
        if self.connection.sock is None:
            self.connection.port = next(self.ports)
        try:
            response = super().post(path, *args, **kwargs)
        except DashboardError as error:
            self.counts[f"{path} {'429' if isinstance(error, DashboardBusy) else 'failed'}"] += 1
            raise
        self.counts[f"{path} ok"] += 1
        return response


class UnsharedSpool(spool.Spool):
    """A spool with no other writer, which therefore need not check and scan its empty directory twice a second."""

    def __init__(self, directory: Path, max_bytes: int) -> None:
        super().__init__(directory, max_bytes)
        super().prepare_directory()
        self.spool_id, self.may_have_records = str(uuid4()), False

    def prepare_directory(self) -> None:
        pass

    def read_id(self) -> str:
        return self.spool_id

    def measure(self, *, force: bool = False) -> None:
        if self.may_have_records or self.waiting_count:
            super().measure(force=force)

    def mark_dropped_as_reported(self) -> None:
        pass

    def add(self, *args: Any, **kwargs: Any) -> None:
        super().add(*args, **kwargs)
        self.may_have_records = True

    def has_records(self) -> bool:
        if self.may_have_records:
            self.may_have_records = False  # First, because another thread may add a record during the scan.
            if super().has_records() or self.refused_count:
                self.may_have_records = True
        return self.may_have_records and (not self.refused_count or super().has_records())

    def count_dropped(self) -> int:
        return 0  # The ledger would show a loss.

    def sync(self) -> None:
        """Real workers do not share a disk with PostgreSQL."""


class UnjournalledDeliveries(deliveries.Deliveries):
    """Reports running tasks. The journal makes no requests, and would be scanned every two seconds."""

    def open_journal(self) -> None:
        pass

    def collect(self, spool: spool.Spool) -> None:
        pass


class SleepingReporter(reporter.Reporter):
    """Skips the passes that would find nothing to do. For a thousand threads, they would take much of a core."""

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        self.has_work, self.awake_until = threading.Event(), 0.0

    def wake(self, seconds: float = 0) -> None:
        """Announce a new record, or that one falls due within `seconds`."""
        self.awake_until = max(self.awake_until, time.monotonic() + seconds)
        self.has_work.set()

    def communicate(self, **kwargs: Any) -> bool:
        if not self.has_work.is_set() and self.has_work.wait(self.get_idle_seconds()):
            time.sleep(random.uniform(0, reporter.POLL_SECONDS))  # Until the pass that would have noticed it.
        self.has_work.clear()
        return super().communicate(**kwargs)

    def get_idle_seconds(self) -> float:
        now = time.monotonic()
        if self.dashboard.should_claim or now < self.awake_until:
            return 0
        due = [max(self.next_heartbeat, self.heartbeat_backoff.next_attempt)]
        due += [backoff.next_attempt for backoff in self.backoffs if backoff.is_failing]
        if self.spool.may_have_records and not self.upload_backoff.is_failing:
            due.append(self.dashboard.next_upload)
        return max(min(due) - now, 0)


class Request:
    """A task that has just started, with the message that Celery would have sent."""

    def __init__(self, queue: str, name: str) -> None:
        self.id, self.name, self.time_start = str(uuid4()), name, time.time()
        number = random.randrange(10**7)
        items = [{"sku": f"item-{number + line}", "quantity": line, "price": "19.90"} for line in range(1, 4)]
        self.args = number, {"id": number // 10, "email": f"user{number}@example.com", "items": items}
        sent = app.amqp.as_task_v2(self.id, self.name, self.args)
        self.message = SimpleNamespace(
            body=json.dumps(sent.body).encode(),
            content_type="application/json",
            content_encoding="utf-8",
            headers=sent.headers,
            properties=sent.properties,
            delivery_info={"exchange": "", "routing_key": queue},
            payload=sent.body,
            acknowledged=True,
            errors=[],
        )


class Worker:
    """Implements the reporter's `Worker` protocol."""

    app = app

    def __init__(self, number: int, ports: list[int]) -> None:
        self.hostname, self.queue = f"celery@simulated-{number}", QUEUES[number % len(QUEUES)]
        self.queues = [Queue(self.queue, Exchange(self.queue), self.queue)]
        directory = Path(os.environ["DEADLETTERS_SPOOL_DIR"], str(number))
        options = capture.Options(warn_if_temporary=False)
        self.capture = capture.Capture(directory, os.environ["DEADLETTERS_BUILD"], options)
        self.capture.spool = UnsharedSpool(directory, options.max_spool_bytes)
        self.deliveries = UnjournalledDeliveries(self.capture, app, self.hostname)
        self.api = CountingAPI(ports)
        self.reporter = SleepingReporter(self.capture, remote.RemoteDashboard(self.api, self.capture, app), self)

    def get_queues(self) -> list[Queue]:
        return self.queues

    def is_idle(self) -> bool:
        return not self.deliveries.active

    def has_lost_broker(self) -> bool:
        return False

    def fail_task(self) -> None:
        request = Request(self.queue, random.choice(TASK_NAMES[self.queue]))
        ledger.add_failure(Path(os.environ["FLEET_LEDGER"]), request.id)
        try:
            process_order(*request.args)
        except ConnectionError as error:
            self.capture.add_failure(
                request.message,
                attribution(error),
                is_acknowledged=True,
                reason=SourceReason.TASK_RAISED,
                task_name=request.name,
                task_id=request.id,
                app=app,
                queues=self.queues,
                payload=request.message.payload,
                worker=self.hostname,
                attempts=1,
            )
        self.capture.counter.add(request.name, "failed")
        self.reporter.wake()

    def start_task(self, request: Request) -> deliveries.Delivery:
        fields = ("body", "content_type", "content_encoding", "headers", "properties", "delivery_info")
        values = {
            "task": (request.name, request.id, None),
            "message": tuple(getattr(request.message, field) for field in fields),
            "queues": [self.queue],
            "retries": 0,
            "time_limits": [None, None],
            "warnings": [],
            "needs_receipt": False,
            "follows_delivery": False,
        }
        self.reporter.wake(RUNNING_SECONDS)
        return self.deliveries.add(request, values)


class Simulator:
    """Gives work to the workers. Events have absolute times, so a slow machine does not lower their rate."""

    def __init__(self) -> None:
        self.workers: list[Worker] = []
        self.tick = time.monotonic()
        # The scheduler's clock stands still during a tick, so commands are read even if the events fall behind.
        self.scheduler = sched.scheduler(lambda: self.tick, lambda _seconds: None)
        self.failures_per_second = 0.0

    def start_workers(self, count: int, ports: list[int], seconds: float) -> None:
        self.workers = [Worker(number, ports) for number in range(count)]
        gc.freeze()  # A full collection would pause every worker at once.
        started = time.monotonic()
        for number, worker in enumerate(self.workers):
            time.sleep(max(started + seconds * number / count - time.monotonic(), 0))
            worker.reporter.start()

    def fail_tasks(self, count: int, workers: int) -> None:
        """Fail tasks at once, on the first `workers` workers."""
        for worker in itertools.islice(itertools.cycle(self.workers[:workers]), count):
            worker.fail_task()

    def start_storm(self, failures_per_second: float) -> None:
        """Fail tasks on random workers, while others succeed."""
        self.failures_per_second = failures_per_second
        self._fail_next(time.monotonic(), 0)
        self._count_successes()

    def end_storm(self) -> None:
        self.failures_per_second = 0

    def _fail_next(self, due: float, number: int) -> None:
        if not self.failures_per_second:
            return
        if number % REAL_SHARE:
            random.choice(self.workers).fail_task()
        else:
            fail.delay(number)
        due += 1 / self.failures_per_second
        self.scheduler.enterabs(due, 0, self._fail_next, (due, number + 1))

    def _count_successes(self) -> None:
        if self.failures_per_second:
            for worker in self.workers:
                worker.capture.counter.add(random.choice(TASK_NAMES[worker.queue]), "succeeded")
            self.scheduler.enter(SUCCESS_SECONDS, 0, self._count_successes)

    def run_tasks(self, count: int, seconds: float) -> None:
        """Keep `count` tasks running. The first ones are shorter, so that the tasks end at a steady rate."""
        workers = list(itertools.islice(itertools.cycle(self.workers), count))
        for number, worker in enumerate(random.sample(workers, count), 1):
            self._run_task(worker, time.monotonic() + seconds * number / count, seconds)

    def _run_task(self, worker: Worker, ends_at: float, seconds: float) -> None:
        request = Request(worker.queue, f"shop.{worker.queue}.tasks.export")
        delivery = worker.start_task(request)

        def end() -> None:
            worker.deliveries.end(delivery, states.SUCCESS)
            worker.capture.counter.add(request.name, "succeeded")
            self._run_task(worker, ends_at + seconds, seconds)

        self.scheduler.enterabs(ends_at, 0, end)

    def count_requests(self) -> Counter[str]:
        return sum((Counter(dict(worker.api.counts)) for worker in self.workers), Counter())


def main() -> None:
    _, limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))
    sys.setswitchinterval(0.1)  # Each thread that waits for the interpreter's lock wakes up at this interval.
    logging.basicConfig(format="%(asctime)s %(message)s")
    simulator = Simulator()
    while True:
        simulator.tick = time.monotonic()
        simulator.scheduler.run(blocking=False)
        if select.select([sys.stdin], [], [], TICK_SECONDS)[0]:
            if not (line := sys.stdin.readline()):
                return
            name, arguments = json.loads(line)
            print(json.dumps(getattr(simulator, name)(**arguments)), flush=True)


if __name__ == "__main__":
    main()
