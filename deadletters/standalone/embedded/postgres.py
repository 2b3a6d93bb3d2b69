"""Initialise, start and stop the embedded PostgreSQL server."""

import math
import os
import secrets
import shutil
import signal
import subprocess
import sys
import time
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

import psycopg
from psycopg.conninfo import make_conninfo
from psycopg.pq import PGconn, Ping

from deadletters.standalone.embedded import processes
from deadletters.standalone.embedded.account import ServerUser
from deadletters.standalone.embedded.binaries import POSTGRES, Program, find_program
from deadletters.standalone.embedded.exceptions import StartupError, path_error
from deadletters.standalone.embedded.logs import server_error, tail
from deadletters.standalone.embedded.paths import DataPaths, ensure_private_dir, get_or_create_secret
from deadletters.standalone.embedded.urls import DATABASE, ROLE, database_password, database_url

SUPERUSER = "postgres"
START_TIMEOUT_SECONDS = 60.0
RECOVERY_NOTICE_SECONDS = 3.0
STOP_SIGNALS: processes.StopSignals = ((signal.SIGINT, 20), (signal.SIGQUIT, 5), (signal.SIGKILL, 5))
"""SIGINT is PostgreSQL's fast shutdown. SIGQUIT is its immediate shutdown, which needs crash recovery afterwards."""

SETTINGS = {
    "listen_addresses": "",  # No TCP. Clients use the Unix socket.
    "unix_socket_permissions": "0700",
    "max_connections": "100",
    "shared_buffers": "128MB",
    "jit": "off",  # Compiling takes longer than running our short statements.
    "timezone": "UTC",
    "log_timezone": "UTC",
    "lc_messages": "C",  # This package looks for English phrases in the server's messages.
}
NON_DURABLE_SETTINGS = {"fsync": "off", "synchronous_commit": "off", "full_page_writes": "off"}
"""Faster settings for temporary data."""


