"""What dead letters are about: the subjects by type, and one subject."""

from typing import Any

from django.core.exceptions import ValidationError
from django.http import HttpRequest, HttpResponse
from django.shortcuts import render
from django.utils import timezone
from django.utils.translation import gettext as _
from django.views.decorators.http import require_safe
from django_htmx.http import push_url

from deadletters.core import permissions
from deadletters.core.exceptions import error_message
from deadletters.filters import SIZES, Cursor, LetterFilter, SubjectFilter
from deadletters.letters.queries import counts
from deadletters.models import RecoveryStatus
from deadletters.reports import subject_detail, subjects
from deadletters.web.common import cli_hints
from deadletters.web.common.decorators import require_permission
from deadletters.web.common.errors import error_response
from deadletters.web.common.http import wants_fragment
from deadletters.web.common.params import allow_params

MISSING = "deadletters/subjects/missing.html"
MAX_NAME = 1_000
"""Characters of a subject's type and of its id."""


@require_permission(permissions.VIEW)
@require_safe
def subject_list(request: HttpRequest) -> HttpResponse:
    """Show each type's first subjects, or a page of those that the filter names; 400 when it is not understood."""
    template = "_results.html" if wants_fragment(request) else "list.html"
    try:
        filters = SubjectFilter.parse(request.GET)
    except ValidationError as exc:
        wrong = {"filters": SubjectFilter(), "typed": request.GET.dict(), "error": error_message(exc), "sizes": SIZES}
        return _render(request, template, wrong, status=400)
    context: dict[str, Any] = {"filters": filters, "typed": vars(filters), "sizes": SIZES}
    if filters.is_empty and not filters.after:
        results: Any = subjects.get_top_subjects_by_type()
        context |= {"types": results}
    else:
        results = subjects.get_page(filters)
        context |= {"page": results}
    here = filters.query(after=str(filters.after or ""))
    return push_url(_render(request, template, context), f"{request.path}?{here}" if here else request.path)


@require_permission(permissions.VIEW)
@require_safe
@allow_params("type", "id", "after")
def subject(request: HttpRequest) -> HttpResponse:
    """Show one subject. Type and id stand in the query, which keeps every character; a path would not."""
    kind, identity = request.GET.get("type", ""), request.GET.get("id", "")
    if not kind or not _is_name(kind) or not _is_name(identity):
        return error_response(request, MISSING, _("A subject has a type and an id."))
    try:
        after = Cursor.parse(request.GET["after"]) if request.GET.get("after") else None
    except ValidationError as exc:
        return error_response(request, MISSING, error_message(exc), status=400, error=error_message(exc))
    filters = _list_of(kind, identity)
    counted = subject_detail.count_by_status(kind, identity)
    known = sum((counted).values())
    found = subject_detail.get_letter_page(kind, identity, after, total=known)
    shown = found.rows
    told = subject_detail.get_timeline(shown)
    streams = subject_detail.get_streams(shown)
    numbers = counted
    context = {
        "subject": {"type": kind, "id": identity},
        "counted": counted,
        "found": found,
        "told": told,
        "streams": streams,
        "after": after,
        "filters": filters,
        "now": timezone.now(),
        "opens": numbers.get(RecoveryStatus.PENDING, 0),
        "recoverable": counts.sum_statuses(numbers),
        "total": sum(numbers.values()),
        "commands": cli_hints.for_list(request, filters) if filters else (),
        "retry": request.get_full_path(),
    }
    return _render(request, "subject.html", context)


def _is_name(text: str) -> bool:
    try:
        text.encode()
    except UnicodeEncodeError:
        return False
    return len(text) <= MAX_NAME and "\x00" not in text


def _list_of(kind: str, identity: str) -> LetterFilter | None:
    """Return the filter of the letters about a subject; None for one that the list's filter cannot name."""
    try:
        filters = LetterFilter.parse({"subject": f"{kind}:{identity}"})
    except ValidationError:
        return None
    return filters if filters.subject_pair == (kind, identity) else None


def _render(request: HttpRequest, template: str, context: dict[str, Any], *, status: int = 200) -> HttpResponse:
    return render(request, f"deadletters/subjects/{template}", context, status=status)
