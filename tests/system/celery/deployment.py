"""Start the processes of the sample project in one set-up."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any
from uuid import uuid4

import psycopg
from django.conf import settings
from django.db import connection, transaction

from tests.support.host_project import get_conninfo
from tests.support.launcher import get_web_command, is_healthy
from tests.support.workers import ROOT, TIMEOUT, database_url, eventually
from tests.system.celery.ledger import Ledger
from tests.system.celery.setups import Setup

CONCURRENCY = 3
MAX_RESTARTS = 10


class Deployment:
    """A worker and a client, with their own queues and ledger.

    Attributes:
        database: The name of the project's database. Over HTTP, only django-celery-results needs one.
        exits: The status of each exit of the worker that was not asked for.
    """

    def __init__(
        self,
        setup: Setup,
        directory: Path,
        broker_url: str,
        *,
        database: str | None,
        environment: dict[str, str],
        captures: bool,
        has_routes: bool = False,
        has_beat: bool = False,
        variables: dict[str, str] | None = None,
        **changes: Any,
    ) -> None:
        """`changes` are further settings, or in lower case, options of the capture.

        `variables` override the environment of the first worker only.
        """
        self.database, self.has_beat = database, has_beat
        self.setup, self.directory, self.name = setup, directory, f"shop{uuid4().hex[:8]}"
        directory.mkdir()
        self.ledger = Ledger(directory)
        self.ledger.write("round", None, round=0)
        self.exits: list[int] = []
        self.is_stopped = False
        self._earlier_workers: list[subprocess.Popen[bytes]] = []

        # The Redis backend is reached through a link, which an outage removes. A socket's path must be short.
        self._valkey_socket = Path(settings.CELERY_BROKER_URL.removeprefix("redis+socket://"))
        self._backend_link = self._valkey_socket.with_name(self.name)
        self._backend_link.symlink_to(self._valkey_socket)
        backend_urls = {"redis": f"redis+socket://{self._backend_link}?client_name={self.name}", "django": "django-db"}
        server = {key: connection.settings_dict[key] for key in ("ENGINE", "USER", "PASSWORD", "PORT")}
        server["HOST"] = connection.settings_dict["HOST"] or connection.settings_dict["OPTIONS"].get("host", "")
        project = {
            "setup": setup,
            "name": self.name,
            "directory": str(directory),
            "captures": captures,
            "has_routes": has_routes,
            "broker_url": broker_url,
            "changes": changes,
            "backend_url": backend_urls.get(setup.backend.removesuffix("_down")),
            "database": {**server, "NAME": database} if database else {},
        }
        self._environment = {
            "PATH": os.environ["PATH"],
            "PYTHONPATH": str(ROOT),
            "TEST_PROJECT": json.dumps(project),
            "TMPDIR": str(directory),
            "C_FORCE_ROOT": "1",  # Otherwise Celery refuses to accept pickle as root.
            **({"DJANGO_SETTINGS_MODULE": f"{__package__}.project.settings"} if setup.has_django else {}),
            **environment,
        }
        self._client = self._start_client()
        self._worker = self._start_worker(variables)

    def call(self, command: str, *arguments: Any) -> Any:
        """Call a function of `project.client`, and return its result."""
        self._client.stdin.write(json.dumps([command, *arguments]).encode() + b"\n")
        self._client.stdin.flush()
        answer = self._client.stdout.readline()
        assert answer, f"The client has exited:\n{self.read_log('client')}"
        return json.loads(answer)

    def wait_until_ready(self) -> None:
        def is_ready() -> bool:
            assert self._worker.poll() is None, f"The worker has exited:\n{self.read_log('worker')}"
            return any(record["event"] == "ready" for record in self.ledger.read())

        self.call("prepare")
        eventually(is_ready, "the worker is ready")
        if self.setup.pool == "prefork":
            eventually(lambda: self.count("process_ready") >= CONCURRENCY, "the pool processes are ready")
            assert {record.get("start_method") for record in self.ledger.records} == {None, self.setup.start_method}

    def supervise(self) -> None:
        """Restart the worker if it has exited, as a process manager would."""
        if not self.is_stopped and (status := self._worker.poll()) is not None:
            self.exits.append(status)
            assert len(self.exits) <= MAX_RESTARTS, f"The worker keeps exiting:\n{self.read_log('worker')}"
            self._worker = self._start_worker()

    def is_starting(self) -> bool:
        return sum(record["event"] == "ready" for record in self.ledger.read()) <= len(self.exits)

    def fix(self) -> None:
        (self.directory / "fixed").touch()

    @contextmanager
    def pause_tasks(self) -> Iterator[None]:
        (self.directory / "paused").touch()
        yield
        (self.directory / "paused").unlink()

    @contextmanager
    def stop_backend(self) -> Iterator[None]:
        """Take down the result backend. Except over HTTP, django-celery-results shares the letters' database."""
        with ExitStack() as stack:
            if self.setup.backend == "django_down":
                stack.enter_context(stop_database(self.database))
            else:
                self._backend_link.unlink()
                stack.callback(self._backend_link.symlink_to, self._valkey_socket)
                self.disconnect_clients(self.name)
            yield

    def disconnect_clients(self, name: str) -> None:
        """Close the connections to Valkey that have this client name."""
        self.call("disconnect_clients", str(self._valkey_socket), name)

    def signal_worker(self, number: int) -> None:
        self._worker.send_signal(number)

    def stop_worker(self, signal_number: int | None = signal.SIGTERM) -> None:
        """Shut down, by default warmly, after which nothing more can reach the ledger or the letters."""
        self.is_stopped = True
        if signal_number:
            self.signal_worker(signal_number)
        self._worker.wait(TIMEOUT)

    def kill_worker(self) -> None:
        """Kill the worker and its pool, as the loss of a host would."""
        os.killpg(self._worker.pid, signal.SIGKILL)
        self.stop_worker(None)

    @contextmanager
    def freeze_worker(self) -> Iterator[None]:
        """Suspend the worker and its pool, at a moment when it has no lock on its heartbeat."""
        with transaction.atomic(), connection.cursor() as cursor:
            cursor.execute("LOCK deadletters_source_workers")
            os.killpg(self._worker.pid, signal.SIGSTOP)
            cursor.execute(
                "SELECT pg_terminate_backend(pid) FROM pg_locks WHERE pg_backend_pid() = ANY (pg_blocking_pids(pid))"
            )
        yield
        os.killpg(self._worker.pid, signal.SIGCONT)

    def restart_worker(self) -> None:
        self.stop_worker()
        self._worker, self.is_stopped = self._start_worker(), False

    def upgrade(self, release: int = 2, *, is_rolling: bool = False, **variables: str) -> None:
        """Deploy another release of `project.releases`. If it `is_rolling`, the previous worker keeps running."""
        self._earlier_workers.append(self._worker)
        if not is_rolling:
            self.stop_worker()
        count = self.count("ready")
        self._environment["RELEASE"] = str(release)
        self._worker, self.is_stopped = self._start_worker(variables), False
        if not self.setup.is_remote:  # It publishes the recoveries.
            self._client.communicate(timeout=TIMEOUT)
            self._client = self._start_client()
        eventually(lambda: self.count("ready") > count, "the new worker is ready")

    def add_worker(self, **variables: str) -> subprocess.Popen[bytes]:
        """Start a further worker, without waiting until it is ready."""
        self._earlier_workers.append(worker := self._start_worker(variables))
        return worker

    def count(self, event: str) -> int:
        return sum(record["event"] == event for record in self.ledger.read())

    def read_log(self, name: str) -> str:
        return (self.directory / f"{name}.log").read_text(errors="replace")[-3_000:]

    def close(self) -> None:
        for process in (self._worker, self._client, *self._earlier_workers):
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            with suppress(BrokenPipeError), process:
                pass
        self._backend_link.unlink()

    def _start_client(self) -> subprocess.Popen[bytes]:
        return self._start("client", f"{__package__}.project.client", stdin=subprocess.PIPE, stdout=subprocess.PIPE)

    def _start_worker(self, variables: dict[str, str] | None = None) -> subprocess.Popen[bytes]:
        options = f"--pool {self.setup.pool} -c {CONCURRENCY} --loglevel INFO --without-mingle --without-gossip"
        app = f"{__package__}.project.app"
        command = ["celery", "-A", app, "worker", *options.split(), "--without-heartbeat"]
        if self.has_beat:
            command.append("--beat")
        return self._start("worker", *command, env=self._environment | (variables or {}))

    def _start(self, name: str, *command: str, **options: Any) -> subprocess.Popen[bytes]:
        with (self.directory / f"{name}.log").open("ab") as log:
            return subprocess.Popen(
                [sys.executable, "-m", *command],
                cwd=self.directory,
                start_new_session=True,
                **{"env": self._environment, "stdout": log, "stderr": log, **options},
            )


