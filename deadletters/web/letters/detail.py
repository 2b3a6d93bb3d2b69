"""The page of one dead letter, and the parts of it that change."""

from collections.abc import Sequence
from datetime import UTC, datetime
from hashlib import sha256
from typing import Any
from urllib.parse import parse_qsl, urlencode
from uuid import UUID

from django.core.exceptions import ValidationError
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect, render
from django.urls import reverse
from django.utils import timezone
from django.utils.translation import gettext as _
from django.views.decorators.http import require_safe

from deadletters.core import permissions
from deadletters.core.exceptions import error_message
from deadletters.filters import LetterFilter
from deadletters.groups.queries import filter_objects, lookup
from deadletters.letters import services
from deadletters.letters.queries import related, streams, timeline
from deadletters.letters.queries.detail import LetterRecords, get_failure_json, get_letter, get_records
from deadletters.letters.services import edit
from deadletters.models import DeadLetter
from deadletters.policies.rules import available_actions
from deadletters.web.common import cli_hints
from deadletters.web.common.decorators import require_permission
from deadletters.web.common.errors import error_response
from deadletters.web.common.http import wants_fragment
from deadletters.web.common.params import allow_params, check_timestamp
from deadletters.web.common.triage import get_triage_form

NOTES, TIMELINE = "components/notes.html", "components/timeline.html"
WHOLE = "detail.html"
MAX_FILTERS = 50
IN, BEFORE = "in", "before"
"""Names in the address: the list from which the letter was opened, and before when its timeline is shown."""

FIELDS = ("owner", "muted_until", "muted_until_generation")


def _wrong_list(given: str) -> str:
    try:
        _read_list(given)
    except ValidationError as exc:
        return _("names a list that is not understood: %(why)s") % {"why": error_message(exc).rstrip(".")}
    return ""


@require_permission(permissions.VIEW)
@require_safe
@allow_params(**{IN: _wrong_list, BEFORE: check_timestamp})
def detail(request: HttpRequest, dead_letter_id: UUID) -> HttpResponse:
    """Show one dead letter; by htmx an older part of its timeline."""
    if wants_fragment(request) and BEFORE in request.GET:
        return fragment(request, dead_letter_id, TIMELINE)
    return whole(request, dead_letter_id)


@require_permission(permissions.VIEW)
@require_safe
@allow_params("seen", **{IN: _wrong_list})
def live(request: HttpRequest, dead_letter_id: UUID) -> HttpResponse:
    """Return what changes by itself while a letter is recovering: its state and its timeline."""
    if not wants_fragment(request):
        return redirect("deadletters:letter_detail", dead_letter_id)
    context = _context_of(request, dead_letter_id)
    if context is None:
        return no_such_letter(request)
    if request.GET.get("seen") == context["seen"]:
        return HttpResponse(status=204)
    return _render(request, "_live.html", context)


def whole(request: HttpRequest, dead_letter_id: UUID, *, status: int = 200, **more: Any) -> HttpResponse:
    return fragment(request, dead_letter_id, WHOLE, status=status, **more)


def fragment(
    request: HttpRequest, dead_letter_id: UUID, template: str, *, status: int = 200, **more: Any
) -> HttpResponse:
    context = _context_of(request, dead_letter_id, is_whole=template == WHOLE)
    if context is None:
        return no_such_letter(request)
    return _render(request, template, {**context, **more}, status=status)


def _context_of(request: HttpRequest, dead_letter_id: UUID, *, is_whole: bool = False) -> dict[str, Any] | None:
    """Return what the page shows; None = there is no such letter."""
    try:
        letter = get_letter(dead_letter_id)
    except DeadLetter.DoesNotExist:
        return None
    return _context(request, letter, is_whole=is_whole)


def _context(request: HttpRequest, letter: DeadLetter, *, is_whole: bool) -> dict[str, Any]:
    """Return what the page shows; stream, similar ones and neighbours in the list for the whole page only."""
    before, now = _older_than(request), timezone.now()
    parts = get_records(letter)
    around = _around(request, letter, parts, now) if is_whole else {}
    return {
        "letter": letter,
        **_of_parts(letter, parts, before),
        **around,
        **_for_person(request, letter),
        "inside": inside(request),
        "failure_detail": get_failure_json(letter),
        "timeline_title": _("Timeline"),
        "audited": f"letter={letter.dead_letter_id}",
        "form": get_triage_form(letter, FIELDS),
        "form_seen": form_seen(letter),
        "now": now,
    }


