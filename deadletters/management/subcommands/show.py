"""The `list` and `show` subcommands. Their output is masked, as in the dashboard."""

from collections.abc import Iterator, Mapping
from datetime import datetime
from itertools import islice
from typing import Any
from uuid import UUID

from django.utils import timezone

from deadletters.filters import Cursor, LetterFilter
from deadletters.letters.queries import listing
from deadletters.management.subcommands.base import SUCCESS, Context, add_subcommand
from deadletters.management.subcommands.options import (
    add_filter_options,
    add_limit_option,
    get_filter,
    get_limit,
)
from deadletters.reports import export_letters
from queues.core.json_text import RawJSON


def register(subparsers: Any) -> None:
    parser = add_subcommand(subparsers, "list", handle_list, "list dead letters, newest first")
    add_limit_option(parser, default=50, maximum=100_000)
    parser.add_argument("--after", metavar="CURSOR", default="", help="continue from the cursor of a previous listing")
    add_filter_options(parser, LetterFilter)

    parser = add_subcommand(subparsers, "show", handle_show, "show the details of a dead letter")
    parser.add_argument("id", metavar="ID", type=UUID, help="dead letter ID")


def handle_list(context: Context) -> int:
    """Print one line per letter. If there are more, print the cursor of the next page to stderr."""
    now = timezone.now()
    limit = get_limit(context.options)
    filters = get_filter(context.options, LetterFilter, after=context.options.after)
    rows = iter(export_letters.list_letters(filters=filters, user=context.user, limit=limit + 1, now=now))
    cursor = None
    for row in islice(rows, limit):
        cursor = Cursor(at=datetime.fromisoformat(row["dead_lettered_at"]), id=UUID(row["dead_letter_id"]))
        error = "(no error recorded)" if row["error"] is None else row["error"] or "(empty error)"
        line = f"{cursor.id}  {cursor.at:%Y-%m-%d %H:%M:%S}  {row['status']:<10}  {row['type']}  {error}"
        context.write_result(row, line)
    if next(rows, None):
        context.write_message(f"More letters match. Continue with --after={cursor}")
    if listing.is_waiting_for_index(filters):
        context.write_message("Some letters are still being indexed and were not searched.")
    if listing.is_scan_truncated(filters, now):
        context.write_message("Only the newest letters were searched, because this filter cannot use an index.")
    return SUCCESS


def handle_show(context: Context) -> int:
    letter = export_letters.show_letter(dead_letter_id=context.options.id, user=context.user)
    context.write_result(letter, "\n".join(_format_tree(letter)))
    return SUCCESS


def _format_tree(data: Any, indent: str = "") -> Iterator[str]:
    """Yield `name: value` lines for a mapping or list, indenting nested values."""
    for name, value in data.items() if isinstance(data, Mapping) else enumerate(data, 1):
        if isinstance(value, Mapping | list | tuple) and value:
            yield f"{indent}{name}:"
            yield from _format_tree(value, f"{indent}  ")
        elif value in (None, [], {}):
            yield f"{indent}{name}: -"
        else:
            text = value.text if isinstance(value, RawJSON) else str(value)
            yield f"{indent}{name}: " + text.replace("\n", f"\n{indent}  ")