@contextmanager
def stop_database(name: str | None = None) -> Iterator[None]:
    """Refuse and end all connections to a database, by default the test database, except the test's own."""
    name = name or connection.settings_dict["NAME"]
    connection.ensure_connection()
    with psycopg.connect(get_conninfo("postgres"), autocommit=True) as server:
        server.execute(f'ALTER DATABASE "{name}" ALLOW_CONNECTIONS false')
        try:
            server.execute(
                "SELECT pg_terminate_backend(pid) FROM pg_stat_activity"
                " WHERE datname = %s AND usename = current_user AND pid <> %s",
                [name, connection.connection.info.backend_pid],
            )
            yield
        finally:
            server.execute(f'ALTER DATABASE "{name}" ALLOW_CONNECTIONS true')


@contextmanager
def serve_dashboard(port: int) -> Iterator[str]:
    """Start a web server on the test database, and yield its URL."""
    url = f"http://127.0.0.1:{port}/"
    environment = os.environ | {"DJANGO_SETTINGS_MODULE": "tests.settings", "DATABASE_URL": database_url()}
    with subprocess.Popen(get_web_command(port), env=environment, cwd=ROOT) as server:
        try:
            eventually(lambda: is_healthy(url), "the web server answers")
            yield url
        finally:
            server.terminate()
