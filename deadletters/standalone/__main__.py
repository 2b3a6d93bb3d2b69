"""The command line: `python -m deadletters.standalone`, also installed as `deadletters`."""

import argparse
import signal
import sys
from collections.abc import Sequence
from pathlib import Path
from types import FrameType
from typing import NoReturn

from deadletters.standalone.embedded.exceptions import PATH_ERRNOS, StartupError, path_error
from deadletters.standalone.run import run
from deadletters.standalone.with_services import run_with_services

RUN_HELP = "start the database, broker, web server, Celery worker, Celery beat and demo"
SERVICES_HELP = "run a command while PostgreSQL and Valkey are running"


def main(arguments: Sequence[str] | None = None) -> int:
    """Run a subcommand and return its exit code."""
    options = _build_parser().parse_args(arguments)
    signal.signal(signal.SIGTERM, _exit_on_signal)
    signal.signal(signal.SIGINT, signal.default_int_handler)  # a shell's background jobs start with it ignored
    try:
        return run() if options.command == "run" else run_with_services(options.argv, is_durable=options.durable)
    except StartupError as exc:
        sys.stderr.write(f"{exc}\n")
        return 1
    except OSError as exc:
        if exc.errno not in PATH_ERRNOS:
            raise
        sys.stderr.write(f"{path_error(Path(exc.filename or 'the data directory'), exc)}\n")
        return 1
    except KeyboardInterrupt:
        return 130


def _exit_on_signal(signum: int, _frame: FrameType | None) -> NoReturn:
    """Raise SystemExit so that `finally` blocks stop the child processes."""
    raise SystemExit(128 + signum)


def _build_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="deadletters", description="A dashboard for dead letters.")
    commands = parser.add_subparsers(dest="command", required=True)
    commands.add_parser("run", help=RUN_HELP)
    services = commands.add_parser(
        "services", help=SERVICES_HELP, usage="deadletters services [--durable] -- COMMAND..."
    )
    services.add_argument("--durable", action="store_true", help="enable fsync even for a temporary database")
    services.add_argument("argv", nargs="+", metavar="COMMAND")
    return parser


if __name__ == "__main__":
    sys.exit(main())