@dataclass(kw_only=True)
class Postgres:
    """An embedded PostgreSQL server. To start or stop it, the caller must hold the data directory's lock."""

    paths: DataPaths
    server_user: ServerUser | None
    durable: bool = True
    """If False, the server runs with `NON_DURABLE_SETTINGS`, so a crash of the machine can corrupt its data."""
    program: Program = field(init=False)
    process: subprocess.Popen[bytes] | None = field(default=None, init=False)

    def __post_init__(self) -> None:
        """Find the server program. Existing data needs the major version that created it."""
        version_file = self.paths.postgres / "PG_VERSION"
        if not version_file.exists():
            self.program = find_program([POSTGRES], get_requested_version(), self.server_user)
            return
        version = int(version_file.read_text())
        try:
            self.program = find_program([POSTGRES], version, self.server_user)
        except StartupError as exc:
            raise StartupError(f"The data in {self.paths.postgres} needs PostgreSQL {version}. {exc}") from exc

    @property
    def bin_dir(self) -> Path:
        return self.program.path.parent

    @property
    def log(self) -> Path:
        return self.paths.logs / "postgres.log"

    def start(self) -> None:
        """Start the server and wait until the application's database is usable."""
        self._clean_up_previous_server()
        if not self.paths.postgres.exists():
            self._create_cluster()
        deadline = time.monotonic() + START_TIMEOUT_SECONDS
        while not self._try_start(deadline):
            time.sleep(0.1)
        self._ensure_database()

    def stop(self) -> None:
        """Stop the server, ending open sessions."""
        if self.process is not None:
            processes.stop(self.process, STOP_SIGNALS)
            self.process = None

    def _clean_up_previous_server(self) -> None:
        """Stop an orphaned server and remove its pid file and sockets.

        An old pid file can name a zombie, or an unrelated process that has reused the pid. PostgreSQL would take that
        process for a running server, and refuse to start.
        """
        pid_file = self.paths.postgres / "postmaster.pid"
        with suppress(FileNotFoundError, ValueError, IndexError):
            pid = int(pid_file.read_text().split()[0])
            if pid > 0 and processes.runs_in_directory(pid, self.paths.postgres):
                processes.stop_pid(pid, STOP_SIGNALS)
        for stale in (pid_file, *self.paths.sockets.glob(".s.PGSQL.*")):
            stale.unlink(missing_ok=True)

    def _create_cluster(self) -> None:
        """Run initdb in a staging directory, so that an incomplete cluster is never started."""
        staging = self.paths.postgres.with_name("postgres.new")
        password_file = self.paths.sockets / ".initdb"
        shutil.rmtree(staging, ignore_errors=True)
        ensure_private_dir(staging, owner=self._owner)
        try:
            password_file.touch(mode=0o600)
            password_file.write_text(self._superuser_password())
            if self.server_user:
                os.chown(password_file, self.server_user.uid, self.server_user.gid)
            self._initdb(staging, password_file)
            staging.rename(self.paths.postgres)
        except OSError as exc:
            raise path_error(self.paths.data, exc) from exc
        finally:
            password_file.unlink(missing_ok=True)

    def _initdb(self, staging: Path, password_file: Path) -> None:
        user_options = (
            {"user": self.server_user.uid, "group": self.server_user.gid, "extra_groups": []}
            if self.server_user
            else {}
        )
        command = [self.bin_dir / "initdb", "-D", staging, "-U", SUPERUSER, f"--pwfile={password_file}"]
        command += ["--auth=scram-sha-256", "--encoding=UTF8", "--locale=C"]
        # Sort by code point, but recognise the case of non-ASCII letters.
        if self.program.version >= 17:
            command += ["--locale-provider=builtin", "--builtin-locale=C.UTF-8"]
        else:
            command += ["--lc-ctype=en_US.UTF-8" if sys.platform == "darwin" else "--lc-ctype=C.UTF-8"]
        if not self.durable:
            command += ["--no-sync"]
        result = subprocess.run(command, cwd=staging, capture_output=True, text=True, check=False, **user_options)  # type: ignore[call-overload]
        if result.returncode:
            with self.log.open("a") as log:
                log.write(result.stdout + result.stderr)
            shutil.rmtree(staging, ignore_errors=True)
            raise server_error("PostgreSQL", result.stderr, self.log, self.paths.data)

    def _try_start(self, deadline: float) -> bool:
        """Make one attempt to start the server, and return True when it accepts connections.

        After a server is killed, its remaining processes can hold its shared memory for a while. A new server cannot
        start until they exit. In that case, return False so that the caller tries again.

        Raises:
            StartupError: The start failed for another reason, or `deadline` (a `time.monotonic()` value) has passed.
        """
        log_offset = self.log.stat().st_size if self.log.exists() else 0
        self.process = processes.start(self.command())
        notice_at = time.monotonic() + RECOVERY_NOTICE_SECONDS
        while self.process.poll() is None:
            status = self._ping()
            if status is Ping.OK:
                return True
            if status is Ping.REJECT:  # The server runs, and its recovery may take any time.
                deadline = time.monotonic() + START_TIMEOUT_SECONDS
                if time.monotonic() > notice_at:
                    sys.stderr.write(f"PostgreSQL is recovering, which can take minutes. Its log is {self.log}.\n")
                    notice_at = math.inf
            if time.monotonic() > deadline:
                self.stop()
                raise StartupError(
                    f"PostgreSQL did not respond within {START_TIMEOUT_SECONDS:.0f} seconds: see {self.log}."
                )
            time.sleep(processes.POLL_SECONDS)
        output = tail(self.log, since=log_offset)
        if "shared memory block" in output and time.monotonic() < deadline:
            return False
        raise server_error("PostgreSQL", output, self.log, self.paths.data)

    def command(self) -> processes.Command:
        settings = SETTINGS | ({} if self.durable else NON_DURABLE_SETTINGS)
        settings["unix_socket_directories"] = _quote_path(self.paths.sockets)
        argv: list[str | Path] = [self.bin_dir / "postgres", "-D", self.paths.postgres]
        for name, value in settings.items():
            argv += ["-c", f"{name}={value}"]
        return processes.Command(
            argv=argv, directory=self.paths.postgres, log=self.log, stop=STOP_SIGNALS, server_user=self.server_user
        )

    def is_ready(self) -> bool:
        """Return True if the server is accepting connections, even if it rejects the password."""
        return self._ping() is Ping.OK

    def _ping(self) -> Ping:
        return Ping(PGconn.ping(make_conninfo(self._superuser_conninfo(), connect_timeout=5).encode()))

    def _ensure_database(self) -> None:
        """Create the application's role and database if missing, and reset the password if it is out of date."""
        with suppress(psycopg.OperationalError):
            psycopg.connect(database_url(self.paths.data), connect_timeout=5).close()
            return  # The application can already connect.
        try:
            with psycopg.connect(self._superuser_conninfo(), autocommit=True, connect_timeout=5) as connection:
                _create_role_and_database(connection, database_password(self.paths.data))
        except psycopg.Error as exc:
            self.stop()
            raise StartupError(f"The embedded PostgreSQL cannot be set up: {str(exc).splitlines()[0]}.") from exc

    def _superuser_conninfo(self) -> str:
        host = str(self.paths.sockets)
        password = self._superuser_password()
        return make_conninfo(host=host, user=SUPERUSER, password=password, dbname="postgres")

    def _superuser_password(self) -> str:
        return get_or_create_secret(self.paths.data / "superuser-password", secrets.token_hex)

    @property
    def _owner(self) -> tuple[int, int] | None:
        return (self.server_user.uid, self.server_user.gid) if self.server_user else None


def _create_role_and_database(connection: psycopg.Connection, password: str) -> None:
    """Create the role and its database. The role has CREATEDB so that Django can create test databases."""
    if not connection.execute("SELECT 1 FROM pg_roles WHERE rolname = %s", [ROLE]).fetchone():
        connection.execute(t"CREATE ROLE {ROLE:i}")
    connection.execute(t"ALTER ROLE {ROLE:i} LOGIN CREATEDB PASSWORD {password:l}")
    if not connection.execute("SELECT 1 FROM pg_database WHERE datname = %s", [DATABASE]).fetchone():
        connection.execute(t"CREATE DATABASE {DATABASE:i} OWNER {ROLE:i}")


def _quote_path(directory: Path) -> str:
    """Quote a path as an element of a comma-separated PostgreSQL setting."""
    return '"' + str(directory).replace('"', '""') + '"'


def get_requested_version() -> int | None:
    """Return the major version in DEADLETTERS_POSTGRES_VERSION, or None if that variable is unset.

    A new embedded database is created with this version. Backups of an external database use this version of
    `pg_dump` and `pg_restore`.
    """
    value = os.environ.get("DEADLETTERS_POSTGRES_VERSION", "").strip()
    if value and not (value.isdecimal() and int(value) >= POSTGRES.min_version):
        raise StartupError(
            f"DEADLETTERS_POSTGRES_VERSION: {value!r} is not a major version from {POSTGRES.min_version}."
        )
    return int(value) if value else None
