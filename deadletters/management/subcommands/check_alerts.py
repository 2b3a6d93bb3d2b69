"""The `check-alerts` subcommand."""

from typing import Any

from deadletters.alerts import channels, services
from deadletters.audit.log import authorize
from deadletters.core import permissions
from deadletters.management.subcommands.base import FAILURE, SUCCESS, Context, add_subcommand


def register(subparsers: Any) -> None:
    description = "check the alert rules and send notifications directly, which works even if no worker is running"
    add_subcommand(subparsers, "check-alerts", handle_check_alerts, description)


def handle_check_alerts(context: Context) -> int:
    authorize(context.user, permissions.TRIAGE)
    notified, failed = services.check_rules(channels.send)
    context.write_result({"notified": notified, "failed": failed}, f"{notified} sent, {failed} rule(s) failed.")
    return FAILURE if failed else SUCCESS
