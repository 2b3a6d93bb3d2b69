"""The action buttons on a single row of the letter list, such as Recover and Hold.

An htmx request gets the updated row with the result. Any other request is redirected back to the list.
"""

from http import HTTPStatus
from typing import Any
from uuid import UUID

from django import forms
from django.contrib import messages
from django.core.exceptions import ValidationError
from django.http import HttpRequest, HttpResponse, QueryDict
from django.shortcuts import get_object_or_404, redirect, render
from django.template.loader import render_to_string
from django.urls import reverse
from django.utils import timezone
from django.utils.translation import gettext as _
from django.views.decorators.http import require_POST
from django_htmx.http import HttpResponseClientRedirect

from deadletters.base.exceptions import StaleChange, error_message
from deadletters.base.filters import LetterFilter
from deadletters.base.source_permissions import get_allowed_sources
from deadletters.letters import services
from deadletters.letters.actions import ACTIONS, BULK_PERMISSIONS, TRIAGE_ACTIONS, TRIAGE_PERMISSIONS, Action
from deadletters.letters.queries.released import find_released_messages
from deadletters.letters.queries.rows import LIST_FIELDS, LetterRow, get_row
from deadletters.live_queues.queries.obstacles import describe_recovery_obstacle
from deadletters.models import DeadLetter
from deadletters.notes.queries import get_related_notes
from deadletters.web.common.decorators import require_permission
from deadletters.web.common.errors import invalid_request
from deadletters.web.common.forms import VersionedActionForm
from deadletters.web.common.http import get_referring_page, wants_fragment
from deadletters.web.letters.actions import describe_recovery, describe_triage
from deadletters.web.letters.detail import LIST_PARAM

ROW_ACTIONS = [
    "recover",
    *(name for name, action in TRIAGE_ACTIONS.items() if not (action.fields or action.needs_reason)),
]
"""The names of the actions that a row can perform: those that need no input from the user."""


class RowActionForm(VersionedActionForm):
    action = forms.TypedChoiceField(choices=[(name, name) for name in ROW_ACTIONS], coerce=ACTIONS.get)


@require_permission(ACTIONS["recover"].permission, *TRIAGE_PERMISSIONS)
@require_POST
def row_action(request: HttpRequest, dead_letter_id: UUID) -> HttpResponse:
    """Apply the action of a button in a row of the letter list.

    The action is rejected if the letter has changed since the row was rendered. An htmx request then gets status 409.

    Two cases need more than a row can show, so the view redirects instead of acting:

    - A recovery of a letter that has a colleague's note opens the letter's page, which shows the note.
    - An action that unblocks a stream opens a confirmation page, which lists the stream's waiting messages.
    """
    form = RowActionForm(request.POST)
    if not form.is_valid():
        return invalid_request(request, _("The action is invalid. Reload the page and try again."))
    letter = get_object_or_404(DeadLetter.objects.locked().only(*LIST_FIELDS), pk=dead_letter_id)
    action = form.cleaned_data["action"]
    if action.is_permitted(request.user, letter) and (url := _get_detour(request, letter, action)):
        return HttpResponseClientRedirect(url) if wants_fragment(request) else redirect(url)
    message, is_error = _apply_action(request, letter, action, form.cleaned_data["row_version"])

    if wants_fragment(request):
        return _render_row(request, get_row(letter.pk), message=message, is_error=is_error)
    # The letter may no longer match the list's filter, so the message links to it.
    html = render_to_string("deadletters/letters/_row_message.html", {"letter": letter, "message": message})
    level = messages.ERROR if is_error else messages.SUCCESS
    messages.add_message(request, level, html)
    return redirect(get_referring_page(request))


def can_act(user: Any) -> bool:
    """Return True if a user may apply any action to rows of the list."""
    return any(get_allowed_sources(user, name) for name in (ACTIONS["recover"].permission, *BULK_PERMISSIONS))


def _get_detour(request: HttpRequest, letter: DeadLetter, action: Action) -> str:
    """Return the URL of the page that the user must read before the action, or "" if there is none."""
    list_query = _get_list_filter(request).query()
    if action.unblocks_stream and find_released_messages(DeadLetter.objects.filter(pk=letter.pk)):
        query = {"action": action.name, "filter": list_query, "letters": letter.pk.hex}
        return reverse("deadletters:bulk_confirm", query=query)
    if action.name == "recover" and action.applies_to(letter):
        notes = get_related_notes([letter.pk])
        if any(note.author != request.user.get_username() for note in notes):
            messages.info(request, _("Not sent. Read your colleague’s note, then press Recover."))
            return reverse("deadletters:letter_detail", args=[letter.pk], query={LIST_PARAM: list_query})
    return ""


def _apply_action(request: HttpRequest, letter: DeadLetter, action: Action, row_version: int) -> tuple[str, bool]:
    """Call the action's service. Return a message, and whether it is an error."""
    try:
        if action.name == "recover":
            response = services.recover(dead_letter_id=letter.pk, user=request.user, row_version=row_version)
            obstacle = describe_recovery_obstacle(letter) if response.is_sent else ""
            return f"{describe_recovery(response)} {obstacle}".rstrip(), not response.is_sent
        changed = services.change_letter(
            dead_letter_id=letter.pk, user=request.user, action=action.name, row_version=row_version
        )
    except StaleChange:
        return _("This letter changed after you loaded the page. Nothing was saved. Review it and try again."), True
    except ValidationError as exc:
        return error_message(exc), True
    return describe_triage(action, letter, changed), False


def _get_list_filter(request: HttpRequest) -> LetterFilter:
    """Return the filter of the list page that sent the request, or an empty filter if it is invalid."""
    _path, _separator, query = get_referring_page(request).partition("?")
    try:
        return LetterFilter.parse(QueryDict(query))
    except ValidationError:
        return LetterFilter()


def _render_row(request: HttpRequest, row: LetterRow, *, message: str = "", is_error: bool = False) -> HttpResponse:
    context = {
        "rows": [row],
        "now": timezone.now(),
        "filters": _get_list_filter(request),
        # The HTML id of the bulk-action form that the row's checkbox belongs to. With "", the row has no checkbox.
        "selection_form": "selection" if can_act(request.user) else "",
        "show_actions": True,
        "row_message": message,
        "is_error": is_error,
    }
    status = HTTPStatus.CONFLICT if is_error else HTTPStatus.OK
    return render(request, "deadletters/letters/_rows.html", context, status=status)
