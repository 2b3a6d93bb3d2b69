"""A temporary PgBouncer, by default in transaction mode and in front of the test server."""

import os
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from django.conf import settings

from tests.support.launcher import get_free_port, wait_until
from tests.support.programs import require_program

CONFIG = """
[databases]
* = host={HOST} port={PORT} user={USER} password={PASSWORD}

[pgbouncer]
listen_addr = 127.0.0.1
listen_port = {listen_port}
unix_socket_dir =
auth_type = any
pool_mode = {pool_mode}
default_pool_size = 10
log_connections = 0
log_disconnections = 0
; Move clients between server connections as often as possible, so that reliance on session state fails.
server_round_robin = 1
min_pool_size = 4
"""


@contextmanager
def run_pgbouncer(database: dict[str, Any] | None = None, pool_mode: str = "transaction") -> Iterator[int]:
    """Start PgBouncer on 127.0.0.1, and yield its port. It accepts any user name.

    `database` is a dict like an entry of `settings.DATABASES`, and defaults to the test database. If PgBouncer is not
    installed, skip the test, or fail it in CI.
    """
    program = require_program("pgbouncer", package="pgbouncer")
    database = database or settings.DATABASES["default"]
    port = get_free_port()
    with tempfile.NamedTemporaryFile("w", suffix=".ini") as config:
        values = {"PORT": database["PORT"] or 5432, "listen_port": port, "pool_mode": pool_mode}
        config.write(CONFIG.format_map(database | values))
        config.flush()
        command = [program, config.name]
        if os.geteuid() == 0:  # PgBouncer refuses to run as root, and needs access to the server's socket.
            is_socket = database["HOST"].startswith("/")
            user = Path(database["HOST"]).owner() if is_socket else "nobody"
            command += ["--user", user]
        with subprocess.Popen(command) as process:
            try:
                wait_until(lambda: is_listening(port), "PgBouncer listens")
                yield port
            finally:
                process.kill()


def is_listening(port: int) -> bool:
    with socket.socket() as client:
        return client.connect_ex(("127.0.0.1", port)) == 0
