"""Helpers for tests that run the `deadletters` command."""

import socket
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from deadletters.standalone.embedded import processes
from deadletters.standalone.embedded.paths import DataPaths, make_data_dir
from deadletters.standalone.embedded.services import create_services

TIMEOUT_SECONDS = 60
Starter = Callable[..., subprocess.Popen[str]]


def wait_until(condition: Callable[[], object], description: str) -> None:
    """Poll until `condition` is true, and fail after `TIMEOUT_SECONDS`."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        assert time.monotonic() < deadline, f"Timed out waiting until {description}"
        time.sleep(0.02)


def get_free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as server:
        return server.getsockname()[1]


def server_pids(data: Path) -> list[int]:
    """Return the IDs of the PostgreSQL and Valkey processes that run in the data directory `data`."""
    pids = [int(entry.name) for entry in Path("/proc").glob("[0-9]*")]
    directories = [data / "postgres", data / "valkey"]
    return [pid for pid in pids if any(processes.runs_in_directory(pid, directory) for directory in directories)]


def get_web_command(port: int) -> list[str]:
    """Return a command that serves the dashboard on `port`. Unlike `deadletters web`, it skips `collectstatic`."""
    return [sys.executable, "-c", f"from deadletters.standalone.server import serve; serve('127.0.0.1', {port})"]


def is_healthy(url: str) -> bool:
    """Return True if the dashboard at `url` passes its health check. `url` must end with a slash."""
    with suppress(OSError), urllib.request.urlopen(f"{url}healthz", timeout=TIMEOUT_SECONDS):
        return True
    return False


@contextmanager
def run_broker(directory: Path) -> Iterator[str]:
    """Start a separate Valkey server with its data in `directory`, and yield its URL."""
    services = create_services(DataPaths(data=make_data_dir(directory)), database=False, broker=True)
    try:
        services.start()
        yield services.environment["CELERY_BROKER_URL"]
    finally:
        services.stop()
