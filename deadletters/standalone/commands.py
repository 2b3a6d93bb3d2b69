"""The processes of a deployment: `deadletters web`, `worker`, `beat`, `migrate` and `manage`."""

import os
import sys
from collections.abc import Sequence
from pathlib import Path

import django
from django.conf import settings
from django.core.management import execute_from_command_line

from deadletters.standalone import prepare, server
from deadletters.standalone.embedded.exceptions import StartupError
from deadletters.standalone.environment import (
    DEMO_QUEUE,
    check_port,
    env,
    get_bind_address,
    get_port,
    is_demo_enabled,
)
from queues.workers.targets import list_celery_queues


def web(*, bind: str | None, port: int | None, workers: int) -> None:
    """Serve the dashboard until SIGINT or SIGTERM. The server starts even if the database is down."""
    _require("DATABASE_URL", "CELERY_BROKER_URL", "DEADLETTERS_SECRET_KEY")
    address = get_bind_address(bind)
    port = port or get_port()
    check_port(address, port)
    if workers > 1:  # Halve the default number of threads per process, because each can hold a database connection.
        os.environ.setdefault("DEADLETTERS_WEB_THREADS", "12")
    prepare.load_settings()
    django.setup()
    prepare.collect_static(Path(settings.STATIC_ROOT))
    server.serve(address, port, workers)


def worker(arguments: Sequence[str]) -> None:
    """Run a Celery worker, by default for all the dashboard's queues. `arguments` are passed to `celery worker`."""
    _require("DATABASE_URL", "CELERY_BROKER_URL")
    prepare.load_settings()
    demo_queues = [DEMO_QUEUE] if is_demo_enabled() else []
    if env.text("DEADLETTERS_APPS") or env.text("DEADLETTERS_SETTINGS"):  # Their handlers may name further queues.
        django.setup()
    queues = ",".join(list_celery_queues() + demo_queues)
    defaults = ["--queues", queues, "--hostname", f"worker-{os.getpid()}@%h", "--without-mingle", "--without-gossip"]
    _exec_celery("worker", *defaults, *arguments)


def beat(arguments: Sequence[str]) -> None:
    """Run Celery beat."""
    _require("DATABASE_URL", "CELERY_BROKER_URL")
    prepare.load_settings()
    _exec_celery("beat", *arguments)


def migrate() -> None:
    """Apply the migrations. If several hosts run this at once, they take turns."""
    _require("DATABASE_URL", "CELERY_BROKER_URL")
    prepare.load_settings()
    django.setup()
    prepare.migrate()


def manage(arguments: Sequence[str]) -> None:
    """Run a management command. Without DATABASE_URL, it uses the database of a running `deadletters run`."""
    prepare.load_settings()
    execute_from_command_line(["deadletters manage", *arguments])


def _require(*variables: str) -> None:
    """Raise StartupError if any of the environment variables is unset."""
    if missing := [name for name in variables if not env.text(name)]:
        raise StartupError(f"Set {' and '.join(missing)}, or use `deadletters run` to run everything on this machine.")


def _exec_celery(*arguments: str) -> None:
    """Replace this process with Celery, which then receives signals directly. `--quiet` omits the banner."""
    command = [sys.executable, "-m", "celery", "--quiet", "--app", "deadletters.standalone", *arguments]
    os.execv(sys.executable, command)  # noqa: S606
