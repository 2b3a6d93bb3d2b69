"""The list of dead letters.

`letter_list` shows one page of the letters that match the filter in the query string. `poll` keeps that page up to
date, and `exact_count` gives the full total when the page shows a capped count.
"""

import re
from collections.abc import Iterable
from dataclasses import replace
from typing import Any
from urllib.parse import urlencode

from django.core.exceptions import ValidationError
from django.http import HttpRequest, HttpResponse, QueryDict
from django.shortcuts import redirect, render
from django.utils import timezone
from django.views.decorators.http import require_safe

from deadletters.base import permissions
from deadletters.base.digests import get_digest
from deadletters.base.display.sections import load_section
from deadletters.base.exceptions import error_message
from deadletters.base.filters import SIZES, LetterFilter
from deadletters.base.filters.pagination import Cursor
from deadletters.base.filters.search import MAX_SEARCH, OFFERED_KEYS, SEARCH_FIELDS, format_search, parse_search
from deadletters.groups.queries.filter_objects import get_filter_objects
from deadletters.letters.queries import counts, pages
from deadletters.letters.queries.autocomplete import expand_build
from deadletters.letters.queries.omissions import Omission
from deadletters.letters.queries.rows import get_newest_rows
from deadletters.letters.queries.sources import check_source
from deadletters.models import DeadLetter, RecoveryStatus
from deadletters.web.common.changes import get_letters_state
from deadletters.web.common.decorators import require_permission
from deadletters.web.common.errors import invalid_request
from deadletters.web.common.http import get_list_url, wants_fragment
from deadletters.web.common.polling import skip_unchanged
from deadletters.web.letters.rows import can_act
from deadletters.web.letters.saved_views import get_views_context

DEFAULT_FILTER = LetterFilter(status="open")
"""Applies when the URL has no query string. `?status=` lists every letter."""

_SHOWN_ROW = re.compile(r"([0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}):([0-9]{1,10})")
"""Matches "<letter UUID>:<row version>" in the X-Rows header, such as "123e4567-e89b-12d3-a456-426614174000:3"."""


@require_permission(permissions.VIEW)
@require_safe
def letter_list(request: HttpRequest) -> HttpResponse:
    """Show a page of letters. An invalid filter gives status 400 and shows its errors.

    The search bar submits its text in the `search` parameter. The view then adds that text to the current filter, and
    redirects to the URL of the combined filter.
    """
    params = request.GET.copy()
    search = " ".join(params.pop("search", []))
    try:
        filters = parse_filters(params) if request.GET else DEFAULT_FILTER
    except ValidationError as exc:
        # The page shows valid terms as removable chips. An invalid filter goes into the search input instead, where
        # the user can correct it.
        terms = {name: params.get(name, "") for name in params}
        return _render_list(request, LetterFilter(), search=f"{format_search(terms)} {search}", error=exc)
    if "search" not in request.GET:
        return _render_list(request, filters)
    try:
        return redirect(get_list_url(_add_search(filters, search)))
    except ValidationError as exc:
        return _render_list(request, filters, search=search, error=exc)


@require_permission(permissions.VIEW)
@require_safe
@skip_unchanged(lambda _request: get_letters_state())
def poll(request: HttpRequest) -> HttpResponse:
    """Return the rows of a list page that have changed, and offer a reload if the page is out of date.

    Rows are updated in place, and are never added, removed or reordered. Besides the page's filter, the request has:

    - `newest`, a query parameter with the cursor of the newest letter when the page was loaded. The response says how
      many matching letters have arrived since.
    - `seen`, a query parameter with a hash of the statuses and the total that the page shows.
    - `X-Rows`, a header with the "id:row_version" of each row on the page.
    """
    params = request.GET.copy()
    seen_digest = "".join(params.pop("seen", []))
    newest = "".join(params.pop("newest", []))
    try:
        filters = parse_filters(params)
        cursor = Cursor.parse(newest) if newest else None
    except ValidationError as exc:
        return invalid_request(request, error_message(exc))
    if not wants_fragment(request):
        return redirect(get_list_url(filters))
    now = timezone.now()
    shown_rows = _SHOWN_ROW.findall(request.headers.get("X-Rows", ""))
    shown_versions = dict(shown_rows[: max(SIZES)])  # No page has more rows than this.
    letters = DeadLetter.objects.filter(pk__in=list(shown_versions)).only("row_version", "recovery_status")
    changed_ids = [letter.pk for letter in letters if str(letter.row_version) != shown_versions[str(letter.pk)]]
    context = {
        "filters": filters,
        "now": now,
        # Only the first page reports new letters. Later pages have the pagination cursor `after`.
        "count": 0 if filters.after else pages.count_newer(filters, cursor, now=now),
        "is_outdated": seen_digest != _get_page_digest(letters, counts.read_counters(filters)),
        "rows": get_newest_rows(changed_ids, len(changed_ids)) if changed_ids else (),
        "can_act": bool(changed_ids) and can_act(request.user),
    }
    return render(request, "deadletters/letters/_poll.html", context)


