"""The list of failure groups, one group, and its triage."""

import re
from collections.abc import Mapping
from datetime import datetime
from functools import partial
from typing import Any
from uuid import UUID

from django.contrib import messages
from django.core.exceptions import ValidationError
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect, render
from django.utils import timezone
from django.utils.translation import gettext as _
from django.views.decorators.http import require_POST, require_safe
from django_htmx.http import push_url, trigger_client_event

from deadletters.core import permissions, visits
from deadletters.core.exceptions import error_message
from deadletters.core.visits import record_visit
from deadletters.filters import (
    FACET_SORTS,
    GROUP_SORTS,
    GROUP_STATES,
    GROUPED_BY,
    SIZES,
    GroupFilter,
)
from deadletters.groups import services as group_services
from deadletters.groups.queries import facets, group_rows, listing, lookup, trends
from deadletters.letters import services
from deadletters.letters.queries import timeline
from deadletters.models import FailureGroup
from deadletters.web.common.decorators import require_permission
from deadletters.web.common.errors import error_response
from deadletters.web.common.http import wants_fragment
from deadletters.web.common.params import allow_params, check_timestamp, one_of
from deadletters.web.common.triage import TriageResult, submit_triage_form
from deadletters.web.groups import context as grouppage
from deadletters.web.groups.actions import version_of
from deadletters.web.groups.context import FIELDS, notes_context, status_context, triage_context

NEW_CAP = 100
"""Up to which number the groups are counted that are newer than a page."""

_ID = re.compile("[0-9a-f]{32}")


@require_permission(permissions.VIEW)
@require_safe
def group_list(request: HttpRequest) -> HttpResponse:
    """Show a page of the groups, or of letters by something else; 400 with the reason for a filter not understood."""
    template = "_results.html" if wants_fragment(request) else "list.html"
    context: dict[str, Any] = {"now": timezone.now(), "states": tuple(GROUP_STATES), "sizes": SIZES}
    try:
        filters = GroupFilter.parse(request.GET)
    except ValidationError as exc:
        context |= {
            "filters": GroupFilter(),
            "typed": request.GET.dict(),
            "error": error_message(exc),
            "tabs": GROUPED_BY,
        }
        return _render(request, template, context, status=400)
    context |= {"filters": filters, "typed": vars(filters), "tabs": GROUPED_BY}
    context |= _groups(request, filters) if filters.is_by_error else _tallies(filters)
    here = filters.query(after=str(filters.after or ""))
    return push_url(_render(request, template, context), f"{request.path}?{here}" if here else request.path)


def _groups(request: HttpRequest, filters: GroupFilter) -> Mapping[str, Any]:
    """Return the page of the groups and what their filter may be filled with."""
    now, is_page = timezone.now(), not wants_fragment(request)
    visit = record_visit(str(request.user.pk)) if is_page else None
    page = listing.get_page(
        filters, now=now, seen=visit.previous_at if visit else visits.get_previous_visit(request.user)
    )
    return {
        "visit": visit,
        "page": page,
        "sorts": tuple(GROUP_SORTS),
        "nothing_ever": page is not None and not page.rows and filters.is_empty and not filters.after,
        "suggestions": listing.get_suggestions(),
    }


def _tallies(filters: GroupFilter) -> Mapping[str, Any]:
    return {
        "tallies": facets.get_facet_page(filters),
        "sorts": FACET_SORTS,
    }


def _wrong_ids(given: str) -> str:
    rest, n = _ID.subn("", given)
    return _("must be the ids of the groups of one page") if rest or n > max(SIZES) else ""


@require_permission(permissions.VIEW)
@require_safe
@allow_params(shown=_wrong_ids, since=check_timestamp)
def rows(request: HttpRequest) -> HttpResponse:
    """Return the rows of a page as they are now, each in its old place, and how many groups are newer than the page."""
    if not wants_fragment(request):
        return redirect("deadletters:group_list")
    now, since = timezone.now(), request.GET.get("since")
    shown = [UUID(each) for each in _ID.findall(request.GET.get("shown", ""))]
    fresh = group_rows.build_rows(
        lookup.get_groups_with_notes(shown), now=now, seen=visits.get_previous_visit(request.user)
    )
    count = lookup.count_new(datetime.fromisoformat(since), NEW_CAP) if since else 0
    return _render(request, "_renewed.html", {"rows": fresh, "count": count, "cap": NEW_CAP, "now": now})


