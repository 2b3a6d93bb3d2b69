"""One row of the list: what may be done to its letter in place, and the row as it is then."""

import re
from contextlib import suppress
from typing import Any
from urllib.parse import parse_qsl, urlsplit
from uuid import UUID

from django.contrib import messages
from django.core.exceptions import PermissionDenied, ValidationError
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect, render
from django.urls import reverse
from django.utils import timezone
from django.utils.html import format_html
from django.utils.safestring import SafeString
from django.utils.translation import gettext as _
from django.views.decorators.http import require_POST, require_safe

from deadletters.core import permissions
from deadletters.core.exceptions import StaleChange, error_message
from deadletters.core.labels import display_name
from deadletters.filters import SIZES, LetterFilter
from deadletters.letters import services
from deadletters.letters.queries import listing
from deadletters.letters.queries import rows as letterrows
from deadletters.models import DeadLetter
from deadletters.web.common import session
from deadletters.web.common.decorators import require_permission
from deadletters.web.common.errors import error_response
from deadletters.web.common.http import get_referring_page, wants_fragment
from deadletters.web.common.params import allow_params
from deadletters.web.letters.actions import DECISIONS, DONE, changed_words, has_changed, recovery_words, what_was_seen

_PICK = re.compile(r"[0-9a-f]{32}[0-4]")
"""A picked letter in an address: its id, and the state in which it was seen."""


@require_permission(permissions.RECOVER, permissions.TRIAGE)
@require_POST
def row_action(request: HttpRequest, dead_letter_id: UUID) -> HttpResponse:
    """Recover or decide about a letter from its row; 409 with the row as it is when somebody was first."""
    verb = request.POST.get("verb", "")
    if not request.user.has_perm(permissions.RECOVER if verb == "recover" else permissions.TRIAGE):
        raise PermissionDenied(verb)
    if verb != "recover" and verb not in DECISIONS:
        return HttpResponse(_("There is no such action."), status=400, content_type="text/plain")
    try:
        is_done, said = (_recover if verb == "recover" else _decide)(request, dead_letter_id)
    except DeadLetter.DoesNotExist:
        return _gone(request)
    if wants_fragment(request):
        return _row(request, dead_letter_id, said=said, went_wrong=not is_done, status=200 if is_done else 409)
    (messages.success if is_done else messages.error)(request, _linked(dead_letter_id, said))
    address = get_referring_page(request)
    session.set_recently_changed(request, [dead_letter_id], url=address, message=said, is_error=not is_done)
    return redirect(address)


def _linked(dead_letter_id: UUID, said: str) -> SafeString:
    """Say what was done to a letter with a link to it: a list has many, and may not show it any more."""
    found = listing.get_summaries([dead_letter_id]).get(dead_letter_id)
    kind = display_name(found.message_type)[:80] if found else _("The letter")
    return format_html(
        '<a href="{}">{}</a>: {}', reverse("deadletters:letter_detail", args=[dead_letter_id]), kind, said
    )


@require_permission(permissions.VIEW)
@require_safe
@allow_params("seen")
def row(request: HttpRequest, dead_letter_id: UUID) -> HttpResponse:
    """Return the row of a letter that is recovering, once it differs from the one that was seen."""
    if not wants_fragment(request):
        return redirect("deadletters:letter_detail", dead_letter_id)
    return _row(request, dead_letter_id, seen=request.GET.get("seen", ""))


def _wrong_picks(given: str) -> str:
    is_right = given.count(".") < max(SIZES) and all(map(_PICK.fullmatch, given.split(".")))
    return "" if is_right else _("names at most %(most)s letters, each with its state") % {"most": max(SIZES)}


@require_permission(permissions.VIEW)
@require_safe
@allow_params(seen=_wrong_picks)
def selected_rows(request: HttpRequest) -> HttpResponse:
    """Return the rows of picked letters that are in another state than the one that was seen, or gone."""
    if not wants_fragment(request):
        return redirect("deadletters:letter_list")
    seen = {UUID(pick[:32]): int(pick[32:]) for pick in request.GET.get("seen", "").split(".") if pick}
    statuses = letterrows.get_statuses(seen)
    others = [letter_id for letter_id, status in seen.items() if statuses.get(letter_id) != status]
    if not others:
        return HttpResponse()
    rows = letterrows.get_rows(others)
    gone = set(others) - {row.letter.dead_letter_id for row in rows}
    context = {**_in_list(request), "apart": True, "rows": rows, "gone": gone}
    return render(request, "deadletters/letters/_picked.html", context)


def _recover(request: HttpRequest, dead_letter_id: UUID) -> tuple[bool, str]:
    recovery = services.recover(dead_letter_id=dead_letter_id, user=request.user, **what_was_seen(request))
    return recovery.is_sent, recovery_words(recovery)


def _decide(request: HttpRequest, dead_letter_id: UUID) -> tuple[bool, str]:
    verb = request.POST["verb"]
    letter = letterrows.get_row(dead_letter_id).letter
    try:
        if has_changed(request, letter):
            raise StaleChange
        services.change_letter(
            dead_letter_id=dead_letter_id,
            user=request.user,
            changes={"operator_disposition": DECISIONS[verb].value},
            row_version=letter.row_version,
        )
    except ValidationError as exc:
        return False, error_message(exc)
    except StaleChange:
        return False, changed_words(request, dead_letter_id)
    return True, str(DONE[verb])


def _row(request: HttpRequest, dead_letter_id: UUID, *, status: int = 200, **more: Any) -> HttpResponse:
    """Render a row as the list does: with its pick and its actions, and with what was said."""
    try:
        found = letterrows.get_row(dead_letter_id)
    except DeadLetter.DoesNotExist:
        return _gone(request)
    if more.get("seen") == str(found.letter.row_version):
        return HttpResponse(status=204)
    context = {**_in_list(request), "row": found, **more}
    return render(request, "deadletters/letters/_one_row.html", context, status=status)


def _in_list(request: HttpRequest) -> dict[str, Any]:
    """Return what rows of the list have in common."""
    shown = {"picking": True, "acting": True, "watched": True}
    return {"filters": _filters_here(request), "now": timezone.now(), **shown}


def _filters_here(request: HttpRequest) -> LetterFilter:
    """Return the filter of the list that the row is on, so that its links go on with it."""
    with suppress(ValidationError):
        return LetterFilter.parse(dict(parse_qsl(urlsplit(get_referring_page(request)).query)))
    return LetterFilter()


def _gone(request: HttpRequest) -> HttpResponse:
    return error_response(request, "deadletters/letters/missing.html", _("There is no such dead letter."))
