"""The triage of many letters: what would be done to how many, and doing it."""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any
from uuid import UUID

from django.contrib import messages
from django.core.exceptions import ValidationError
from django.http import HttpRequest, HttpResponse, QueryDict
from django.shortcuts import redirect, render
from django.urls import reverse
from django.utils import timezone, translation
from django.utils.html import format_html, format_html_join
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy, ngettext
from django.views.decorators.http import require_http_methods, require_POST

from deadletters.core import permissions
from deadletters.core.exceptions import (
    error_message,
)
from deadletters.core.labels import letter_count
from deadletters.filters import AuditFilter, LetterFilter
from deadletters.filters.selection import Letters, Matching
from deadletters.groups.queries import filter_objects
from deadletters.letters import services
from deadletters.letters.queries import listing
from deadletters.letters.services import bulk
from deadletters.web.common import session
from deadletters.web.common.decorators import require_permission
from deadletters.web.common.params import allow_params
from deadletters.web.common.selection import EVERYTHING, MATCHING, SELECTED, parse_list_filter, parse_selection
from deadletters.web.common.triage import get_owner_warning, get_reason
from queues.store.controls import database_now

MAX_UNDO_LETTERS = 50
"""The most letters that an undo link covers. Their ids have to fit in its URL."""

NAMES: Mapping[str, Any] = {
    "hold": gettext_lazy("Hold"),
    "release": gettext_lazy("Release"),
    "give_up": gettext_lazy("Give up"),
    "reopen": gettext_lazy("Reopen"),
    "assign": gettext_lazy("Assign"),
    "note": gettext_lazy("Write a note on"),
}
RECOVER = gettext_lazy("Recover")
DONE: Mapping[str, Any] = {
    "hold": gettext_lazy("Held"),
    "release": gettext_lazy("Released"),
    "give_up": gettext_lazy("Given up"),
    "reopen": gettext_lazy("Opened again"),
    "assign": gettext_lazy("Assigned"),
    "note": gettext_lazy("Wrote the note on"),
}
STAYED: Mapping[str, Any] = {
    "hold": gettext_lazy("Held by you just now."),
    "release": gettext_lazy("Released by you just now."),
    "give_up": gettext_lazy("Given up by you just now."),
    "reopen": gettext_lazy("Opened again by you just now."),
    "assign": gettext_lazy("Assigned by you just now."),
    "note": gettext_lazy("You wrote a note on it just now."),
}
OPPOSITES = {"hold": "release", "release": "hold", "give_up": "reopen", "reopen": "give_up"}
CONSEQUENCES: Mapping[str, Any] = {
    "hold": gettext_lazy("Nothing is sent by the schedule or by a new build until somebody releases them."),
    "release": gettext_lazy("They are open again, and the schedule recovers them as their policies say."),
    "give_up": gettext_lazy("They are closed and never recovered; streams that wait behind them go on without them."),
    "reopen": gettext_lazy("They are open again, and may be recovered."),
    "assign": gettext_lazy("Their owner changes; an empty owner is nobody."),
    "note": gettext_lazy("Each of them gets the note; notes are never removed."),
}


@dataclass(frozen=True, kw_only=True)
class Chosen:
    """The letters that a form is about, as they are now; `page`: the page of the list on which it stands."""

    scope: Letters | Matching
    ids: Sequence[UUID]
    page: LetterFilter

    @property
    def filter(self) -> str:
        """The page as a query string."""
        return self.page.query(after=str(self.page.after or ""))

    @property
    def kind(self) -> str:
        if isinstance(self.scope, Letters):
            return SELECTED
        return EVERYTHING if self.scope.filters.is_empty else MATCHING


@require_permission(permissions.TRIAGE)
@allow_params("verb", "filter", "letters")
@require_http_methods(["GET", "HEAD", "POST"])
def confirm(request: HttpRequest) -> HttpResponse:
    """Show the confirmation page for a bulk action. The selection travels on in hidden fields.

    The list posts its selection here. Undo links use GET, with dot-separated ids in `letters`.
    """
    data = (request.POST if request.method == "POST" else request.GET).copy()
    if request.method != "POST":
        if "letters" not in data:
            return redirect("deadletters:letter_list")
        data["scope"] = SELECTED
        data.setlist("letter", request.GET["letters"].split("."))
    data.setdefault("requested_at", database_now().isoformat())
    try:
        return _confirm(request, data, _chosen(data))
    except ValidationError as exc:
        return _refused(request, error_message(exc))


@require_permission(permissions.TRIAGE)
@require_POST
def apply(request: HttpRequest) -> HttpResponse:
    """Do it, and lead back to the list; 422 with what is wrong in the form, 409 when other letters match by now."""
    typed = request.POST
    try:
        chosen = _chosen(typed)
        _order(typed)
    except ValidationError as exc:
        return _refused(request, error_message(exc))
    try:
        if typed.get("count") != str(len(chosen.ids)):
            return _confirm(request, typed, chosen, status=409)
        if wrong := _not_confirmed(typed, len(chosen.ids)):
            return _confirm(request, typed, chosen, status=422, errors={"typed": wrong})
        with translation.override(None):
            scope_label = chosen.scope.describe()
        done = services.bulk_triage(user=request.user, ids=chosen.ids, action=_order(typed), description=scope_label)
    except ValidationError as exc:
        return _confirm(request, typed, chosen, status=422, errors={"value": error_message(exc)})
    return _back(request, chosen, done)


