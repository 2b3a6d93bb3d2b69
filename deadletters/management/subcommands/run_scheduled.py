"""The `run-scheduled` subcommand: one pass of the tasks that Celery beat normally sends."""

from collections.abc import Callable, Mapping
from typing import Any

import structlog
from celery import current_app
from django.core.management.base import CommandError

from deadletters.alerts.services import check_rules
from deadletters.audit.log import authorize
from deadletters.connectors import ConnectorError, importer
from deadletters.connectors.registry import get_connectors
from deadletters.core import permissions
from deadletters.management.subcommands.base import FAILURE, SUCCESS, Context, add_subcommand
from queues.core.redaction import mask_text
from queues.schedule import PERIODIC_TASKS
from queues.wakeups import DRAIN_TASK

log = structlog.get_logger(__name__)


def register(subparsers: Any) -> None:
    description = "run the periodic tasks once, without Celery; `queues drain` delivers the messages"
    add_subcommand(subparsers, "run-scheduled", handle_run_scheduled, description)


def handle_run_scheduled(context: Context) -> int:
    """Run every periodic task in this process, even if an earlier one fails, and print one result for each."""
    for permission in (permissions.RECOVER, permissions.TRIAGE, permissions.PURGE):
        authorize(context.user, permission)
    # These two tasks only log their failures, and the import task also needs a broker.
    replacements: Mapping[str, Callable[[], None]] = {
        "deadletters.import_letters": _import_letters,
        "deadletters.check_alerts": _check_alerts,
    }
    exit_code = SUCCESS
    for entry in PERIODIC_TASKS:
        if entry.task == DRAIN_TASK:  # `queues drain` polls by itself, and a slow handler must not delay the rest.
            continue
        message = None
        try:
            function = replacements.get(entry.task) or current_app.tasks[entry.task]
            function(*entry.args)
        except Exception as error:
            log.exception("periodic_task_failed", task=entry.task)
            message = mask_text(f"{type(error).__name__}: {error}")
            exit_code = FAILURE
        result = {"task": entry.name, "success": message is None, "error": message}
        context.write_result(result, f"{entry.name}  {message or 'done'}")
    return exit_code


def _import_letters() -> None:
    errors = []
    for connector in get_connectors().values():
        if connector.polls:
            try:
                importer.run_import(connector, seconds=importer.IMPORT_INTERVAL_SECONDS)
            except importer.ImportRunning:
                continue
            except ConnectorError as error:
                errors.append(f"{connector.name}: {error}")
    if errors:
        raise ConnectorError("; ".join(errors))


def _check_alerts() -> None:
    _notified, failed = check_rules()
    if failed:
        raise CommandError(f"{failed} alert rule(s) failed.")
