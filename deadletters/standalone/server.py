"""The web server. A client has a connection only while it makes a request, so there is no limit on idle workers."""

import resource
from importlib import import_module

from django.conf import settings
from granian import Granian
from granian.constants import HTTPModes, Interfaces
from granian.http import HTTP1Settings

APPLICATION_MODULE = "deadletters.standalone.asgi"
MAX_OPEN_FILES = 10_240
"""The most that macOS allows. Many systems start a process with 1,024."""
BACKLOG = 4096
HEADER_SECONDS = 3
MAX_HEADER_BYTES = 64 * 1024
"""Twice as much as nginx accepts. With Granian's default, the headers of all connections could take 3 GB."""


def serve(address: str, port: int, workers: int = 1) -> None:
    """Serve the dashboard until SIGINT or SIGTERM."""
    import_module(APPLICATION_MODULE)  # Forked workers then share its memory.
    Granian(
        f"{APPLICATION_MODULE}:application",
        address=address,
        port=port,
        interface=Interfaces.ASGINL,
        workers=workers,
        backlog=BACKLOG,
        backpressure=_raise_file_limit() * 3 // 4,  # The rest is for templates, static files and the database.
        http=HTTPModes.http1,  # To detect HTTP/2, Granian would wait for the first bytes without a timeout.
        # Each response announces that its connection ends. An idle timeout would race with a proxy's next request.
        http1_settings=HTTP1Settings(
            keep_alive=False, header_read_timeout=HEADER_SECONDS * 1000, max_buffer_size=MAX_HEADER_BYTES
        ),
        websockets=False,
        respawn_failed_workers=True,
        workers_kill_timeout=30,
        log_dictconfig={"loggers": {}, **settings.LOGGING},
    ).serve()


def _raise_file_limit() -> int:
    """Return the number of files that the server may open, after raising it as far as needed and allowed."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    limit = MAX_OPEN_FILES if hard == resource.RLIM_INFINITY else min(hard, MAX_OPEN_FILES)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, limit), hard))
    return limit
