"""Lock a data directory, and start and stop its embedded PostgreSQL and Valkey servers together.

A launcher, such as `deadletters run`, takes `lock_data_dir`, calls `create_services`, and starts the result.
"""

import fcntl
import os
import shutil
import signal
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from deadletters.standalone.embedded import processes
from deadletters.standalone.embedded.account import get_server_user
from deadletters.standalone.embedded.exceptions import StartupError, path_error
from deadletters.standalone.embedded.paths import DataPaths, ensure_private_dir, make_data_dir
from deadletters.standalone.embedded.postgres import Postgres
from deadletters.standalone.embedded.urls import broker_url, database_url
from deadletters.standalone.embedded.valkey import Valkey

ORPHAN_STOP_SIGNALS: processes.StopSignals = ((signal.SIGTERM, 5), (signal.SIGKILL, 5))


@dataclass(kw_only=True)
class DataDirLock:
    """An exclusive lock on a data directory."""

    descriptor: int

    def record_owner(self, url: str) -> None:
        """Write this process's pid and the dashboard's URL to the lock file.

        A second process that fails to get the lock shows them in its "already running" error.
        """
        os.ftruncate(self.descriptor, 0)
        os.pwrite(self.descriptor, f"{os.getpid()}\n{url}\n".encode(), 0)


@contextmanager
def lock_data_dir(paths: DataPaths) -> Iterator[DataDirLock]:
    """Lock the data directory, and stop any processes that an earlier launcher has left behind.

    Raises:
        StartupError: Another process holds the lock, or the directory is unusable.
    """
    make_data_dir(paths.data)
    try:
        descriptor = os.open(paths.lock, os.O_RDWR | os.O_CREAT, 0o600)
    except OSError as exc:
        raise path_error(paths.data, exc) from exc
    try:
        _lock(descriptor, paths)
        lock = DataDirLock(descriptor=descriptor)
        # The dashboard's URL is not known yet.
        lock.record_owner("")
        for pid in processes.find_orphans(paths.data):
            processes.stop_pid(pid, ORPHAN_STOP_SIGNALS)
        yield lock
    finally:
        os.close(descriptor)


def _lock(descriptor: int, paths: DataPaths) -> None:
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        pid, _, url = os.pread(descriptor, 200, 0).decode().strip().partition("\n")
        location = f"at {url}" if url else f"in {paths.data}"
        raise StartupError(f"deadletters is already running {location} (process {pid or 'unknown'}).") from None


@dataclass(kw_only=True)
class Services:
    """The embedded servers of a data directory. `postgres` or `valkey` is None if that server is not embedded."""

    paths: DataPaths
    postgres: Postgres | None = None
    valkey: Valkey | None = None
    environment: dict[str, str] = field(default_factory=dict)
    """DATABASE_URL and CELERY_BROKER_URL for the embedded servers."""

    def start(self) -> None:
        """Start the servers and wait until they are ready."""
        for server in self.servers():
            server.start()

    def stop(self) -> None:
        """Stop the servers in reverse order."""
        for server in reversed(self.servers()):
            server.stop()

    @property
    def bin_dir(self) -> Path | None:
        """The directory that contains psql and pg_dump, or None if PostgreSQL is external."""
        return self.postgres.bin_dir if self.postgres else None

    def servers(self) -> list[Postgres | Valkey]:
        """Return the servers that are embedded."""
        return [server for server in (self.postgres, self.valkey) if server is not None]


def create_services(paths: DataPaths, *, database: bool, broker: bool, durable: bool = True) -> Services:
    """Configure the servers, without starting them.

    Args:
        paths: A data directory that the caller has locked.
        database: Whether to embed PostgreSQL.
        broker: Whether to embed Valkey.
        durable: If False, PostgreSQL runs without fsync.

    Raises:
        StartupError: The directory is unusable, or its database has been moved to an external server.
    """
    if database and paths.moved_marker.exists():
        raise StartupError(
            f"The database in {paths.data} has been moved, and its old copy would repeat work. Set DATABASE_URL to the "
            f"new database. To start the old copy anyway, delete {paths.moved_marker}."
        )
    server_user = get_server_user(paths) if database or broker else None
    owner = (server_user.uid, server_user.gid) if server_user else None
    if server_user is not None and not server_user.can_enter(paths.data):
        raise StartupError(
            f"The user who runs the servers (uid {server_user.uid}) cannot enter {paths.data}: "
            "set DEADLETTERS_DATA_DIR to a directory that all users can traverse."
        )
    ensure_private_dir(paths.logs)
    services = Services(paths=paths)
    if database or broker:
        ensure_private_dir(paths.sockets, owner=owner)
    if database:
        services.postgres = Postgres(paths=paths, server_user=server_user, durable=durable)
        services.environment["DATABASE_URL"] = database_url(paths.data)
    if broker:
        ensure_private_dir(paths.valkey, owner=owner)
        services.valkey = Valkey(paths=paths, server_user=server_user)
        services.environment["CELERY_BROKER_URL"] = broker_url(paths.data)
    return services


@contextmanager
def temporary_data_dir() -> Iterator[Path]:
    """Create a data directory that is deleted on exit."""
    data = Path(tempfile.mkdtemp(prefix="deadletters-"))
    try:
        yield make_data_dir(data)
    finally:
        shutil.rmtree(data, ignore_errors=True)
        shutil.rmtree(DataPaths(data=data).sockets, ignore_errors=True)
