"""Actions on a single row of the letter list."""

from http import HTTPStatus
from uuid import UUID

from django import forms
from django.contrib import messages
from django.core.exceptions import PermissionDenied, ValidationError
from django.http import Http404, HttpRequest, HttpResponse, QueryDict
from django.shortcuts import get_object_or_404, redirect, render
from django.template.loader import render_to_string
from django.utils import timezone
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy
from django.views.decorators.http import require_POST, require_safe

from deadletters.core import permissions
from deadletters.core.exceptions import error_message
from deadletters.filters import LetterFilter
from deadletters.letters import services
from deadletters.letters.queries.rows import LIST_FIELDS, LetterRow, get_row
from deadletters.letters.services.bulk import DECISIONS
from deadletters.models import DeadLetter, Disposition
from deadletters.policies.rules import next_disposition
from deadletters.web.common.decorators import require_permission
from deadletters.web.common.errors import invalid_request
from deadletters.web.common.forms import VersionedActionForm
from deadletters.web.common.http import get_referring_page, wants_fragment
from deadletters.web.common.params import allow_params
from deadletters.web.letters.actions import describe_recovery

SUCCESS_MESSAGES = {
    "recover": gettext_lazy("Sent back to its queue."),
    "hold": gettext_lazy("Put on hold."),
    "release": gettext_lazy("Released."),
    "give_up": gettext_lazy("Given up."),
    "reopen": gettext_lazy("Reopened."),
}


class RowActionForm(VersionedActionForm):
    action = forms.ChoiceField(choices=SUCCESS_MESSAGES)


@require_permission(permissions.RECOVER, permissions.TRIAGE)
@require_POST
def row_action(request: HttpRequest, dead_letter_id: UUID) -> HttpResponse:
    """Recover a letter or change its status. If it has changed since the row was rendered, the status is 409."""
    form = RowActionForm(request.POST)
    if not form.is_valid():
        return invalid_request(request, _("The action is invalid. Reload the page and try again."))
    action = form.cleaned_data["action"]
    if not request.user.has_perm(permissions.RECOVER if action == "recover" else permissions.TRIAGE):
        raise PermissionDenied

    letter = get_object_or_404(DeadLetter.objects.locked().only(*LIST_FIELDS), pk=dead_letter_id)
    if letter.row_version == form.cleaned_data["row_version"]:
        error = _apply_action(request, letter, action)
    else:
        error = _("This letter changed after you loaded the page. Nothing was saved. Review it and try again.")
    message = error or str(SUCCESS_MESSAGES[action])

    if wants_fragment(request):
        return _render_row(request, get_row(letter.pk), message=message, is_error=bool(error))
    # The letter may no longer match the list's filter, so the message links to it.
    html = render_to_string("deadletters/letters/_row_message.html", {"letter": letter, "message": message})
    messages.add_message(request, messages.ERROR if error else messages.SUCCESS, html)
    return redirect(get_referring_page(request))


@require_permission(permissions.VIEW)
@require_safe
@allow_params("row_version")
def poll_row(request: HttpRequest, dead_letter_id: UUID) -> HttpResponse:
    """Return a letter's row, or status 204 if it still has `row_version`. Recovering rows poll this."""
    if not wants_fragment(request):
        return redirect("deadletters:letter_detail", dead_letter_id)
    try:
        row = get_row(dead_letter_id)
    except DeadLetter.DoesNotExist:
        raise Http404 from None
    if request.GET.get("row_version") == str(row.letter.row_version):
        return HttpResponse(status=HTTPStatus.NO_CONTENT)
    return _render_row(request, row)


def _apply_action(request: HttpRequest, letter: DeadLetter, action: str) -> str:
    """Call the action's service. Return an error message, or "" on success."""
    if action == "recover":
        response = services.recover(dead_letter_id=letter.pk, user=request.user)
        return "" if response.is_sent else describe_recovery(response)
    disposition = next_disposition(Disposition.NONE, DECISIONS[action])
    try:
        services.change_letter(
            dead_letter_id=letter.pk, user=request.user, changes={"operator_disposition": disposition.value}
        )
    except ValidationError as exc:
        return error_message(exc)
    return ""


def _render_row(request: HttpRequest, row: LetterRow, *, message: str = "", is_error: bool = False) -> HttpResponse:
    try:
        filters = LetterFilter.parse(QueryDict(get_referring_page(request).partition("?")[2]))
    except ValidationError:
        filters = LetterFilter()
    can_select = request.user.has_perm(permissions.RECOVER) or request.user.has_perm(permissions.TRIAGE)
    context = {
        "row": row,
        "letter": row.letter,
        "now": timezone.now(),
        "filters": filters,
        "list_query": filters.query(),
        "selection_form": "selection" if can_select else "",
        "show_actions": True,
        "row_message": message,
        "is_error": is_error,
    }
    status = HTTPStatus.CONFLICT if is_error else HTTPStatus.OK
    return render(request, "deadletters/letters/_row.html", context, status=status)
