"""The `run-now` subcommand, which sends an entry of Celery beat once."""

from typing import Any

from django.core.management.base import CommandError

from deadletters.base.labels import display_name
from deadletters.common.scheduled_runs import clean_name
from deadletters.common.text import escape_controls
from deadletters.management.subcommands.base import SUCCESS, Context, UsageError, add_subcommand, parse_non_empty
from deadletters.management.subcommands.options import add_comment_option
from deadletters.monitoring.schedules import run_now, sending
from deadletters.monitoring.schedules.status import Status, list_statuses
from queues.store.controls import database_now


def register(subparsers: Any) -> None:
    parser = add_subcommand(subparsers, "run-now", handle_run_now, "send an entry of Celery beat once")
    parser.add_argument("name", type=parse_non_empty, help="the key in beat_schedule, or the periodic task's name")
    add_comment_option(parser)


def handle_run_now(context: Context) -> int:
    now = database_now()
    status = _choose(list_statuses(now), context.options.name)
    schedule = status.entry.schedule
    run_now.authorize(context.user, schedule)
    sending.load_call(status.entry)  # Refuse before asking.
    version = run_now.get_version(schedule)
    last_success = status.last_success_at.isoformat(timespec="seconds") if status.last_success_at else "none recorded"
    context.write_message(f"Last success: {last_success}")
    for warning in run_now.list_warnings(status, now):
        context.write_message(f"Warning: {warning}")
    name = display_name(schedule.name)
    context.confirm(f"Send “{name}” once?")
    result = run_now.send_entry(status, version=version, user=context.user, reason=context.options.comment)
    if not result.is_sent:
        raise CommandError(escape_controls(result.message))
    context.write_result({"name": name, "message": result.message}, result.message)
    return SUCCESS


def _choose(statuses: list[Status], name: str) -> Status:
    """Return the entry with this name. If several apps use the name, prefer the entry that this process can send."""
    named = [status for status in statuses if status.entry.schedule.name == clean_name(name)]
    if not named:
        raise UsageError(f"There is no entry “{display_name(name)}”. Beat reports its entries when it starts.")
    reasons = sending.explain_unavailable(status.entry for status in named)
    available = [status for status, reason in zip(named, reasons, strict=True) if not reason]
    if len(available) > 1:
        raise UsageError("Both beat_schedule and a periodic task have this name. Use the Schedules tab.")
    return (available or named)[0]
