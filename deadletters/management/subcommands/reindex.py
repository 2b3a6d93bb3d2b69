"""The `reindex` subcommand."""

from typing import Any

from deadletters.audit import log
from deadletters.core import permissions
from deadletters.letters import search
from deadletters.management.subcommands.base import FAILURE, SUCCESS, Context, add_subcommand


def register(subparsers: Any) -> None:
    description = "rebuild the masked search index now; workers do this by themselves when the masking rules change"
    parser = add_subcommand(subparsers, "reindex", handle_reindex, description)
    parser.add_argument("--pending", action="store_true", help="only index pending rows, such as after an interruption")
    parser.add_argument("--seconds", type=float, default=3600, help="time limit for indexing (default: %(default)s)")


def handle_reindex(context: Context) -> int:
    actor = log.authorize(context.user, permissions.TRIAGE)
    if not context.options.pending:
        log.record(actor=actor, action="reindex")
        search.clear_index()
    indexed = search.update_index(context.options.seconds)
    has_more = search.has_stale_rows()
    context.write_result({"indexed": indexed, "has_more": has_more}, f"Indexed {indexed:,} rows.")
    if has_more:
        context.write_message("Some rows are still pending. Run again with --pending, or leave them to the workers.")
    return FAILURE if has_more else SUCCESS
