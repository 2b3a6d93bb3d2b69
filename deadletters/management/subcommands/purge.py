"""The `purge` subcommand."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from datetime import datetime
from typing import Any
from uuid import UUID

from django.template.defaultfilters import pluralize
from django.utils import timezone

from deadletters.audit.log import authorize
from deadletters.core import permissions
from deadletters.filters import LetterFilter
from deadletters.letters import services
from deadletters.letters.queries import listing
from deadletters.letters.services.purge import MAX_PURGED
from deadletters.management.subcommands.base import FAILURE, SUCCESS, Context, add_subcommand
from deadletters.management.subcommands.options import (
    add_comment_option,
    add_selection_options,
    get_selection_filter,
)

COUNT_CAP = 1_000_000
"""Maximum number of letters counted for the confirmation prompt."""


def register(subparsers: Any) -> None:
    parser = add_subcommand(subparsers, "purge", handle_purge, "permanently delete dead letters; audit entries remain")
    parser.add_argument("--unblock-streams", action="store_true", help="unblock streams that the letters are blocking")
    add_comment_option(parser, required=True)
    add_selection_options(parser)


def handle_purge(context: Context) -> int:
    """Purge with one transaction per batch, and report each letter that could not be purged."""
    authorize(context.user, permissions.PURGE)
    options = context.options
    filters = get_selection_filter(options)
    batches: Iterator[Sequence[UUID]]
    if filters is None:
        count = len(options.ids)
        batches = (options.ids[start : start + MAX_PURGED] for start in range(0, count, MAX_PURGED))
    else:
        now = timezone.now()
        count = listing.count(filters, COUNT_CAP, now=now)
        batches = _iter_matching_ids(filters.frozen_at(now), now)
        context.write_message(filters.describe())
    context.confirm(f"Permanently delete {count:,} dead letter{pluralize(count)}?")

    purged = skipped = 0
    for batch in batches:
        result = services.purge_letters(
            user=context.user, dead_letter_ids=batch, reason=options.comment, let_streams_go=options.unblock_streams
        )
        purged += result.purged
        skipped += len(result.refused)
        for letter_id, reason in result.refused.items():
            context.write_message(f"{letter_id}  {reason}")
    context.write_result({"purged": purged, "skipped": skipped}, f"{purged:,} purged, {skipped:,} skipped.")
    return FAILURE if skipped else SUCCESS


def _iter_matching_ids(filters: LetterFilter, now: datetime) -> Iterator[Sequence[UUID]]:
    while rows := listing.get_rows(filters, MAX_PURGED, now=now):
        filters = replace(filters, after=listing.get_cursor(rows[-1]))
        yield [row.letter.dead_letter_id for row in rows]
