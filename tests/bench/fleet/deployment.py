"""The processes of a run: a dashboard and a fleet."""

import json
import os
import signal
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any
from urllib.request import Request, urlopen

import psycopg
from celery import Celery
from kombu import Connection

from deadletters.standalone.embedded import urls
from deadletters.standalone.embedded.processes import signal_on_parent_exit
from tests.bench.fleet import ledger, usage
from tests.bench.workers import ROOT
from tests.support.launcher import get_free_port, is_healthy

SILENT_SOURCE = "silent"
REAL_WORKERS = 2
TIMEOUT_SECONDS = 300
FOREVER_SECONDS = 10**8


def build_environment() -> dict[str, str]:
    """Return the variables of a process that imports this checkout, and has the default settings."""
    settings = ("DEADLETTERS_", "CELERY_", "DATABASE_", "DJANGO_")
    kept = "DEADLETTERS_THIRD_PARTY_SERVERS"
    environment = {name: value for name, value in os.environ.items() if name == kept or not name.startswith(settings)}
    return environment | {"PYTHONPATH": str(ROOT)}


def wait_for(condition: Callable[[], object], seconds: float = TIMEOUT_SECONDS, interval: float = 0.25) -> bool:
    """Poll a condition, and return whether it became true in time."""
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(interval)
    return True


@contextmanager
def run_process(
    command: list[str], log: Path, environment: dict[str, str], stop: signal.Signals, **pipes: int
) -> Iterator[subprocess.Popen[str]]:
    """Run a command in a new process group, and end that with `stop`. Print its log if the block raises."""
    with (
        log.open("a") as file,
        subprocess.Popen(
            command,
            cwd=log.parent,
            env=environment,
            text=True,
            start_new_session=True,
            preexec_fn=signal_on_parent_exit(stop),
            **{"stdout": file, "stderr": file, **pipes},
        ) as process,
    ):
        try:
            yield process
        except Exception:
            print(f"{log.name}:\n{log.read_text()[-2_000:]}", file=sys.stderr)
            raise
        finally:
            if stop != signal.SIGKILL:
                process.send_signal(stop)
                with suppress(subprocess.TimeoutExpired):
                    process.wait(TIMEOUT_SECONDS)
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)


class Dashboard(ExitStack):
    """`deadletters run` on the first port, and `deadletters web` on the others. It can start again after `close`."""

    def __init__(self, data: Path, logs: Path, web_servers: int) -> None:
        super().__init__()
        self.data, self.logs = data, logs
        self.ports = [get_free_port() for _ in range(web_servers)]
        self.url = f"http://127.0.0.1:{self.ports[0]}/"
        self.environment = build_environment() | {
            "DEADLETTERS_DATA_DIR": str(data),
            "DEADLETTERS_DEMO": "off",
            "DEADLETTERS_BASE_URL": self.url,
            "DEADLETTERS_ALERT_CHANNELS": "bench=json://127.0.0.1:9/",  # Alerts are read from the database.
        }

    def start(self) -> None:
        self.processes = [self._serve("run", self.ports[0], {})]
        services = {
            "DATABASE_URL": urls.database_url(self.data),
            "CELERY_BROKER_URL": urls.broker_url(self.data),
            "DEADLETTERS_SECRET_KEY": urls.secret_key(self.data),
        }
        self.database = self.enter_context(psycopg.connect(services["DATABASE_URL"], autocommit=True))
        self.processes += [self._serve("web", port, services) for port in self.ports[1:]]

    def _serve(self, command: str, port: int, variables: dict[str, str]) -> subprocess.Popen[str]:
        environment = self.environment | variables | {"DEADLETTERS_PORT": str(port)}
        log = self.logs / f"{command}.log"
        arguments = [sys.executable, "-m", "deadletters.standalone", command]
        process = self.enter_context(run_process(arguments, log, environment, signal.SIGTERM))
        has_answered = wait_for(lambda: process.poll() is not None or is_healthy(f"http://127.0.0.1:{port}/"))
        assert has_answered, f"`deadletters {command}` does not answer."
        assert process.poll() is None, f"`deadletters {command}` has exited."
        return process

    def provision(self) -> None:
        code = f"from tests.bench.fleet.provision import provision; provision({ledger.SOURCE!r}, {SILENT_SOURCE!r})"
        command = [sys.executable, "-m", "deadletters.standalone", "manage", "shell", "--no-imports", "-c", code]
        output = subprocess.check_output(command, env=self.environment, cwd=self.logs, timeout=TIMEOUT_SECONDS)
        self.credentials = json.loads(output.splitlines()[-1])

    def query(self, sql: str, *params: Any) -> list[Any]:
        """Return the first column."""
        return [value for value, *_ in self.database.execute(sql, params or None)]

    def call_api(self, path: str, data: dict[str, Any] | None = None, token: str = "") -> Any:
        headers = {"Authorization": f"Bearer {token or self.credentials['api']}", "Content-Type": "application/json"}
        body = None if data is None else json.dumps(data).encode()
        with urlopen(Request(f"{self.url}api/v1/{path}", body, headers), timeout=60) as response:
            return json.load(response)

    def time_list(self) -> float:
        """Return the milliseconds that the list of letters takes on a new connection, or infinity if it fails."""
        request, started = (
            Request(f"{self.url}letters/", headers={"Cookie": self.credentials["cookie"]}),
            time.monotonic(),
        )
        with suppress(OSError), urlopen(request, timeout=30) as response:
            assert b"shop." in response.read(), "The list shows no letters."
            return 1000 * (time.monotonic() - started)
        return float("inf")

    def measure(self, read: Callable[[int], float]) -> dict[str, float]:
        """Add up a value by role, for all processes except the benchmark's own database session."""
        totals = defaultdict[str, float](float)
        for process in self.processes:
            for pid, role in usage.list_processes(process.pid):
                if pid != self.database.info.backend_pid:
                    totals[role] += read(pid)
        return totals