@require_permission(permissions.VIEW)
@require_safe
@allow_params(trend=one_of(trends.SPANS))
def group(request: HttpRequest, group_id: UUID) -> HttpResponse:
    """Show one group, by htmx how it stands; the id of one that was merged leads to the one that took its place."""
    try:
        found = lookup.get_group(group_id)
    except FailureGroup.DoesNotExist:
        return _no_such_group(request)
    if found.group_id != group_id:
        return redirect("deadletters:group_detail", found.group_id)
    context = grouppage.context(request, found)
    return _render(request, "_standing.html" if wants_fragment(request) else "group.html", context)


@require_permission(permissions.VIEW)
@require_safe
@allow_params()
def by_fingerprint(request: HttpRequest, fingerprint: str) -> HttpResponse:
    """Lead from a fingerprint to its group."""
    found = lookup.get_by_fingerprint(fingerprint.lower()) if "\x00" not in fingerprint else None
    return redirect("deadletters:group_detail", found.group_id) if found else _no_such_group(request)


@require_permission(permissions.TRIAGE)
@require_POST
def triage_group(request: HttpRequest, group_id: UUID) -> HttpResponse:
    """Save the triage form: 422 with what was typed when it cannot be kept, 409 when somebody was first."""
    try:
        found = lookup.get_group(group_id)
        change = partial(group_services.change_group, group_id=found.group_id, row_version=version_of(request.POST))
        answer = submit_triage_form(request, found, FIELDS, change=change, reload=partial(lookup.get_group, group_id))
    except FailureGroup.DoesNotExist:
        return _no_such_group(request)
    if answer.form:
        return _refused(request, answer)
    if wants_fragment(request):
        context = _triage_context(request, lookup.get_group(found.group_id)) | answer.success_context
        return trigger_client_event(_render(request, "_triaged.html", context), "group-triaged")
    answer.add_messages(request)
    return redirect("deadletters:group_detail", found.group_id)


@require_permission(permissions.TRIAGE)
@require_POST
def add_note(request: HttpRequest, group_id: UUID) -> HttpResponse:
    """Write a note on a group; 422 with what was typed when it cannot be kept."""
    text = request.POST.get("text", "")
    wrong: dict[str, str] = {}
    try:
        found = lookup.get_group(group_id)
        services.add_note(group_id=found.group_id, text=text, user=request.user)
    except FailureGroup.DoesNotExist:
        return _no_such_group(request)
    except ValidationError as exc:
        wrong = {"note_error": error_message(exc), "note_text": text}
    status = 422 if wrong else 200
    if wants_fragment(request):
        context = {**notes_context(request, found, notes=lookup.get_notes(found)), **wrong}
        return render(request, "deadletters/components/notes.html", context, status=status)
    if wrong:
        return _page(request, found, status=status, **wrong)
    messages.success(request, _("The note is written."))
    return redirect("deadletters:group_detail", found.group_id)


def _triage_context(request: HttpRequest, found: FailureGroup) -> dict[str, Any]:
    numbers = status_context(lookup.count_by_status(found) or {})
    return triage_context(request, found, timeline_of=timeline.for_group(found.group_id)) | numbers


def _refused(request: HttpRequest, answer: TriageResult[FailureGroup]) -> HttpResponse:
    if wants_fragment(request):
        context = {**_triage_context(request, answer.row), **answer.error_context}
        return _render(request, "_triage.html", context, status=answer.status)
    return _page(request, answer.row, status=answer.status, **answer.error_context)


def _page(request: HttpRequest, found: FailureGroup, *, status: int = 200, **more: Any) -> HttpResponse:
    context = grouppage.context(request, found)
    return _render(request, "group.html", {**context, **more}, status=status)


def _no_such_group(request: HttpRequest) -> HttpResponse:
    return error_response(request, "deadletters/groups/missing.html", _("There is no such group."))


def _render(request: HttpRequest, template: str, context: dict[str, Any], *, status: int = 200) -> HttpResponse:
    return render(request, f"deadletters/groups/{template}", context, status=status)
