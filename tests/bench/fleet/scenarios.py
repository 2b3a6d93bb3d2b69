"""A fleet of workers against `deadletters run`. `tests/bench/README.md` describes the scenarios."""

import math
import random
import shutil
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Collection, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from uuid import uuid4

from deadletters.client.sending.dashboard import HEARTBEAT_SECONDS
from deadletters.standalone.embedded.services import temporary_data_dir
from tests.bench.fleet import ledger, usage
from tests.bench.fleet.deployment import REAL_WORKERS, SILENT_SOURCE, Dashboard, Fleet, wait_for
from tests.bench.fleet.service import QUEUES
from tests.bench.harness import Bench, Sample, timed
from tests.support.launcher import run_broker

LARGE_FLEET, SMALL_FLEET = 1_000, 200
FAILURES_PER_SECOND = 50
STORM_SECONDS = OUTAGE_SECONDS = 120
LONG_TASK_SECONDS = 30
STARTS_PER_SECOND = 20
SEED_LETTERS = 60
"""More than a page, so that the list does the same work before and during a storm."""
CRASH_SECONDS = 190
"""A worker that is not heard counts as dead after up to 100 seconds and four checks, 20 seconds apart."""
MAX_CATCH_UP_SECONDS = 360


def fleet(bench: Bench) -> None:
    """1,000 workers: first idle, and then in a storm of failures."""
    with deploy(bench, LARGE_FLEET) as run:
        run.measure_idle()
        run.measure_storm()


def fleet_outage(bench: Bench) -> None:
    """Stop the whole dashboard in a storm. Exits with status 1 unless the letters and the alerts are right."""
    with deploy(bench, LARGE_FLEET) as run:
        killed = run.interrupt_storm()
        if errors := run.check_after_outage(killed):
            sys.exit("\n".join([*errors, "FAILED"]))
    print("  OK: one letter for each failure, no false crash and no false alert; the real ones were found", flush=True)


@contextmanager
def deploy(bench: Bench, full_size: int) -> Iterator[Run]:
    """Start a dashboard and its fleet. The logs and spools are kept if the block raises."""
    count, directory = max(bench.size(full_size), len(QUEUES)), Path(tempfile.mkdtemp(prefix="deadletters-fleet-"))
    print(f" {count:,} workers, {bench.web_servers} web server(s); logs in {directory}", flush=True)
    with ExitStack() as stack:
        data, broker_data = stack.enter_context(temporary_data_dir()), stack.enter_context(temporary_data_dir())
        broker_url = stack.enter_context(run_broker(broker_data))
        dashboard = stack.enter_context(Dashboard(data, directory, bench.web_servers))
        dashboard.start()
        dashboard.provision()
        token = dashboard.credentials["sources"][ledger.SOURCE]
        workers = Fleet(directory, ports=dashboard.ports, token=token, broker_url=broker_url)
        stack.enter_context(workers).start(count, count / STARTS_PER_SECOND)
        run = Run(bench, dashboard, workers, count)
        if not wait_for(lambda: run.count_live() == count + REAL_WORKERS, 3 * HEARTBEAT_SECONDS):
            bench.check("live workers", run.count_live(), at_least=count + REAL_WORKERS, unit="workers")
        yield run
    shutil.rmtree(directory)


class Meter:
    """Measures CPU time and requests, from its creation until `report`."""

    def __init__(self, run: Run) -> None:
        self.run = run
        self.requests = Counter(run.fleet.call("count_requests"))
        self.time = time.monotonic()
        self.cpu = run.dashboard.measure(usage.read_cpu_seconds)
        self.simulator_cpu = usage.read_cpu_seconds(run.fleet.simulator.pid)

    def report(self) -> float:
        """Print the rates, and return the cores that the dashboard has used."""
        end = Meter(self.run)
        seconds, requests = end.time - self.time, end.requests - self.requests
        cores = {role: (end.cpu[role] - self.cpu[role]) / seconds for role in end.cpu}
        report_parts("CPU", "cores", cores, digits=2)
        print(f"  {'simulator, not included':<34}{(end.simulator_cpu - self.simulator_cpu) / seconds:>10.2f} cores")
        report_parts("requests", "a second", {name: count / seconds for name, count in requests.items()}, digits=1)
        if uploads := sum(count for name, count in requests.items() if name.startswith("records")):
            self.run.bench.report("uploads that got 429", "%", [Sample(100 * requests["records 429"] / uploads)])
        return sum(cores.values())


def report_parts(name: str, unit: str, parts: dict[str, float], *, digits: int) -> None:
    details = ", ".join(f"{part} {value:,.{digits}f}" for part, value in sorted(parts.items()))
    print(f"  {name:<34}{sum(parts.values()):>10,.{digits}f} {unit} ({details})", flush=True)


def get_p95(values: Collection[float]) -> float:
    return sorted(values)[math.ceil(0.95 * len(values)) - 1]


