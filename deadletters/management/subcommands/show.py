"""The `list` and `show` subcommands. Their output is masked, as in the dashboard."""

from collections.abc import Iterator, Mapping
from datetime import datetime
from typing import Any
from uuid import UUID

from django.utils import timezone

from deadletters.base.filters import LetterFilter
from deadletters.common.json_text import RawJSON
from deadletters.exports import letters
from deadletters.letters.queries.omissions import Omission
from deadletters.management.subcommands.base import SUCCESS, Context, add_subcommand
from deadletters.management.subcommands.options import (
    add_filter_options,
    add_limit_option,
    get_filter,
    get_limit,
)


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
    # For each reason why the search has left letters out (an `Omission`), the message that tells the user.
    skipped: dict[str, str] = {}
    cursor = None
    for page, rows in letters.list_letters(filters=filters, user=context.user, limit=limit, now=now):
        skipped.update(page.skipped_messages)
        cursor = page.next
        for row in rows:
            failed_at = f"{datetime.fromisoformat(row['dead_lettered_at']):%Y-%m-%d %H:%M:%S}"
            error = row["error"]
            if error is None:
                error = "(no error recorded)"
            elif not error:
                error = "(empty error)"
            context.write_result(
                row, f"{row['dead_letter_id']}  {failed_at}  {row['status']:<10}  {row['type']}  {error}"
            )
    for message in skipped.values():
        context.write_message(message)
    if cursor:
        # If the search stopped at its time limit, it is unknown whether any older letters match.
        verb = "may match" if Omission.DEADLINE in skipped else "match"
        context.write_message(f"More letters {verb}. Continue with --after={cursor}")
    return SUCCESS


def handle_show(context: Context) -> int:
    letter = letters.show_letter(dead_letter_id=context.options.id, user=context.user)
    context.write_result(letter, list(format_tree(letter)))
    return SUCCESS


def format_tree(data: Any, indent: str = "") -> Iterator[str]:
    """Yield `name: value` lines for a mapping or list, indenting nested values."""
    items = data.items() if isinstance(data, Mapping) else enumerate(data, 1)
    for name, value in items:
        if isinstance(value, Mapping | list | tuple) and value:
            yield f"{indent}{name}:"
            yield from format_tree(value, f"{indent}  ")
        elif value in (None, [], {}):
            yield f"{indent}{name}: -"
        else:
            text = value.text if isinstance(value, RawJSON) else str(value)
            first_line, *other_lines = text.replace("\r\n", "\n").split("\n")
            yield f"{indent}{name}: {first_line}"
            yield from (f"{indent}  {line}" for line in other_lines)