class Fleet(ExitStack):
    """The simulator and the real workers, which report to the web servers on `ports`. Each has its own spool."""

    def __init__(self, directory: Path, *, ports: list[int], token: str, broker_url: str) -> None:
        super().__init__()
        self.directory, self.ports, self.ledger = directory, ports, directory / "ledger"
        self.ledger.touch()
        self.broker = self.enter_context(Connection(broker_url))
        self.environment = build_environment() | {
            "CELERY_BROKER_URL": broker_url,
            "DEADLETTERS_BUILD": "1.0",
            "DEADLETTERS_TOKEN": token,
            "FLEET_LEDGER": str(self.ledger),
        }

    def start(self, count: int, seconds: float) -> None:
        """Start the real workers, and `count` simulated ones evenly over `seconds`."""
        for number in range(REAL_WORKERS):
            self.start_real_worker(f"real-{number}", "celery", self.ports[number % len(self.ports)])
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        self.simulator = self._run("simulator", "tests.bench.fleet.simulator", self.ports[0], **pipes)
        self.call("start_workers", count=count, ports=self.ports, seconds=seconds)

    def start_real_worker(self, name: str, queue: str, port: int) -> subprocess.Popen[str]:
        options = f"-n {name}@fleet -Q {queue},{name} -c 2 --without-mingle --without-gossip"
        return self._run(name, f"celery -A tests.bench.fleet.service worker {options}", port)

    def _run(self, name: str, arguments: str, port: int, **pipes: int) -> subprocess.Popen[str]:
        environment = self.environment | {
            "DEADLETTERS_URL": f"http://127.0.0.1:{port}/",
            "DEADLETTERS_SPOOL_DIR": str(self.directory / name),
        }
        log = self.directory / f"{name}.log"
        command = [sys.executable, "-m", *arguments.split()]
        return self.enter_context(run_process(command, log, environment, signal.SIGKILL, **pipes))

    def call(self, method: str, **arguments: Any) -> Any:
        """Call a method of the `Simulator`."""
        print(json.dumps([method, arguments]), file=self.simulator.stdin, flush=True)
        return json.loads(self.simulator.stdout.readline())

    def start_endless_tasks(self, simulated: int) -> int:
        """Give each worker a task that a false crash would report, and add a victim with one. Return their number."""
        self.victim = self.start_real_worker("victim", "victim", self.ports[-1])
        self.call("run_tasks", count=simulated, seconds=FOREVER_SECONDS)
        names = ["victim", *(f"real-{number}" for number in range(REAL_WORKERS))]
        with Celery(set_as_current=False) as app:
            for name in names:
                app.send_task("shop.wait", [FOREVER_SECONDS], task_id=name, queue=name, connection=self.broker)
        return simulated + len(names)

    def kill_victim(self) -> str:
        """Return the ID of its task. No other worker reads its journal, so only the dashboard can find the crash."""
        os.killpg(self.victim.pid, signal.SIGKILL)
        self.victim.wait()
        return "victim"

    def count_messages(self, queue: str) -> int:
        return self.broker.default_channel.queue_declare(queue).message_count

    def read_failures(self) -> dict[str, float]:
        return ledger.read_failures(self.ledger)
