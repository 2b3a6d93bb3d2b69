"""The `run-scheduled` subcommand: one pass of the recovery tasks that Celery beat normally triggers."""

from typing import Any

from deadletters.audit.log import authorize
from deadletters.core import permissions
from deadletters.groups import refingerprint
from deadletters.letters import search
from deadletters.management.subcommands.base import SUCCESS, Context, add_subcommand
from deadletters.policies import apply
from deadletters.recovery import builds, dispatcher, scheduler, timeouts


def register(subparsers: Any) -> None:
    description = "run the periodic recovery tasks once, without Celery"
    parser = add_subcommand(subparsers, "run-scheduled", handle_run_scheduled, description)
    parser.add_argument("--seconds", type=float, default=60, help="time limit for each task (default: %(default)s)")


def handle_run_scheduled(context: Context) -> int:
    authorize(context.user, permissions.RECOVER)
    seconds = context.options.seconds
    results = {
        "policy_updates": apply.process_updates(seconds=seconds).scanned,
        "scanned": scheduler.recover_due(seconds=seconds).scanned,
        "replays": builds.check(),
        "has_more": dispatcher.dispatch_runs(seconds),
        "timed_out": timeouts.sweep(),
    }
    refingerprint.update_groups()
    search.update_index(seconds)
    context.write_result(results, ", ".join(f"{name.replace('_', ' ')}: {value}" for name, value in results.items()))
    return SUCCESS