def _get_page_digest(letters: Iterable[DeadLetter], count: counts.LetterCount | None) -> str:
    """Return a hash of the statuses of a page's letters and of the list's total, to detect an outdated page.

    `count` is None if the filter's total is too expensive to read on every poll.
    """
    return get_digest(sorted((letter.pk, letter.recovery_status) for letter in letters), count)


@require_permission(permissions.VIEW)
@require_safe
def exact_count(request: HttpRequest) -> HttpResponse:
    """Count all matching letters, whereas the list stops counting at a limit.

    An htmx request gets only the count. Other requests get the whole list page.
    """
    try:
        filters = parse_filters(request.GET)
    except ValidationError as exc:
        return invalid_request(request, error_message(exc))
    if not wants_fragment(request):
        return _render_list(request, filters, count_exactly=True)
    count = load_section("letters_count", lambda: counts.count_letters(filters, now=timezone.now(), exactly=True))
    return render(request, "deadletters/letters/_count.html", {"filters": filters, "count": count})


def parse_filters(params: QueryDict) -> LetterFilter:
    """Parse the list's query string. Raises ValidationError, also for an unknown source."""
    filters = LetterFilter.parse(params)
    check_source(filters.source)
    return filters


def _add_search(filters: LetterFilter, search: str) -> LetterFilter:
    """Add a search's terms to a filter, replacing terms with the same key. Raises ValidationError."""
    added = parse_search(search)
    if added.generation:
        added = replace(added, generation=expand_build(added.generation))
    # A pasted ID should find its letter whatever the list was showing.
    base = LetterFilter(size=filters.size) if added.exact_id else filters
    return parse_filters(QueryDict(base.query(**added.terms)))


def _render_list(
    request: HttpRequest,
    filters: LetterFilter,
    *,
    search: str = "",
    error: ValidationError | None = None,
    count_exactly: bool = False,
) -> HttpResponse:
    """Render a page of the list. With `error`, render the search bar and the error without letters, with status 400."""
    context: dict[str, Any] = {
        "filters": filters,
        "filter_objects": get_filter_objects(filters),
        "search": search.strip()[:MAX_SEARCH],
        "search_fields": {key: SEARCH_FIELDS[name] for name, key in OFFERED_KEYS.items()},
        "error": error,
        **get_views_context(request, filters),
    }
    if error:
        return render(request, "deadletters/letters/list.html", context, status=400)

    now = timezone.now()
    page = pages.get_page(filters, now=now)

    def count_letters() -> counts.LetterCount:
        # If the query for the page ran out of time, do not repeat it to count. Report "more than the rows shown".
        if Omission.DEADLINE in page.skipped and not count_exactly:
            return replace(counts.count_rows(page.rows), total=len(page.rows) + 1, is_capped=True)
        if page.next is None and filters.after is None:  # All matching letters are on this page.
            return counts.count_rows(page.rows)
        return counts.count_letters(filters, now=now, exactly=count_exactly, querysets=page.querysets)

    count = load_section("letters_count", count_letters)
    # `poll` must be able to compute the same digest. It never counts the letters for a total, but reads precomputed
    # counters. Those exist only for some filters, so leave the total out of the digest for any other filter.
    polled_count = count.value if counts.has_counters(filters) else None
    digest = _get_page_digest((row.letter for row in page.rows), polled_count)
    poll_params = urlencode({"newest": page.newest or "", "seen": digest})
    page_query = filters.query(after=str(filters.after or ""))
    context |= {
        "now": now,
        "poll_query": f"{poll_params}&{page_query}",
        "page": page,
        "count": count,
        "has_letters": bool(page.rows) or DeadLetter.objects.exists(),
        "can_act": can_act(request.user),
        "page_sizes": SIZES,
    }
    if filters.is_empty or filters.terms == DEFAULT_FILTER.terms:
        open_letters = DeadLetter.objects.filter(recovery_status=RecoveryStatus.PENDING)
        context["oldest"] = open_letters.only("dead_lettered_at").order_by("dead_lettered_at", "pk").first()
    return render(request, "deadletters/letters/list.html", context)
