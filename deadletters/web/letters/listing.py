"""The list of dead letters."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any
from urllib.parse import parse_qsl, urlsplit

from django.core.exceptions import ValidationError
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect, render
from django.urls import reverse
from django.utils import timezone
from django.utils.translation import gettext as _
from django.views.decorators.http import require_safe
from django_htmx.http import push_url

from deadletters.core import permissions
from deadletters.core.exceptions import error_message
from deadletters.core.sections import Section, load_section
from deadletters.filters import (
    AGAIN,
    CAUSES,
    DISPOSITIONS,
    MAX_SEARCH,
    SIZES,
    SOURCES,
    STATUSES,
    LetterFilter,
    format_search,
    parse_search,
)
from deadletters.filters.letters import OTHER_SOURCES
from deadletters.groups.queries import filter_objects
from deadletters.letters.queries import counts, listing
from deadletters.letters.queries.counts import LetterCount
from deadletters.models import DeadLetter
from deadletters.web.common import cli_hints
from deadletters.web.common.decorators import require_permission
from deadletters.web.common.http import wants_fragment
from deadletters.web.common.params import reject_repeated_filters
from deadletters.web.common.session import NO_CHANGES, RecentlyChanged, pop_recently_changed
from deadletters.web.letters.saved_views import Tabs, read_views, tabs_of
from queues.core.outcomes import FailureReason

CHOICES: Mapping[str, Any] = {
    "statuses": tuple(STATUSES),
    "sources": (*SOURCES, OTHER_SOURCES),
    "sizes": SIZES,
    "reasons": tuple(reason.name.lower() for reason in FailureReason),
    "causes": tuple(CAUSES),
    "dispositions": tuple(DISPOSITIONS),
    "agains": tuple(AGAIN),
    "max_search": MAX_SEARCH,
}
"""What the form offers."""

RARE = (
    *("owner", "cause", "disposition", "again", "generation", "destination", "perspective"),
    *("stream", "group", "payload"),
)


@dataclass(frozen=True, kw_only=True)
class Asked:
    """What the address asks for; `error` where it is not understood.

    `typed` fills the form and `search` the box, with what was given even if it was not understood.
    """

    filters: LetterFilter = field(default_factory=LetterFilter)
    typed: Mapping[str, Any]
    search: str
    error: str = ""


@require_permission(permissions.VIEW)
@require_safe
def letter_list(request: HttpRequest) -> HttpResponse:
    """Show a page of the list; 400 with the reason for a filter that is not understood.

    A search leads to the address of the filter that it is: each filter has one.
    """
    asked = _asked(request)
    if asked.error:
        return _listed(request, {"page": None, "filters": asked.filters}, asked, status=400)
    if "search" in request.GET and not wants_fragment(request):
        return redirect(_address(request, asked.filters))
    stay = NO_CHANGES if wants_fragment(request) else pop_recently_changed(request)
    response = _listed(request, _page(request, asked, stay), asked)
    return push_url(response, _address(request, asked.filters))


@require_permission(permissions.VIEW)
@require_safe
def new_count(request: HttpRequest) -> HttpResponse:
    """Say how many letters died since the page was made; its rows stay where they are."""
    try:
        filters = filters_of(request)
    except ValidationError as exc:
        return HttpResponse(error_message(exc), status=400, content_type="text/plain")
    if not wants_fragment(request):
        return redirect(f"{reverse('deadletters:letter_list')}?{filters.query()}")
    now = timezone.now()
    context = {"filters": filters, "count": listing.count_newer(filters, filters.after, now=now), "now": now}
    return _render(request, "_newer.html", context)


@require_permission(permissions.VIEW)
@require_safe
def count(request: HttpRequest) -> HttpResponse:
    """Count to the end what the list counts up to a cap; without htmx the whole list with that count."""
    asked = _asked(request)
    if asked.error:
        return _listed(request, {"page": None, "filters": asked.filters}, asked, status=400)
    filters = asked.filters
    section = load_section("letters_count", lambda: counts.count_letters(filters, now=timezone.now(), exactly=True))
    if wants_fragment(request):
        return _render(request, "_count.html", {"filters": filters, "counted": section})
    return _listed(request, {**_page(request, asked), "counted": section}, asked)


def _asked(request: HttpRequest) -> Asked:
    given = request.GET.dict()
    if "search" not in given:
        try:
            filters = filters_of(request)
        except ValidationError as exc:
            return Asked(typed=given, search=format_search(given), error=error_message(exc))
        return Asked(filters=filters, typed=vars(filters), search=format_search(filters.terms))
    search = given["search"]
    try:
        reject_repeated_filters(request)
        layout = LetterFilter.parse({name: value for name, value in given.items() if name == "size"})
        if others := sorted(set(given) - {"search", "size"}):
            raise ValidationError(
                _("A search is the whole filter; “%(others)s” cannot stand beside it.") % {"others": others[0][:40]}
            )
        filters = _of_known_source(replace(parse_search(search), size=layout.size))
    except ValidationError as exc:
        return Asked(typed={}, search=search[:MAX_SEARCH], error=error_message(exc))
    return Asked(filters=filters, typed=vars(filters), search=format_search(filters.terms))


def _of_known_source(filters: LetterFilter) -> LetterFilter:
    """Return the filter; raises ValidationError where it names a source that no letter ever had: it is misspelt."""
    source = filters.source
    if source and source not in CHOICES["sources"] and not counts.has_source(source):
        raise ValidationError(
            _("No letter comes from “%(source)s”; known are %(known)s.")
            % {"source": source, "known": ", ".join(CHOICES["sources"])}
        )
    return filters


def _page(request: HttpRequest, asked: Asked, stay: RecentlyChanged = NO_CHANGES) -> dict[str, Any]:
    """Read the page, its count and what is above it.

    `stay`: letters whose rows stay on it for one look.
    """
    now, filters = timezone.now(), asked.filters
    rows: listing.LetterPage = listing.get_page(filters, now=now, retain=stay.ids)
    names = filter_objects.get_filter_objects(filters)
    page = rows
    parts = page.querysets if page else ()
    counted = _whole(rows, filters) or load_section(
        "letters_count", lambda: counts.count_letters(filters, now=now, querysets=parts)
    )
    is_empty = page is not None and not page.rows
    saved = read_views(request) if _renews_form(request, asked) else None
    any_letter = DeadLetter.objects.current().exists() if is_empty else True
    return {
        "filters": filters,
        "page": page,
        "stay": stay,
        "named": names,
        "counted": counted,
        "now": now,
        "saved": saved,
        "nothing_ever": any_letter is False,
    }


def _whole(rows: listing.LetterPage, filters: LetterFilter) -> Section[LetterCount] | None:
    """Count the rows of a first page that has no second one; None where there may be more."""
    if rows is None or rows.next is not None or filters.after is not None:
        return None
    return Section(name="letters_count", value=counts.count_rows(rows.matching))


def _listed(request: HttpRequest, shown: dict[str, Any], asked: Asked, *, status: int = 200) -> HttpResponse:
    """Render the list: the whole page, or its results, with the form where that has to follow."""
    is_fragment, renews_form = wants_fragment(request), _renews_form(request, asked)
    context = {
        **CHOICES,
        **shown,
        "typed": asked.typed,
        "search": asked.search,
        "error": asked.error,
        "is_rare": any(asked.typed.get(name) for name in RARE),
        "renews_form": is_fragment and renews_form,
        "views": _tabs(request, shown, asked) if renews_form else None,
        "commands": cli_hints.for_list(request, asked.filters),
    }
    return _render(request, "_results.html" if is_fragment else "list.html", context, status=status)


def _tabs(request: HttpRequest, shown: Mapping[str, Any], asked: Asked) -> Tabs:
    saved = shown.get("saved")
    if saved is None:
        saved = read_views(request)
    return tabs_of(request, asked.filters, saved)


def _renews_form(request: HttpRequest, asked: Asked) -> bool:
    return not wants_fragment(request) or not _is_same_filter(request, asked)


def _is_same_filter(request: HttpRequest, asked: Asked) -> bool:
    """Say whether the page is filtered so already: then what somebody is typing into its form is left alone."""
    if "search" in request.GET or asked.error:
        return False
    here = dict(parse_qsl(urlsplit(request.headers.get("HX-Current-URL", "")).query))
    return {name: value for name, value in here.items() if name not in ("after", "size")} == asked.filters.terms


def _address(request: HttpRequest, filters: LetterFilter) -> str:
    here = filters.query(after=str(filters.after or ""))
    return f"{request.path}?{here}" if here else request.path


def filters_of(request: HttpRequest) -> LetterFilter:
    """Return the filter in the address; raises ValidationError, also for one that is given twice."""
    return _of_known_source(LetterFilter.parse(request.GET))


def _render(request: HttpRequest, template: str, context: dict[str, Any], *, status: int = 200) -> HttpResponse:
    return render(request, f"deadletters/letters/{template}", context, status=status)
