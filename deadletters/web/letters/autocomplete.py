"""What a search that is being typed may go on with."""

from collections.abc import Sequence

from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect, render
from django.utils.translation import gettext as _
from django.views.decorators.http import require_safe

from deadletters.core import permissions
from deadletters.core.labels import get_label
from deadletters.core.users import list_assignees
from deadletters.filters import MAX_SEARCH, NOBODY
from deadletters.filters.completion import PartialToken, Suggestion, get_last_token, suggest_keys, suggest_value
from deadletters.filters.search import SEARCH_FIELDS
from deadletters.reports import autocomplete
from deadletters.web.common.decorators import require_permission
from deadletters.web.common.http import wants_fragment
from deadletters.web.common.params import allow_params


@require_permission(permissions.VIEW)
@require_safe
@allow_params("search")
def suggest(request: HttpRequest) -> HttpResponse:
    """Return the keys or the values that the last word of a search may become; none where nothing fits."""
    if not wants_fragment(request):
        return redirect("deadletters:letter_list")
    text = request.GET.get("search", "")[:MAX_SEARCH].replace("\x00", "")
    typed = get_last_token(text)
    found = _values(request, typed) if typed.key else suggest_keys(text, typed)
    return render(request, "deadletters/letters/_suggestions.html", {"typed": typed, "found": found})


@require_permission(permissions.TRIAGE)
@require_safe
@allow_params()
def user_options(request: HttpRequest) -> HttpResponse:
    """Return who may be an owner, for a field that is being filled in."""
    if not wants_fragment(request):
        return redirect("deadletters:letter_list")
    found = list_assignees()
    return render(request, "deadletters/components/user_options.html", {"people": found})


def _values(request: HttpRequest, typed: PartialToken) -> Sequence[Suggestion]:
    known = autocomplete.rank_matches(_known(request, typed.key), typed.text)
    stored = autocomplete.suggest_values(typed.key, typed.text)
    values = list(dict.fromkeys([*known, *(stored)]))[: autocomplete.MAX_VALUES * 2]
    return [suggest_value(typed.key, value, _told(request, typed.key, value)) for value in values]


def _known(request: HttpRequest, key: str) -> Sequence[str]:
    own = [request.user.get_username()] if key == "owner" else []
    return [*own, *SEARCH_FIELDS[key].suggestions]


def _told(request: HttpRequest, key: str, value: str) -> str:
    if key == "owner":
        return {NOBODY: _("nobody"), request.user.get_username(): _("you")}.get(value, "")
    if key in ("since", "until"):
        return _("ago")
    return get_label(value) if "_" in value and value in SEARCH_FIELDS[key].suggestions else ""