def _back(request: HttpRequest, chosen: Chosen, done: services.BulkResult) -> HttpResponse:
    """Lead back to the page of the list, on which the letters stay for one look; if there are more, to the audit."""
    here = reverse("deadletters:letter_list")
    address = f"{here}?{chosen.filter}" if chosen.filter else here
    stayed = listing.get_ids_on_page(chosen.page, done.ids)
    order = _order(request.POST)
    links = [(_audited(request, done), _("Each of them, in the audit"))] if done.count > len(stayed) else []
    links += _opposite(order.name, chosen, done)
    words = format_html("{}{}", said(order.name, done, len(chosen.ids)), format_html_join("", _LINK, links))
    (messages.success if done.count else messages.warning)(request, words)
    if order.name == "assign" and (doubt := get_owner_warning(order.value.strip())):
        messages.warning(request, doubt)
    session.set_recently_changed(request, stayed, url=address, message=str(STAYED[order.name]))
    return redirect(address)


_LINK = ' <a href="{}">{}</a>'


def _opposite(verb: str, chosen: Chosen, done: services.BulkResult) -> Sequence[tuple[str, str]]:
    """Offer the opposite for exactly the letters that were changed, if they are not too many to be named."""
    if verb not in OPPOSITES or not 0 < done.count <= MAX_UNDO_LETTERS:
        return []
    query = {"verb": OPPOSITES[verb], "filter": chosen.filter, "letters": ".".join(pk.hex for pk in done.ids)}
    return [(reverse("deadletters:bulk_confirm", query=query), f"{NAMES[OPPOSITES[verb]]} {letter_count(done.count)}…")]


def _audited(request: HttpRequest, done: services.BulkResult) -> str:
    """Return the address of what the person has done since it began: an action for each of the letters."""
    since = done.started_at.isoformat() if done.started_at else ""
    action = "note" if _order(request.POST).name == "note" else "triage"
    mine = AuditFilter(actor=request.user.get_username(), action=action, since=since)
    return f"{reverse('deadletters:audit_list')}?{mine.query()}"


def said(verb: str, done: services.BulkResult, asked: int) -> str:
    """Say what was done to how many letters, and why how many were left alone."""
    counts = {"done": DONE[verb], "n": f"{done.count:,}", "asked": f"{asked:,}"}
    text = ngettext("%(done)s %(n)s of %(asked)s letter.", "%(done)s %(n)s of %(asked)s letters.", asked) % counts
    if not done.skipped:
        return text
    whys = ", ".join(
        f"{n:,} " + _(why) for why, n in sorted(done.skipped.items(), key=lambda each: (-each[1], each[0]))
    )
    return f"{text} " + _("Left alone: %(whys)s.") % {"whys": whys}


def _chosen(typed: QueryDict) -> Chosen:
    """Find the letters; those of a filter are those that were there when it was asked first."""
    scope, now = parse_selection(typed), timezone.now()
    at = _moment(typed) or now
    found = scope.filters.frozen_at(at) if isinstance(scope, Matching) else None
    ids = bulk.resolve_selection(Matching(filters=found) if found else scope, now=now)
    if not ids:
        raise ValidationError(_("No letter matches that is not recovered."), code="invalid_selection")
    return Chosen(scope=scope, ids=ids, page=parse_list_filter(typed))


def _moment(typed: QueryDict) -> datetime | None:
    """Return when it was asked first, never later than now; None when the form does not say."""
    try:
        return min(datetime.fromisoformat(typed.get("requested_at", "")), timezone.now())
    except (ValueError, TypeError):
        return None


def _not_confirmed(given: QueryDict, n: int) -> str:
    """Say what is wrong with the number that was typed; empty where it is right, or none is needed."""
    typed = "".join(given.get("typed", "").replace(",", "").split())
    if n <= bulk.CONFIRM_ABOVE or typed == str(n):
        return ""
    return _("Type how many letters they are: %(n)s.") % {"n": f"{n:,}"}


def _order(typed: QueryDict) -> services.BulkAction:
    verb = typed.get("verb", "")
    if verb not in bulk.ACTIONS:
        raise ValidationError(_("There is no such action."), code="invalid_selection")
    return services.BulkAction(
        name=verb, value=typed.get("value", ""), reason=get_reason(typed), previewed_at=_moment(typed)
    )


def _confirm(
    request: HttpRequest,
    typed: QueryDict,
    chosen: Chosen,
    *,
    status: int = 200,
    errors: Mapping[str, str] | None = None,
) -> HttpResponse:
    order, n = _order(typed), len(chosen.ids)
    states = listing.count_by_state(chosen.ids)
    able = bulk.count_applicable(states, order.name)
    context = {
        "chosen": chosen,
        "order": order,
        "n": n,
        "name": NAMES[order.name],
        "consequence": CONSEQUENCES[order.name],
        "named": filter_objects.get_filter_objects(chosen.scope.filters)
        if isinstance(chosen.scope, Matching)
        else None,
        "able": able,
        "left": n - able,
        "statuses": _by_status(states),
        "requested_at": (_moment(typed) or timezone.now()).isoformat(),
        "must_type": n > bulk.CONFIRM_ABOVE,
        "is_other_number": status == 409,
        "errors": errors or {},
        "max_note": services.MAX_NOTE,
    }
    return render(request, "deadletters/letters/many.html", context, status=status)


def _by_status(states: Mapping[tuple[int, int], int]) -> Mapping[int, int]:
    counted: Counter[int] = Counter()
    for (status, _disposition), n in states.items():
        counted[status] += n
    return counted


def _refused(request: HttpRequest, why: str, *, status: int = 422) -> HttpResponse:
    return render(request, "deadletters/letters/refused.html", {"error": why}, status=status)
