"""Find the letters that a search could miss, so that a page can say so and an action never skips them silently.

Text and payload searches read each letter's masked search entry, which workers build in the background (see
`letters.search_index`). A letter is *unindexed* until its entry is ready, and *unsearchable* if its payload is hidden
or too large.
"""

import time
from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime

from django.core.exceptions import ValidationError
from django.db.models import QuerySet, TextChoices
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from deadletters.base.filters import LetterFilter
from deadletters.letters import search_index
from deadletters.letters.queries import payload_search, text_search
from deadletters.letters.queries.listing import count_capped, get_search_seconds, get_search_text, select_matching
from deadletters.models import (
    DeadLetter,
    LetterSearchEntry,
)

MAX_UNINDEXED = 1_000
"""The maximum number of unindexed letters that `select_for_action` masks and searches by itself."""


class Omission(TextChoices):
    """Why a page may lack letters that match. See `pages.LetterPage.skipped_messages`."""

    SCAN = "scan", gettext_lazy("Only the newest %(limit)s letters were checked. Add until: to check older letters.")
    INDEX = "index", gettext_lazy("Some letters are still being indexed and were not searched.")
    HIDDEN = "hidden", gettext_lazy("Some payloads are hidden or too large, and were not fully searched.")
    DEADLINE = "deadline", gettext_lazy("The search reached its time limit, so older letters were not searched.")


def find_omissions(filters: LetterFilter, now: datetime) -> list[Omission]:
    """Return the reasons why a filter's search may miss letters: some are not indexed yet, or are unsearchable."""
    # With a cap of 0, each count stops at the first letter.
    return list_omissions(count_unindexed(filters, now, 0), count_unsearchable(filters, now, 0))


def count_unindexed(filters: LetterFilter, now: datetime, cap: int) -> int:
    querysets = _get_unindexed(filters, now) if filters.reads_payloads or filters.q else ()
    return count_capped(querysets, cap, is_search=True) if querysets else 0


def count_unsearchable(filters: LetterFilter, now: datetime, cap: int) -> int:
    """Count the letters that a payload search may have missed, because their payloads are hidden or too large."""
    # With a `searchable` term, the user has already chosen what happens to such letters.
    if not filters.reads_payloads or filters.searchable:
        return 0
    querysets = select_matching(replace(filters, searchable="no"), now=now, include_recovered=True)
    return count_capped(querysets, cap, is_search=True)


def list_omissions(unindexed: int, unsearchable: int) -> list[Omission]:
    skipped = []
    if unindexed:
        skipped.append(Omission.INDEX)
    if unsearchable:
        skipped.append(Omission.HIDDEN)
    return skipped


def select_for_action(
    filters: LetterFilter, *, now: datetime, include_recovered: bool = False
) -> Sequence[QuerySet[DeadLetter]]:
    """Return all letters that match a filter as disjoint querysets, or raise an error if some might be missed.

    An action must not silently skip letters that a search could not read. During an incident, however, there are always
    new letters that are not indexed yet. This function therefore masks and searches up to `MAX_UNINDEXED` of them
    itself. See `select_matching` for `include_recovered`.

    Raises:
        ValidationError: The search covers too many unindexed letters, or payloads that are hidden or too large.
    """
    text = get_search_text(filters)
    if not (filters.reads_payloads or text):
        return select_matching(filters, now=now, include_recovered=include_recovered)
    # Build the missing search entries in memory, unless there are too many.
    unindexed = _get_unindexed(filters, now, include_recovered=include_recovered)
    unindexed_ids = [pk for letters in unindexed for pk in letters.values_list("pk", flat=True)[: MAX_UNINDEXED + 1]]
    entries = []
    if len(unindexed_ids) <= MAX_UNINDEXED:
        entries = list(search_index.build_entries(unindexed_ids, time.monotonic() + get_search_seconds()))
    # The search is incomplete if any of these letters still has no entry. Letters that were just deleted do not matter.
    ids_without_entry = set(unindexed_ids) - {entry.pk for entry in entries}
    if DeadLetter.objects.filter(pk__in=ids_without_entry).exists():
        message = _("Some letters are still being indexed, so the search is incomplete. Try again later.")
        raise ValidationError(message, code="not_indexed")

    def select(terms: LetterFilter) -> list[QuerySet[DeadLetter]]:
        """Return the indexed letters that match `terms`, and the unindexed letters whose new entries match."""
        indexed = select_matching(terms, now=now, include_recovered=include_recovered)
        querysets = [letters.exclude(pk__in=unindexed_ids) for letters in indexed]
        if matched_ids := [entry.pk for entry in entries if _match_entry(entry, terms, text)]:
            candidates = select_matching(_without_search(terms, text), now=now, include_recovered=include_recovered)
            querysets += [letters.filter(pk__in=matched_ids) for letters in candidates]
        return querysets

    # Refuse if a hidden or oversized payload might match, unless the user has given a `searchable` term.
    needs_all_payloads = filters.reads_payloads and not filters.searchable
    if needs_all_payloads and count_capped(select(replace(filters, searchable="no")), 0, is_search=True):
        message = _("Some payloads are hidden or too large to search. Add the filter searchable:yes to leave them out.")
        raise ValidationError(message, code="not_searchable")
    return select(filters)


def _without_search(filters: LetterFilter, text: str) -> LetterFilter:
    """Return the filter without its payload search and its text search.

    `filters.q` is kept if it is an ID lookup. `text`, the result of `get_search_text`, is empty in that case.
    """
    return replace(filters, payload="", attribute="", searchable="", q="" if text else filters.q)


def _match_entry(entry: LetterSearchEntry, filters: LetterFilter, text: str) -> bool:
    """Return True if an unsaved search entry contains the search `text` and matches the filter's payload terms."""
    has_text = any(needle in (entry.text or "") for needle in text_search.get_needles(text))
    return has_text and (not filters.reads_payloads or payload_search.match_entry(entry, filters))


def _get_unindexed(
    filters: LetterFilter, now: datetime, *, include_recovered: bool = True
) -> Sequence[QuerySet[DeadLetter]]:
    """Return the letters that match a filter's non-search terms, but cannot be searched until they are indexed."""
    if not search_index.has_stale_rows(LetterSearchEntry):
        return []
    text = get_search_text(filters)
    if not (filters.reads_payloads or text):
        return []
    querysets = select_matching(_without_search(filters, text), now=now, include_recovered=include_recovered)
    return [letters.filter(pk__in=search_index.get_stale(LetterSearchEntry).values("pk")) for letters in querysets]