def _of_parts(letter: DeadLetter, parts: LetterRecords, before: datetime | None) -> dict[str, Any]:
    told = timeline.for_letter(letter, before)
    return {
        "deaths": parts.occurrences,
        "latest": parts.occurrences[0] if parts.occurrences else None,
        "builds": list(
            dict.fromkeys([*(death.generation for death in parts.occurrences), *letter.retried_on_generations])
        ),
        "versions": parts.versions,
        "group": parts.group,
        "notes": parts.notes,
        "subjects": parts.subjects,
        "items": parts.items,
        "timeline": told,
        "is_old": before is not None,
        "seen": f"{letter.row_version}.{len(told.events)}",
    }


def _around(request: HttpRequest, letter: DeadLetter, parts: LetterRecords, now: datetime) -> dict[str, Any]:
    subject, filters = next(iter(parts.subjects), None), _list_of(request)
    found = {
        "others": lookup.count_similar_letters(letter),
        "stream": streams.get_stream_context(letter),
        "similar": related.get_similar(letter, subject),
    }
    if filters is None:
        return found
    steps = related.get_adjacent(letter, filters, now=now)
    names = filter_objects.get_filter_objects(filters)
    return {**found, "steps": steps, "list": filters, "named": names}


def _for_person(request: HttpRequest, letter: DeadLetter) -> dict[str, Any]:
    user, decisions = request.user, _decisions(letter)
    return {
        "commands": cli_hints.for_letter(request, letter, decisions),
        "decisions": decisions,
        "may_edit": user.has_perm(permissions.EDIT_PAYLOAD) and not edit.get_edit_restriction(letter),
        "may_recover": user.has_perm(permissions.RECOVER),
        "may_triage": user.has_perm(permissions.TRIAGE),
        "may_reveal": user.has_perm(permissions.REVEAL),
        "note_url": reverse("deadletters:letter_add_note", args=[letter.dead_letter_id]) + inside(request),
        "note_key": letter.dead_letter_id,
        "max_note": services.MAX_NOTE,
    }


def _list_of(request: HttpRequest) -> LetterFilter | None:
    """Return the list from which the letter was opened; None for one that was opened without, or cannot be read."""
    given = request.GET.get(IN)
    try:
        return None if given is None else _read_list(given)
    except ValidationError:
        return None


def _read_list(given: str) -> LetterFilter:
    try:
        pairs = parse_qsl(given, strict_parsing=True, max_num_fields=MAX_FILTERS) if given else []
    except ValueError as exc:
        raise ValidationError(_("It is no list of filters.")) from exc
    return LetterFilter.parse(dict(pairs))


def inside(request: HttpRequest) -> str:
    """Return the query string that keeps the list from which the letter was opened."""
    filters = _list_of(request)
    return "" if filters is None else f"?{urlencode({IN: filters.query()})}"


def _older_than(request: HttpRequest) -> datetime | None:
    """Return before when the timeline is asked for; None for its beginning, and for what is no time."""
    try:
        before = datetime.fromisoformat(request.GET.get(BEFORE, ""))
        return before.astimezone(UTC) if before.tzinfo else None
    except (ValueError, OverflowError):
        return None


def back_to(request: HttpRequest, dead_letter_id: UUID) -> HttpResponse:
    """Lead back to a letter in the list from which it was opened."""
    return redirect(reverse("deadletters:letter_detail", args=[dead_letter_id]) + inside(request))


def _decisions(letter: DeadLetter) -> Sequence[str]:
    return available_actions(letter.recovery_status, letter.operator_disposition)


def no_such_letter(request: HttpRequest) -> HttpResponse:
    return error_response(request, "deadletters/letters/missing.html", _("There is no such dead letter."))


def _render(request: HttpRequest, template: str, context: dict[str, Any], *, status: int = 200) -> HttpResponse:
    folder = "deadletters" if template in (NOTES, TIMELINE) else "deadletters/letters"
    return render(request, f"{folder}/{template}", context, status=status)


def form_seen(letter: DeadLetter) -> str:
    """Return what the triage form was filled with: only another person's change makes it out of date."""
    values = get_triage_form(letter, FIELDS).values
    return sha256("\x1f".join(values.values()).encode()).hexdigest()[:16]
