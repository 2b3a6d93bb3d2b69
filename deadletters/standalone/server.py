"""Start the Granian web server.

HTTP keep-alive is off, so a client holds a connection only during a request. Any number of idle clients can therefore
use the server without exhausting its connections.
"""

import multiprocessing
import resource
import sys
from importlib import import_module

from django.conf import settings
from granian import Granian
from granian.constants import HTTPModes, Interfaces
from granian.http import HTTP1Settings

APPLICATION_MODULE = "deadletters.standalone.asgi"
MAX_OPEN_FILES = 10_240
"""The limit on open files that the server asks for. macOS allows no more, and many systems default to 1,024."""
BACKLOG = 4096
HEADER_SECONDS = 3
MAX_HEADER_BYTES = 64 * 1024
"""The size limit for a request's headers, which is twice nginx's limit.

With Granian's default limit, the headers of all connections together could take 3 GB of memory.
"""


def serve(address: str, port: int, workers: int = 1) -> None:
    """Serve the dashboard until SIGINT or SIGTERM."""
    import_module(APPLICATION_MODULE)  # Import before forking, so that Granian's processes share the memory.
    if sys.platform == "linux":  # By default, each of them would load its own copy. On macOS, forking is unsafe.
        multiprocessing.set_start_method("fork", force=True)
    Granian(
        f"{APPLICATION_MODULE}:application",
        address=address,
        port=port,
        interface=Interfaces.ASGINL,  # ASGI without lifespan events.
        workers=workers,
        backlog=BACKLOG,
        # The maximum number of connections per process. Each uses a file descriptor, so leave a quarter of the
        # descriptors for templates, static files and the database.
        backpressure=_raise_file_limit() * 3 // 4,
        http=HTTPModes.http1,  # To detect HTTP/2, Granian would wait for the first bytes without a timeout.
        # Close each connection after its response. With keep-alive, an idle timeout could close a connection just as
        # a proxy sends its next request.
        http1_settings=HTTP1Settings(
            keep_alive=False, header_read_timeout=HEADER_SECONDS * 1000, max_buffer_size=MAX_HEADER_BYTES
        ),
        websockets=False,
        respawn_failed_workers=True,
        workers_kill_timeout=30,
        log_dictconfig={"loggers": {}, **settings.LOGGING},
    ).serve()


def _raise_file_limit() -> int:
    """Let this process open `MAX_OPEN_FILES` files, or as many as the system allows. Return that limit."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    limit = MAX_OPEN_FILES if hard == resource.RLIM_INFINITY else min(hard, MAX_OPEN_FILES)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, limit), hard))
    return limit
