"""A Celery worker and beat on their own PostgreSQL and Valkey servers, which tests may restart."""

import json
import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from urllib.parse import unquote
from uuid import uuid4

import psycopg
import redis

from deadletters.monitoring.schedules.entries import BEAT_MARKER
from deadletters.standalone.embedded.paths import DataPaths, make_data_dir
from deadletters.standalone.embedded.services import Services, create_services, lock_data_dir
from tests.support.workers import CREATE_EFFECTS_TABLE, Shop, eventually, start_fork_server

CELERY = ("-m", "celery", "-A", "deadletters.standalone")
QUEUES = "inbox,outbox,perspective,recovery"
WORKER = ("worker", "-l", "INFO", "--without-mingle", "--without-gossip")
PROCESSES = 4


@dataclass(kw_only=True)
class Cluster(Shop):
    """The sample project under Celery. Tests share its database, so they must use `unique_payloads`."""

    servers: Services
    worker: subprocess.Popen[bytes] = field(init=False)
    beat: subprocess.Popen[bytes] = field(init=False)

    def connect_to_broker(self) -> redis.Redis:
        path = unquote(self.servers.environment["CELERY_BROKER_URL"].removeprefix("redis+socket://"))
        return redis.Redis(unix_socket_path=path, single_connection_client=True)

    def execute(self, statement: str, *params: Any) -> list[tuple[Any, ...]]:
        with psycopg.connect(self.servers.environment["DATABASE_URL"], autocommit=True) as connection:
            cursor = connection.execute(statement, params or None)
            return cursor.fetchall() if cursor.description else []

    def send(self, message_type: str, *payloads: str, **options: Any) -> None:
        """Send messages in one transaction, from another process."""
        path = self.directory / f"{uuid4()}.jsonl"
        path.write_text("\n".join(json.dumps({"type": message_type, "payload": each, **options}) for each in payloads))
        assert self.run("queues", "send", str(path)).wait() == 0, self.log()

    def run_python(self, code: str) -> None:
        assert self.run("shell", "-c", code).wait() == 0, self.log()

    @contextmanager
    def beat_paused(self) -> Iterator[None]:
        self.beat.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self.beat.send_signal(signal.SIGCONT)

    def get_effects(self, payloads: list[str]) -> list[str]:
        rows = self.execute("SELECT payload FROM test_effects WHERE payload = ANY (%s) ORDER BY payload", payloads)
        return [payload for (payload,) in rows]

    def get_queued(self, payloads: list[str]) -> list[tuple[Any, ...]]:
        """Return the attempts and lease token of each message that is still in the inbox."""
        return self.execute("SELECT attempts, lease_token FROM wh_inbox WHERE event_data #>> '{}' = ANY (%s)", payloads)

    def wait_for_dead_letter(self, payload: str) -> tuple[Any, ...]:
        """Return the cause and error of the message's dead letter."""
        statement = "SELECT cause, error_text FROM wh_dead_letters WHERE envelope ->> 'event_data' = %s"
        return tuple(eventually(lambda: self.execute(statement, payload), "the message is dead-lettered")[0])

    def assert_handled_once(self, payloads: list[str]) -> None:
        eventually(lambda: len(self.get_effects(payloads)) >= len(payloads), "every message is handled")
        eventually(lambda: not self.get_queued(payloads), "every message is deleted")
        assert self.get_effects(payloads) == sorted(payloads)

    def wait_for_periodic_jobs(self) -> None:
        """Make all periodic jobs due, and wait until they have succeeded."""
        is_job = f"name NOT IN ('tick', '{BEAT_MARKER}')"
        eventually(lambda: self.execute(f"SELECT 1 FROM queues_due_work WHERE {is_job}"), "the jobs are known")
        self.execute(f"UPDATE queues_due_work SET due_at = now(), succeeded_at = NULL WHERE {is_job}")
        statement = f"SELECT name FROM queues_due_work WHERE succeeded_at IS NULL AND {is_job}"
        eventually(lambda: not self.execute(statement), "the periodic jobs have run")

    def start_worker(
        self,
        pool: str = "prefork",
        *,
        queues: str = QUEUES,
        processes: int = PROCESSES,
        options: Sequence[str] = (),
        **environment: str,
    ) -> None:
        self.worker = self.start(
            *CELERY, *WORKER, "--concurrency", str(processes), "--pool", pool, "-Q", queues, *options, **environment
        )
        eventually(lambda: " ready." in self.log(self.worker), "the worker is ready")

    def kill_worker(self, worker: subprocess.Popen[bytes] | None = None) -> None:
        """Kill a worker, by default the latest, together with its pool."""
        worker = worker or self.worker
        with suppress(ProcessLookupError):
            os.killpg(worker.pid, signal.SIGKILL)
        worker.wait()


@contextmanager
def start_cluster(directory: Path) -> Iterator[Cluster]:
    with ExitStack() as stack:
        # The servers may run as another user, who cannot access pytest's temporary directory.
        paths = DataPaths(data=make_data_dir(Path(tempfile.mkdtemp(prefix="dl-cluster-"))))
        stack.callback(shutil.rmtree, paths.data, ignore_errors=True)
        stack.enter_context(lock_data_dir(paths))
        servers = create_services(paths, database=True, broker=True)
        stack.callback(shutil.rmtree, servers.paths.sockets, ignore_errors=True)
        stack.callback(servers.stop)
        servers.start()

        cluster = Cluster(
            directory, stack.enter_context(start_fork_server(directory, **servers.environment)), servers=servers
        )
        stack.callback(cluster.close)
        cluster.settings = {"POLL_INTERVAL_SECONDS": 3}
        assert cluster.run("migrate", "--verbosity=0").wait() == 0, cluster.log()
        cluster.execute(CREATE_EFFECTS_TABLE)
        cluster.beat = cluster.start(*CELERY, "beat", "--pidfile=")
        cluster.settings = {"POLL_INTERVAL_SECONDS": 3, "SHUTDOWN_GRACE_SECONDS": 1}
        cluster.start_worker()
        stack.callback(cluster.kill_worker)
        yield cluster


def unique_payloads(count: int) -> list[str]:
    """Return sorted payloads with a common prefix that no other test uses."""
    prefix = uuid4()
    return [f"{prefix}-{number:03}" for number in range(count)]
