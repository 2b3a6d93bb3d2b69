"""The `purge` subcommand, which permanently deletes letters, selected by ID or by a filter."""

from collections.abc import Iterator, Sequence
from itertools import batched
from typing import Any

from django.db.models import QuerySet
from django.template.defaultfilters import pluralize

from deadletters.audit.log import authorize_ignoring_limits, authorize_selection
from deadletters.base import permissions
from deadletters.base.filters.fields import TimeField
from deadletters.base.source_permissions import describe_sources, get_allowed_sources
from deadletters.erasure.reports import classify
from deadletters.letters.queries import listing
from deadletters.letters.queries.released import ReleasedMessages, find_released_messages
from deadletters.letters.services.purge import MAX_PURGED, PurgeResult, purge_letters, purge_selection, select_for_purge
from deadletters.management.subcommands.base import FAILURE, SUCCESS, Context, add_subcommand
from deadletters.management.subcommands.options import (
    add_comment_option,
    add_selection_options,
    get_selection_filter,
)
from deadletters.models import DeadLetter

COUNT_CAP = 1_000_000
"""Maximum number of letters counted for the confirmation prompt."""


def register(subparsers: Any) -> None:
    description = (
        "permanently delete dead letters; open and held ones need their IDs or --status; "
        "for resolved ones, --until applies to the time of resolution; --until DATE keeps the letters of that day"
    )
    parser = add_subcommand(subparsers, "purge", handle_purge, description)
    parser.add_argument("--unblock-streams", action="store_true", help="unblock streams that the letters are blocking")
    add_comment_option(parser, required=True)
    add_selection_options(parser)


def handle_purge(context: Context) -> int:
    """Count the selected letters, ask for confirmation, and delete them with one transaction per batch.

    The command fails if any selected letter was skipped, for example because the user lacks permission for its source.
    """
    authorize_ignoring_limits(context.user, permissions.PURGE)
    options = context.options
    # Other commands read `--until DATE` as the end of that day. A purge cannot be undone, so it takes the cautious
    # reading, the start of the day, and keeps that day's letters.
    options.filter_until = TimeField().to_python(options.filter_until)
    filters = get_selection_filter(options)
    arguments = {"user": context.user, "reason": options.comment, "unblock_streams": options.unblock_streams}

    # `selection` is a list of querysets, which together contain the selected letters.
    matching = None if filters is None else select_for_purge(filters)
    selection = matching.letters if matching else [DeadLetter.objects.filter(pk__in=options.ids)]
    authorize_selection(context.user, permissions.PURGE, *selection)
    # The user's permission may be limited to some sources. Letters of other sources are skipped.
    sources = get_allowed_sources(context.user, permissions.PURGE)
    not_permitted = [] if sources.is_all else [letters.exclude(sources.as_filter()) for letters in selection]

    # `results` is lazy in both branches, so nothing is deleted before the user confirms.
    results: Iterator[PurgeResult]
    if matching is None:  # The letters are selected by ID.
        refused = {pk for letters in not_permitted for pk in letters.values_list("pk", flat=True)}
        ids = [pk for pk in options.ids if pk not in refused]
        count = len(ids)
        results = (purge_letters(dead_letter_ids=batch, **arguments) for batch in batched(ids, MAX_PURGED))
    else:
        count = listing.count_capped([letters.filter(sources.as_filter()) for letters in selection], COUNT_CAP)
        results = purge_selection(selection, **arguments)
        context.write_message(matching.filters.describe())
        # `unresolved` has the letters that match, but are kept because they are open, held or recovering.
        if matching.unresolved and (kept := listing.count_capped(matching.unresolved, COUNT_CAP)):
            advice = "To purge those, use --all with --status=open or --status=held."
            context.write_message(f"Keeping {kept:,} unresolved letter{pluralize(kept)}. {advice}")
    skipped = listing.count_capped(not_permitted, COUNT_CAP) if not_permitted else 0
    if skipped:
        source_names = describe_sources(sources.names or ())
        context.write_message(f"Leaving out {skipped:,}, because your permission is limited to: {source_names}.")
    released = _announce_released(context, selection)
    context.confirm(f"Permanently delete {count:,} dead letter{pluralize(count)}?")

    purged = 0
    for result in results:
        purged += result.purged
        skipped += len(result.skipped)
        for letter_id, reason in result.skipped.items():
            context.write_message(f"{letter_id}  {reason}")
    context.write_result({"purged": purged, "skipped": skipped}, f"{purged:,} purged, {skipped:,} skipped.", released)
    return FAILURE if skipped else SUCCESS


def _announce_released(context: Context, selection: Sequence[QuerySet[DeadLetter]]) -> ReleasedMessages | None:
    """Print and return a summary of the queued messages that the purge will allow to run.

    A dead letter can block the later messages of its stream. With `--unblock-streams`, purging the letter lets those
    messages run. Without that option, this function returns None.
    """
    if not context.options.unblock_streams:
        return None
    is_allowed = get_allowed_sources(context.user, permissions.PURGE).as_filter()
    # `classify` annotates each letter with a `code`: "purgeable", or the reason why a purge would skip it.
    purgeable = [classify(letters, unblock_streams=True).filter(is_allowed, code="purgeable") for letters in selection]
    if released := find_released_messages(*purgeable):
        context.write_message(released.describe_with_urls())
    return released
