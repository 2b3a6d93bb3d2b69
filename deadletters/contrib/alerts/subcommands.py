"""The subcommand `check-alerts` of `manage.py dead_letters`."""

from typing import Any

from deadletters.audit import log
from deadletters.base import permissions
from deadletters.contrib.alerts import channels, services
from deadletters.management.subcommands.base import FAILURE, SUCCESS, Context, add_subcommand


def register(subparsers: Any) -> None:
    description = "check the alert rules and send notifications directly, which works even if no worker is running"
    add_subcommand(subparsers, "check-alerts", handle_check_alerts, description)


def handle_check_alerts(context: Context) -> int:
    log.authorize(context.user, permissions.TRIAGE)
    notified, failed = services.check_rules(channels.send)
    context.write_result({"notified": notified, "failed": failed}, f"{notified} sent, {failed} rule(s) failed.")
    return FAILURE if failed else SUCCESS
