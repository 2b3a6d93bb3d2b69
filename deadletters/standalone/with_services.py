"""`deadletters services`: start PostgreSQL and Valkey, run a command such as the tests, and stop the servers again."""

import os
import signal
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext
from pathlib import Path
from types import FrameType

from deadletters.standalone.embedded import processes
from deadletters.standalone.embedded.exceptions import StartupError
from deadletters.standalone.embedded.paths import DataPaths, data_dir
from deadletters.standalone.embedded.services import create_services, lock_data_dir, temporary_data_dir
from deadletters.standalone.environment import env, get_external_broker_url, get_external_database_url

SETTINGS = "deadletters.standalone.settings"


def run_with_services(argv: Sequence[str], *, is_durable: bool = False) -> int:
    """Run a command with DATABASE_URL and CELERY_BROKER_URL set, and return its exit code.

    A variable that is already set is kept. For each missing variable, an embedded PostgreSQL or Valkey server runs
    until the command ends. The servers' data goes in DEADLETTERS_DATA_DIR, or by default in a temporary directory.

    Args:
        argv: The command and its arguments.
        is_durable: Enable fsync even for temporary data, as benchmarks require.
    """
    configured = env.text("DEADLETTERS_DATA_DIR")
    data_context = nullcontext(data_dir(configured)) if configured else temporary_data_dir()
    with data_context as data, lock_data_dir(DataPaths(data=data)):
        services = create_services(
            DataPaths(data=data),
            database=not get_external_database_url(),
            broker=not get_external_broker_url(),
            durable=bool(configured) or is_durable,
        )
        try:
            services.start()
            return _run(argv, services.environment | {"DEADLETTERS_DATA_DIR": str(data)}, services.bin_dir)
        finally:
            services.stop()


def _run(argv: Sequence[str], environment: dict[str, str], bin_dir: Path | None) -> int:
    """Run the command with the additional `environment`, and PostgreSQL's `bin_dir` on PATH. Return its exit code."""
    environment = os.environ | environment
    if environment.get("DJANGO_SETTINGS_MODULE") == SETTINGS:
        del environment["DJANGO_SETTINGS_MODULE"]  # Importing `celery.py` set it. The command may want other settings.
    path = environment.get("PATH", os.defpath)
    if bin_dir is not None and str(bin_dir) not in path.split(os.pathsep):
        environment["PATH"] = f"{bin_dir}{os.pathsep}{path}"  # An older pg_dump would refuse to read this server.
    try:
        preexec_fn = processes.signal_on_parent_exit(signal.SIGTERM)
        process = subprocess.Popen(argv, env=environment, preexec_fn=preexec_fn)
    except FileNotFoundError:
        raise StartupError(f"Command not found: {argv[0]!r}.") from None
    except PermissionError:
        raise StartupError(f"The command {argv[0]!r} cannot be run.") from None
    with _forward_signals(process):
        code = process.wait()
    return code if code >= 0 else 128 - code  # Popen reports signal N as -N, and a shell as 128 + N.


@contextmanager
def _forward_signals(process: subprocess.Popen[bytes]) -> Iterator[None]:
    """Forward SIGTERM to `process` during the block. SIGINT is ignored, as the terminal sends it to `process` too."""

    def forward(signum: int, _frame: FrameType | None) -> None:
        process.send_signal(signum)

    previous_sigterm_handler = signal.signal(signal.SIGTERM, forward)
    previous_sigint_handler = signal.signal(signal.SIGINT, lambda *_: None)
    try:
        yield
    finally:
        signal.signal(signal.SIGTERM, previous_sigterm_handler)
        signal.signal(signal.SIGINT, previous_sigint_handler)