class Run:
    """A dashboard with `count` simulated workers, and the steps of the scenarios."""

    def __init__(self, bench: Bench, dashboard: Dashboard, workers: Fleet, count: int) -> None:
        self.bench, self.dashboard, self.fleet, self.count = bench, dashboard, workers, count
        self.visible_at: dict[str, float] = {}
        self.alerts: set[str] = set()

    def sleep(self, full_seconds: float) -> None:
        time.sleep(full_seconds * self.bench.time_scale)

    def count_live(self) -> int:
        sql = (
            "SELECT count(*) FROM deadletters_source_workers WHERE source = %s AND last_seen_at > now() - %s::interval"
        )
        return self.dashboard.query(sql, ledger.SOURCE, "100 seconds")[0]

    def count_running(self) -> int:
        return self.dashboard.query("SELECT count(*) FROM deadletters_task_deliveries WHERE record IS NOT NULL")[0]

    def observe(self) -> None:
        """Note the new letters and alerts. The row of an alert is deleted after its condition has ended."""
        sql = "SELECT origin ->> 'identity' FROM wh_dead_letters WHERE source_table = %s"
        self.visible_at = dict.fromkeys(self.dashboard.query(sql, ledger.SOURCE), time.monotonic()) | self.visible_at
        keys = self.dashboard.query("SELECT key FROM deadletters_alerts")
        self.alerts.update(key.removeprefix("connector_silent:") for key in keys)

    def observe_until(self, deadline: float) -> None:
        wait_for(self.observe, deadline - time.monotonic(), interval=0.5)

    def wait_until_visible(self, task_ids: Collection[str], seconds: float) -> bool:
        return wait_for(lambda: self.observe() or self.visible_at.keys() >= set(task_ids), seconds, interval=0.5)

    def check_ledger(self, killed: Collection[str] = ()) -> list[str]:
        letters = [ledger.Letter(*row) for row in self.dashboard.database.execute(ledger.LETTERS_SQL)]
        failed = self.fleet.read_failures()
        print(f"  ledger: {len(failed):,} failures, {len(killed)} killed, {len(letters):,} letters", flush=True)
        return list(ledger.check_letters(letters, failed=failed, killed=killed))

    def report_memory(self, name: str) -> float:
        sizes = self.dashboard.measure(usage.read_megabytes)
        report_parts(name, "MB", sizes, digits=0)
        return sum(sizes.values())

    def seed(self) -> None:
        """Store some letters of each queue, and let the pace settle."""
        self.fleet.call("fail_tasks", count=SEED_LETTERS, workers=len(QUEUES))
        self.wait_until_visible(self.fleet.read_failures(), 60)
        self.sleep(10)

    def measure_idle(self) -> None:
        self.seed()
        meter = Meter(self)
        self.sleep(3 * HEARTBEAT_SECONDS)
        self.bench.check("dashboard", meter.report(), at_most=0.8, unit="cores")
        self.bench.guard("idle memory", self.report_memory("memory"), recorded=591, is_cost=True, unit="MB")
        # Each queue is used once, because a worker polls faster after a recovery.
        delays = [self.time_recovery(queue) for queue in QUEUES]
        self.bench.report("from Recover to the broker", "s", list(map(Sample, delays)))
        self.bench.check("slowest recovery", max(delays), at_most=3, unit="s")

    def time_recovery(self, queue: str) -> float:
        """Return the seconds until a simulated worker has published a recovery."""
        (letter_id,) = self.dashboard.query(
            "SELECT dead_letter_id FROM wh_dead_letters WHERE destination = %s LIMIT 1", queue
        )
        version = self.dashboard.call_api(f"letters/{letter_id}/")["version"]
        self.sleep(random.uniform(0, 2))  # Otherwise each recovery would follow a poll.
        before, started = self.fleet.count_messages(queue), time.monotonic()
        self.dashboard.call_api(f"letters/{letter_id}/recover/", {"version": version})
        is_published = wait_for(lambda: self.fleet.count_messages(queue) > before, 30, interval=0.02)
        return time.monotonic() - started if is_published else math.inf

    def sample_list(self, seconds: float, interval: float) -> list[float]:
        times: list[float] = []
        wait_for(lambda: times.append(self.dashboard.time_list()), seconds, interval)
        return times

    def measure_storm(self) -> None:
        bench, earlier = self.bench, self.fleet.read_failures()
        rate, seconds = FAILURES_PER_SECOND * bench.scale, STORM_SECONDS * bench.time_scale
        print(f" {rate:g} failures a second for {seconds:g} s", flush=True)
        self.dashboard.time_list()  # The first request compiles the templates.
        idle = bench.report("list, idle", "ms", list(map(Sample, self.sample_list(5, 0.2))))
        sizes, meter = [self.report_memory("memory before")], Meter(self)
        self.fleet.call("start_storm", failures_per_second=rate)
        with ThreadPoolExecutor(1) as executor:
            times = executor.submit(self.sample_list, seconds, 2)
            for elapsed in (seconds * step / 6 for step in range(1, 7)):
                self.observe_until(meter.time + elapsed)
                sizes.append(self.report_memory(f"memory, {elapsed:.0f} s, {len(self.visible_at):,} letters"))
            self.fleet.call("end_storm")
            meter.report()
            self.observe_until(time.monotonic() + 1)  # A real worker may have a task left.
            self.wait_until_visible(self.fleet.read_failures(), 60)
        failures = self.fleet.read_failures().items() - earlier.items()
        delays = [self.visible_at.get(task_id, math.inf) - failed_at for task_id, failed_at in failures]
        bench.report("failures", "a second", [Sample(len(failures) / seconds)])
        bench.report("until visible", "s", list(map(Sample, delays)))
        bench.check("until visible, p95", get_p95(delays), at_most=10, unit="s")
        busy = bench.report("list, in the storm", "ms", list(map(Sample, times.result())))
        bench.report("list, in the storm, p95", "ms", [Sample(get_p95(times.result()))])
        bench.check("list, storm / idle", busy / idle, at_most=3)
        bench.check("memory, end / after two thirds", sizes[-1] / sizes[-3], at_most=1.05)
        for error in self.check_ledger():
            print(f"  MISSED: {error}", flush=True)

    def interrupt_storm(self) -> str:
        """Stop and restart the dashboard. Meanwhile a source falls silent, and a task is killed. Return its ID."""
        dashboard = self.dashboard
        endless = self.fleet.start_endless_tasks(self.count)
        assert wait_for(lambda: self.count_running() == endless), "Some running tasks were not reported."
        token = dashboard.credentials["sources"][SILENT_SOURCE]
        dashboard.call_api("worker/heartbeats/", {"worker_id": str(uuid4())}, token)
        self.fleet.call("run_tasks", count=self.bench.size(SMALL_FLEET), seconds=LONG_TASK_SECONDS)
        self.fleet.call("start_storm", failures_per_second=FAILURES_PER_SECOND * self.bench.scale)
        self.sleep(10)
        self.bench.report("stopping the dashboard", "s", [Sample(timed(dashboard.close))])
        killed = self.fleet.kill_victim()
        self.sleep(OUTAGE_SECONDS)
        self.bench.report("starting it again", "s", [Sample(timed(dashboard.start))])
        return killed

    def check_after_outage(self, killed: str) -> list[str]:
        """Let the storm go on until the backlog is stored, and wait for the crashes and alerts. Return the errors."""
        backlog, meter = self.fleet.read_failures(), Meter(self)
        deadline = meter.time + MAX_CATCH_UP_SECONDS

        def report_time(name: str, has_happened: bool) -> None:
            self.bench.report(name, "s", [Sample(time.monotonic() - meter.time if has_happened else math.inf)])

        report_time(f"backlog of {len(backlog):,} stored after", self.wait_until_visible(backlog, STORM_SECONDS))
        meter.report()
        self.report_memory("memory")
        self.observe_until(meter.time + STORM_SECONDS / 2 * self.bench.time_scale)
        self.fleet.call("end_storm")
        report_time("real crash found after", self.wait_until_visible([killed], deadline - time.monotonic()))
        self.observe_until(max(meter.time + CRASH_SECONDS * self.bench.time_scale, time.monotonic() + 5))
        self.wait_until_visible(self.fleet.read_failures(), deadline - time.monotonic())
        wait_for(lambda: self.observe() or SILENT_SOURCE in self.alerts, deadline - time.monotonic(), interval=1)

        errors = self.check_ledger([killed])
        # The ledger would also be right if there had been no storm, or no task for a false crash to report.
        if len(backlog) < 0.9 * FAILURES_PER_SECOND * self.bench.scale * OUTAGE_SECONDS * self.bench.time_scale:
            errors.append(f"The simulator made only {len(backlog):,} failures before the restart.")
        sql = "SELECT DISTINCT worker_id FROM deadletters_task_deliveries WHERE record IS NOT NULL"
        if (busy := len(self.dashboard.query(sql))) < self.count + REAL_WORKERS:
            errors.append(f"Only {busy:,} workers still have a running task on the dashboard.")
        print(f"  alerts: {', '.join(sorted(self.alerts))}", flush=True)
        # The same rule announces that the dashboard is behind, which may be true.
        errors += [f"False alert: {key}" for key in self.alerts - {SILENT_SOURCE} if not key.endswith(":behind")]
        if SILENT_SOURCE not in self.alerts:
            errors.append("The source that really fell silent raised no alert.")
        if (live := self.count_live()) != self.count + REAL_WORKERS:
            errors.append(f"{live:,} of {self.count + REAL_WORKERS:,} workers count as live.")
        return errors
