"""Start and stop the embedded Valkey (or Redis) server, which is Celery's broker."""

import signal
import subprocess
import time
from dataclasses import dataclass, field
from pathlib import Path

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from deadletters.standalone.embedded import processes
from deadletters.standalone.embedded.account import ServerUser
from deadletters.standalone.embedded.binaries import REDIS, VALKEY, Program, find_program
from deadletters.standalone.embedded.exceptions import StartupError
from deadletters.standalone.embedded.logs import server_error, tail
from deadletters.standalone.embedded.paths import DataPaths, write_private

START_TIMEOUT_SECONDS = 30.0
STOP_SIGNALS: processes.StopSignals = ((signal.SIGTERM, 10), (signal.SIGKILL, 5))
SETTINGS = {
    "port": "0",  # No TCP. Clients use the Unix socket.
    "unixsocketperm": "700",
    "appendonly": "yes",
    "appendfsync": "everysec",
    "save": "",  # No snapshots. The append-only file holds the data.
    "maxmemory-policy": "noeviction",
    "daemonize": "no",
}


@dataclass(frozen=True, kw_only=True)
class Status:
    pid: int
    is_loading: bool
    """While the server loads its data, it answers INFO but refuses to read or write."""


@dataclass(kw_only=True)
class Valkey:
    """A Valkey server with persistence enabled. The caller must hold the data directory lock."""

    paths: DataPaths
    server_user: ServerUser | None
    program: Program = field(init=False)
    process: subprocess.Popen[bytes] | None = field(default=None, init=False)

    def __post_init__(self) -> None:
        """Find the server program, Valkey or Redis.

        File formats differ between the programs and their major versions, so existing data needs the same program
        that wrote it. The file `broker-version` names that program, for example "Valkey 9".
        """
        version_file = self.paths.data / "broker-version"
        if not any(self.paths.valkey.iterdir()):
            self.program = find_program([VALKEY, REDIS], None, self.server_user)
            write_private(version_file, f"{self.program.package.name} {self.program.version}")
            return
        # Data that has no `broker-version` file was always written by Valkey 9.
        previous_program = version_file.read_text() if version_file.exists() else "Valkey 9"
        name, version = previous_program.split()
        package = REDIS if name == REDIS.name else VALKEY
        self.program = find_program([package], int(version), self.server_user)

    @property
    def log(self) -> Path:
        return self.paths.logs / "valkey.log"

    def start(self) -> None:
        """Start the server and wait until it has loaded its data."""
        self._stop_orphan()
        log_offset = self.log.stat().st_size if self.log.exists() else 0
        deadline = time.monotonic() + START_TIMEOUT_SECONDS
        self.process = processes.start(self.command())
        # Compare the pids, so that a reply from another server on this socket does not count as a successful start.
        while (status := self._read_status()) != Status(pid=self.process.pid, is_loading=False):
            if status and status.is_loading:  # A large backlog may take any time.
                deadline = time.monotonic() + START_TIMEOUT_SECONDS
            if self.process.poll() is not None:
                raise server_error("Valkey", tail(self.log, since=log_offset), self.log, self.paths.data)
            if time.monotonic() > deadline:
                self.stop()
                raise StartupError(
                    f"Valkey did not respond within {START_TIMEOUT_SECONDS:.0f} seconds: see {self.log}."
                )
            time.sleep(processes.POLL_SECONDS)

    def stop(self) -> None:
        """Stop the server; it writes its data first."""
        if self.process is not None:
            processes.stop(self.process, STOP_SIGNALS)
            self.process = None

    def _stop_orphan(self) -> None:
        """Stop a server that is left over from an earlier run and still listens on the socket."""
        status = self._read_status()
        if status and processes.runs_in_directory(status.pid, self.paths.valkey):
            processes.stop_pid(status.pid, STOP_SIGNALS)

    def _read_status(self) -> Status | None:
        """Return the status of the server on the socket, or None if no server answers."""
        no_retry = Retry(NoBackoff(), 0)
        client = redis.Redis(unix_socket_path=str(self.paths.valkey_socket), socket_timeout=5, retry=no_retry)
        try:
            info = client.info()
            return Status(pid=int(info["process_id"]), is_loading=bool(info["loading"]))
        except redis.RedisError:
            return None
        finally:
            client.close()

    def command(self) -> processes.Command:
        argv: list[str | Path] = [
            self.program.path,
            "--dir",
            self.paths.valkey,
            "--unixsocket",
            self.paths.valkey_socket,
        ]
        for name, value in SETTINGS.items():
            argv += [f"--{name}", value]
        return processes.Command(
            argv=argv, directory=self.paths.valkey, log=self.log, stop=STOP_SIGNALS, server_user=self.server_user
        )
