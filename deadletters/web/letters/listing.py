"""The list of dead letters."""

from dataclasses import replace
from typing import Any

from django.core.exceptions import ValidationError
from django.http import HttpRequest, HttpResponse, QueryDict
from django.shortcuts import redirect, render
from django.utils import timezone
from django.views.decorators.http import require_safe

from deadletters.base import permissions
from deadletters.base.display.sections import load_section
from deadletters.base.exceptions import error_message
from deadletters.base.filters import SIZES, LetterFilter
from deadletters.base.filters.search import MAX_SEARCH, OFFERED_KEYS, SEARCH_FIELDS, format_search, parse_search
from deadletters.models import DeadLetter
from deadletters.triage.groups.queries.filter_objects import get_filter_objects
from deadletters.triage.letters.queries import counts, listing
from deadletters.triage.letters.queries.sources import check_source
from deadletters.web.common import cli_hints
from deadletters.web.common.decorators import require_permission
from deadletters.web.common.errors import invalid_request
from deadletters.web.common.http import get_list_url, wants_fragment
from deadletters.web.letters.rows import can_act
from deadletters.web.letters.saved_views import get_views_context

DEFAULT_FILTER = LetterFilter(status="open")
"""Applies when the URL has no query string. `?status=` lists every letter."""


@require_permission(permissions.VIEW)
@require_safe
def letter_list(request: HttpRequest) -> HttpResponse:
    """Show a page of letters, or status 400 with the errors of an invalid filter.

    The `search` parameter adds its terms to the other parameters, and redirects to the URL of the combined filter.
    """
    params = request.GET.copy()
    search = " ".join(params.pop("search", []))
    try:
        filters = parse_filters(params) if request.GET else DEFAULT_FILTER
    except ValidationError as exc:
        # Invalid terms cannot be shown as chips, so they move to the search input, where the user can correct them.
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
def new_count(request: HttpRequest) -> HttpResponse:
    """Count the matching letters that are newer than the `after` cursor. The list polls this."""
    try:
        filters = parse_filters(request.GET)
    except ValidationError as exc:
        return invalid_request(request, error_message(exc))
    if not wants_fragment(request):
        return redirect(get_list_url(filters))
    context = {"filters": filters, "count": listing.count_newer(filters, filters.after, now=timezone.now())}
    return render(request, "deadletters/letters/_new_letters.html", context)


@require_permission(permissions.VIEW)
@require_safe
def exact_count(request: HttpRequest) -> HttpResponse:
    """Count the matching letters without the usual cap. Without htmx, show the list with that count."""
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
    context: dict[str, Any] = {
        "filters": filters,
        "filter_objects": get_filter_objects(filters),
        "search": search.strip()[:MAX_SEARCH],
        "max_search": MAX_SEARCH,
        "search_fields": {key: SEARCH_FIELDS[name] for name, key in OFFERED_KEYS.items()},
        "error": error,
        **get_views_context(request, filters),
    }
    if error:
        return render(request, "deadletters/letters/list.html", context, status=400)

    now = timezone.now()
    page = listing.get_page(filters, now=now)

    def count_letters() -> counts.LetterCount:
        if listing.Omission.DEADLINE in page.skipped and not count_exactly:
            return replace(counts.count_rows(page.rows), total=len(page.rows) + 1, is_capped=True)
        if page.next is None and filters.after is None:
            return counts.count_rows(page.rows)
        return counts.count_letters(filters, now=now, exactly=count_exactly, querysets=page.querysets)

    context |= {
        "now": now,
        "page": page,
        "count": load_section("letters_count", count_letters),
        "has_letters": bool(page.rows) or DeadLetter.objects.exists(),
        "can_act": can_act(request.user),
        "page_sizes": SIZES,
        "commands": cli_hints.for_list(request, filters),
    }
    return render(request, "deadletters/letters/list.html", context)
