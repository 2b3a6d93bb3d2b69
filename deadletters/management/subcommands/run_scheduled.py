"""The `run-scheduled` subcommand: one pass of the periodic work, in place of Celery beat."""

from concurrent.futures import wait
from typing import Any

from deadletters.audit.log import authorize
from deadletters.core import permissions
from deadletters.management.subcommands.base import FAILURE, SUCCESS, Context, add_subcommand
from queues import periodic


def register(subparsers: Any) -> None:
    description = "run the periodic work once, without Celery; `queues drain` delivers the messages"
    add_subcommand(subparsers, "run-scheduled", handle_run_scheduled, description)


def handle_run_scheduled(context: Context) -> int:
    """Run each piece of periodic work that is neither disabled nor running elsewhere, and print its result."""
    for permission in (permissions.RECOVER, permissions.TRIAGE, permissions.PURGE):
        authorize(context.user, permission)
    periodic.wait_for_takeover()
    runs = periodic.run_due(everything=True, patience=periodic.get_patience())
    wait(runs.values(), timeout=periodic.MAX_RUN_SECONDS)
    exit_code = SUCCESS
    for name, run in runs.items():
        error = run.result() if run.done() else f"Not finished after {periodic.MAX_RUN_SECONDS} seconds."
        if error is not None:
            result = {"task": name, "success": not error, "error": error or None}
            context.write_result(result, f"{name}  {error or 'done'}")
        if error:
            exit_code = FAILURE
    return exit_code
