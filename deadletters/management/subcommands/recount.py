"""The `recount` subcommand."""

from typing import Any

from deadletters.audit import log
from deadletters.core import permissions
from deadletters.groups.recount import recount
from deadletters.management.subcommands.base import SUCCESS, Context, add_subcommand


def register(subparsers: Any) -> None:
    description = "repair the counts of groups, subjects and queues, such as after loading a partial fixture"
    add_subcommand(subparsers, "recount", handle_recount, description)


def handle_recount(context: Context) -> int:
    log.authorize(context.user, permissions.TRIAGE)
    corrected = recount()
    context.write_result({"corrected": corrected}, f"Corrected {corrected:,} counts.")
    return SUCCESS
