"""The command line: `python -m deadletters.standalone`, also installed as `deadletters`."""

import argparse
import os
import signal
import sys
from collections.abc import Sequence
from importlib.util import find_spec
from pathlib import Path
from types import FrameType
from typing import NoReturn

from deadletters.standalone.embedded.exceptions import StartupError, report_errors

EXTRA_MODULES = ("django_celery_beat", "environ", "granian", "whitenoise")
"""Modules that the `standalone` extra installs."""


def main(arguments: Sequence[str] | None = None) -> int:
    """Run a subcommand and return its exit code."""
    options = _parse_arguments(list(sys.argv[1:] if arguments is None else arguments))
    signal.signal(signal.SIGTERM, _exit_on_signal)
    signal.signal(signal.SIGINT, signal.default_int_handler)  # A shell's background jobs start with SIGINT ignored.
    try:
        return report_errors(lambda: _run_subcommand(options))
    except KeyboardInterrupt:
        return 130  # 128 + SIGINT, as a shell would report it.


def _run_subcommand(options: argparse.Namespace) -> int:
    _require_standalone_extra()
    # `run` is imported separately to save memory. Its process lives long, and needs neither the web server nor the ORM.
    if options.command == "run":
        from deadletters.standalone.run import run

        _override_variable("DEADLETTERS_PORT", options.port)
        _override_variable("DEADLETTERS_DATA_DIR", options.data_dir)
        return run()
    from deadletters.standalone import backups, commands, with_services

    match options.command:
        case "services":
            return with_services.run_with_services(options.argv, is_durable=options.durable)
        case "backup":
            backups.backup(options.file)
        case "restore":
            backups.restore(options.file)
        case "web":
            commands.web(bind=options.bind, port=options.port, workers=options.workers)
        case "worker":
            commands.worker(options.forwarded)
        case "beat":
            commands.beat(options.forwarded)
        case "migrate":
            commands.migrate()
        case "manage":
            commands.manage(options.forwarded)
    return 0


def _override_variable(name: str, option: object) -> None:
    """Put an option's value in the environment, where the child processes also read it."""
    if option is not None:
        os.environ[name] = str(option)
        os.environ.pop(f"{name}_FILE", None)  # It would take precedence.


def _require_standalone_extra() -> None:
    if not all(map(find_spec, EXTRA_MODULES)):
        raise StartupError("This command needs the `standalone` extra. In the repository: pip install '.[standalone]'")


def _exit_on_signal(signum: int, _frame: FrameType | None) -> NoReturn:
    """Raise SystemExit so that `finally` blocks stop the child processes."""
    raise SystemExit(128 + signum)


def _parse_port(text: str) -> int:
    if not (text.isdecimal() and 1 <= int(text) <= 65535):
        raise argparse.ArgumentTypeError(f"{text!r} is not an integer from 1 to 65535")
    return int(text)


def _parse_arguments(arguments: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="deadletters", description="A dashboard for dead letters.")
    commands = parser.add_subparsers(dest="command", required=True)
    run = commands.add_parser("run", help="start the database, broker, web server, worker and beat on this machine")
    run.add_argument("--port", type=_parse_port, help="the dashboard's port (default: DEADLETTERS_PORT or 8300)")
    run.add_argument(
        "--data-dir",
        metavar="DIRECTORY",
        help="where to keep the database, logs and secrets (default: DEADLETTERS_DATA_DIR, or else "
        "~/.local/share/deadletters on Linux, and /var/lib/deadletters as root); other commands, such as `backup`, "
        "need the same directory in DEADLETTERS_DATA_DIR",
    )

    commands.add_parser("migrate", help="create or upgrade the database schema")
    commands.add_parser("backup", help="dump the database to a file").add_argument("file", type=Path)
    commands.add_parser("restore", help="restore a dump into an empty database").add_argument("file", type=Path)

    web = commands.add_parser("web", help="serve the dashboard")
    web.add_argument("--bind", metavar="ADDRESS", help="IP address (default: DEADLETTERS_BIND or 127.0.0.1)")
    web.add_argument("--port", type=_parse_port, help="port (default: DEADLETTERS_PORT or 8300)")
    web.add_argument("--workers", type=int, default=1, help="number of processes (default: %(default)s)")

    forwarding = {
        "worker": "run a Celery worker; options are passed to `celery worker`",
        "beat": "send the periodic tasks; options are passed to `celery beat`",
        "manage": "run a Django management command, such as `createsuperuser`",
    }
    for name, description in forwarding.items():
        commands.add_parser(name, help=description)

    services = commands.add_parser(
        "services",
        help="run a command while PostgreSQL and Valkey are running",
        usage="deadletters services [--durable] -- COMMAND...",
    )
    services.add_argument("--durable", action="store_true", help="enable fsync even for a temporary database")
    services.add_argument("argv", nargs="+", metavar="COMMAND")

    if arguments and arguments[0] in forwarding:  # Skip argparse, which would reject the other program's options.
        return argparse.Namespace(command=arguments[0], forwarded=arguments[1:])
    return parser.parse_args(arguments)


if __name__ == "__main__":
    sys.exit(main())
