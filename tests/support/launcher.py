"""Helpers for tests that run the `deadletters` command."""

import socket
import subprocess
import time
from collections.abc import Callable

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
