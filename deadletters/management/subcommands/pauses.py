"""The `pause`, `resume` and `pauses` subcommands, for the built-in queues and for the recovery of letters.

For example: `pause recovery`, `pause inbox billing.ChargeCard` or `resume outbox`. Repeating a pause or a resume
succeeds and changes nothing, so that a deploy script can safely be run again.
"""

from argparse import ArgumentParser
from collections.abc import Callable
from typing import Any

from django.core.exceptions import ValidationError

from deadletters.base.exceptions import AlreadyPaused, error_message
from deadletters.base.fields import parse_iso_time
from deadletters.exports.pauses import MAX_PAUSES, PAUSE, PAUSE_CHANGE, QUEUES, RECOVERY_PAUSE_CHANGE, list_pauses
from deadletters.live_queues import pauses
from deadletters.live_queues.queries.pauses import get_kind
from deadletters.management.subcommands.base import SUCCESS, Context, UsageError, add_subcommand, parse_non_empty
from deadletters.management.subcommands.options import add_comment_option
from deadletters.recovery import pausing
from queues.store.controls import database_now

Handler = Callable[[Context], int]
SCOPE_NOUNS = {"inbox": "message type", "outbox": "destination", "perspectives": "perspective"}
"""What the `name` argument means for each queue, for the help texts. `pause outbox NAME` pauses a destination."""


def register(subparsers: Any) -> None:
    add_subcommand(subparsers, "pauses", handle_list, "list the pauses of recovery and of the queues")
    for parser in _add_targets(subparsers, "resume", handle_resume_recovery, handle_resume_queue):
        parser.add_argument("--force", action="store_true", help="also end a pause that another user made")
    _recovery, *queues = _add_targets(subparsers, "pause", handle_pause_recovery, handle_pause_queue)
    for parser in queues:
        parser.add_argument("--until", metavar="TIME", type=parse_non_empty, help="end time, such as 2026-01-31T12:00Z")
        parser.add_argument("--allow-unknown", action="store_true", help="pause even if the name is unknown")


def _add_targets(subparsers: Any, verb: str, for_recovery: Handler, for_queue: Handler) -> list[ArgumentParser]:
    """Add the subcommand `verb` ("pause" or "resume"), with a nested subcommand for recovery and for each queue.

    Returns:
        The parsers of the nested subcommands: first the parser for recovery, and then one for each queue.
    """
    command = subparsers.add_parser(verb, help=f"{verb} all recovery, or a built-in queue")
    targets = command.add_subparsers(metavar="TARGET", required=True)
    recovery = add_subcommand(targets, "recovery", for_recovery, f"{verb} all recovery")
    recovery.add_argument("--source", action="append", type=parse_non_empty, help="only this source; can be repeated")
    add_comment_option(recovery)
    parsers = [recovery]
    for queue, noun in SCOPE_NOUNS.items():
        parser = add_subcommand(targets, queue, for_queue, f"{verb} the {queue}, or one {noun}")
        parser.add_argument("name", nargs="?", type=parse_non_empty, help=f"the {noun} (default: all)")
        parser.set_defaults(queue=QUEUES[queue])
        add_comment_option(parser)
        parsers.append(parser)
    return parsers


def handle_list(context: Context) -> int:
    rows = list_pauses(database_now())
    for pause in map(PAUSE.serialize, rows[:MAX_PAUSES]):
        until = f" until {pause['until']}" if pause["until"] else ""
        scope = f"{pause['target']} {pause['name'] or '(all)'}"
        context.write_result(
            pause, f"{scope}: by {pause['paused_by']} since {pause['paused_at']}{until}  {pause['comment']}"
        )
    if not rows:
        context.write_message("Nothing is paused.")
    elif len(rows) > MAX_PAUSES:
        context.write_message(f"Only {MAX_PAUSES:,} pauses are listed.")
    return SUCCESS


def handle_pause_recovery(context: Context) -> int:
    result = pausing.pause(user=context.user, sources=context.options.source or (), reason=context.options.comment)
    context.write_result(RECOVERY_PAUSE_CHANGE.serialize(result), result.message)
    return SUCCESS


def handle_resume_recovery(context: Context) -> int:
    options = context.options
    result = pausing.resume(
        user=context.user, sources=options.source or (), reason=options.comment, force=options.force
    )
    return _write_change(context, result.message, is_changed=result.is_changed)


def handle_pause_queue(context: Context) -> int:
    options = context.options
    name = options.name or ""
    until = parse_iso_time(options.until or "")
    try:
        pauses.pause(
            user=context.user,
            source=options.queue,
            # Pause one message type, destination or perspective, or the whole queue if `name` is empty.
            kind=get_kind(options.queue, name),
            value=name,
            reason=options.comment,
            until=until,
            allow_unknown=options.allow_unknown,
        )
    except AlreadyPaused:
        return _write_change(context, "This is already paused. The existing pause was not changed.", is_changed=False)
    except ValidationError as error:
        if any(field_error.code == pauses.UNKNOWN_NAME for field_error in error.error_dict.get("value", ())):
            raise UsageError(f"{error_message(error)} Pass --allow-unknown to pause it anyway.") from error
        raise
    return _write_change(context, "Paused. Messages that are being handled will finish.", is_changed=True)


def handle_resume_queue(context: Context) -> int:
    options = context.options
    result = pauses.resume_scope(
        user=context.user, source=options.queue, value=options.name or "", reason=options.comment, force=options.force
    )
    return _write_change(context, result.message, is_changed=result.is_changed)


def _write_change(context: Context, message: str, *, is_changed: bool) -> int:
    context.write_result(PAUSE_CHANGE.serialize(is_changed=is_changed, message=message), message)
    return SUCCESS
