"""Actions on a letter's page: recover, change the status, assign, mute and add a note."""

from http import HTTPStatus
from uuid import UUID

from django.contrib import messages
from django.core.exceptions import ValidationError
from django.http import HttpRequest, HttpResponse
from django.shortcuts import render
from django.utils.timezone import get_current_timezone
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy
from django.views.decorators.http import require_POST

from deadletters.core import dates, permissions
from deadletters.core.exceptions import error_message
from deadletters.letters import services
from deadletters.letters.services.transitions import RecoverResult
from deadletters.models import DeadLetter, RecoveryStatus
from deadletters.policies.rules import available_actions
from deadletters.web.common.decorators import require_permission
from deadletters.web.common.http import wants_fragment
from deadletters.web.common.owners import get_owner_warning
from deadletters.web.letters.action_forms import AssignForm, MuteForm, RecoverForm, StatusForm
from deadletters.web.letters.detail import get_letter_or_404, get_notes_context, redirect_to_letter, render_letter

STATUS_MESSAGES = {
    "hold": gettext_lazy("Letter held."),
    "release": gettext_lazy("Letter released."),
    "give_up": gettext_lazy("Letter given up."),
    "reopen": gettext_lazy("Letter reopened."),
}
RECOVER_MESSAGES = {
    RecoverResult.SENT: gettext_lazy("Sent back to its queue. The letter is recovered when its handler succeeds."),
    RecoverResult.RECOVERING: gettext_lazy("Not sent: %(by)s already started a recovery at %(at)s."),
    RecoverResult.RECOVERED: gettext_lazy("Not sent: %(by)s already recovered this letter at %(at)s."),
    RecoverResult.GIVEN_UP: gettext_lazy("Not sent: the letter was given up. Reopen it first."),
    RecoverResult.CONFLICT: gettext_lazy("Not sent: a message with the same ID is already in the queue."),
    RecoverResult.FAILED_AGAIN: gettext_lazy("Not sent: the message failed again after you loaded the page."),
    RecoverResult.EDITED: gettext_lazy("Not sent: the payload was edited after you loaded the page."),
    RecoverResult.DECIDED: gettext_lazy("Not sent: the letter's status changed after you loaded the page."),
    RecoverResult.UNSUPPORTED: gettext_lazy("Not sent: letters from this source cannot be recovered here."),
    RecoverResult.REDELIVERED: gettext_lazy("Not sent: %(by)s already redelivered this letter at %(at)s."),
    RecoverResult.NO_DESTINATION: gettext_lazy("Not sent: the letter has no destination."),
    RecoverResult.BROKEN: gettext_lazy("Not sent: the database rejected the message."),
    RecoverResult.LOCKED: gettext_lazy("Not sent: another transaction has locked the message. Try again later."),
}


@require_permission(permissions.RECOVER)
@require_POST
def recover(request: HttpRequest, dead_letter_id: UUID) -> HttpResponse:
    """Send a letter back to its queue, or return 409 with the reason and any changes."""
    letter = get_letter_or_404(dead_letter_id, lock=True)
    form = RecoverForm(letter, request.POST)
    if form.is_valid():
        # The service compares the snapshot, so that rejected requests are audited too.
        snapshot = form.cleaned_data["snapshot"]
        response = services.recover(
            dead_letter_id=dead_letter_id,
            user=request.user,
            occurrence=snapshot["occurrence"],
            version=snapshot["version"],
            status=snapshot["status"],
            decision_token=snapshot["decision"],
        )
        if response.is_sent:
            return _succeed(request, letter, describe_recovery(response))
        form.changes = form.get_changes()
        form.add_error(None, ValidationError(describe_recovery(response), code="conflict"))
    return render_letter(request, letter, status=form.status_code, rejected_form=form)


@require_permission(permissions.TRIAGE)
@require_POST
def set_status(request: HttpRequest, dead_letter_id: UUID) -> HttpResponse:
    """Hold, release, give up or reopen a letter."""
    letter = get_letter_or_404(dead_letter_id, lock=True)
    form = StatusForm(letter, request.POST)
    if _save(request, form):
        message = str(STATUS_MESSAGES[form.cleaned_data["decision"]])
        if letter.recovery_status == RecoveryStatus.RECOVERING:
            message = _("Saved. The decision applies if the message fails again.")
        return _succeed(request, letter, message)
    # Only Give up has a visible form. Other errors are shown above the actions.
    can_give_up = "give_up" in available_actions(letter.recovery_status, letter.operator_disposition)
    if can_give_up and request.POST.get("decision") == "give_up":
        return render_letter(request, letter, status=form.status_code, give_up_form=form)
    return render_letter(request, letter, status=form.status_code, rejected_form=form)


@require_permission(permissions.TRIAGE)
@require_POST
def assign(request: HttpRequest, dead_letter_id: UUID) -> HttpResponse:
    """Set or clear a letter's owner."""
    letter = get_letter_or_404(dead_letter_id, lock=True)
    form = AssignForm(letter, request.POST)
    if not _save(request, form):
        return render_letter(request, letter, status=form.status_code, assign_form=form)
    owner = form.cleaned_data["owner"]
    message = _("Letter assigned.") if owner else _("Letter unassigned.")
    return _succeed(request, letter, f"{message} {get_owner_warning(owner)}".strip())


@require_permission(permissions.TRIAGE)
@require_POST
def mute(request: HttpRequest, dead_letter_id: UUID) -> HttpResponse:
    """Mute or unmute a letter."""
    letter = get_letter_or_404(dead_letter_id, lock=True)
    form = MuteForm(letter, request.POST)
    if not _save(request, form):
        return render_letter(request, letter, status=form.status_code, mute_form=form)
    is_muted = any(form.get_updates().values())
    return _succeed(request, letter, _("Letter muted.") if is_muted else _("Letter unmuted."))


@require_permission(permissions.TRIAGE)
@require_POST
def add_note(request: HttpRequest, dead_letter_id: UUID) -> HttpResponse:
    """Add a note. Notes change nothing on the letter, so they are accepted in any state."""
    letter = get_letter_or_404(dead_letter_id, lock=True)
    text = request.POST.get("text", "")
    status, errors = HTTPStatus.OK, {}
    try:
        services.add_note(dead_letter_id=letter.pk, text=text, user=request.user)
    except ValidationError as exc:
        status, errors = HTTPStatus.UNPROCESSABLE_ENTITY, {"note_error": error_message(exc), "note_text": text}
    if wants_fragment(request):
        context = get_notes_context(request, letter) | errors
        return render(request, "deadletters/components/notes.html", context, status=status)
    if errors:
        return render_letter(request, letter, status=status, **errors)
    return _succeed(request, letter, _("Note added."))


def describe_recovery(response: services.RecoverResponse) -> str:
    """Return the message for the result of a recovery request."""
    at = dates.format_with_utc(response.at, get_current_timezone()) if response.at else _("an unknown time")
    return str(RECOVER_MESSAGES[response.result]) % {"by": response.by or _("another user"), "at": at}


def _save(request: HttpRequest, form: StatusForm | AssignForm | MuteForm) -> bool:
    """Apply a form's updates to its letter. Return False, with errors on the form, if they were rejected."""
    if not form.is_valid_and_current():
        return False
    try:
        services.change_letter(
            dead_letter_id=form.letter.pk,
            user=request.user,
            changes=form.get_updates(),
            reason=form.cleaned_data.get("reason", ""),
            row_version=form.letter.row_version,
        )
    except ValidationError as exc:
        form.add_service_error(exc)
    return not form.errors


def _succeed(request: HttpRequest, letter: DeadLetter, message: str) -> HttpResponse:
    if wants_fragment(request):
        return render_letter(request, get_letter_or_404(letter.pk), result_message=message)
    messages.success(request, message)
    return redirect_to_letter(request, letter.pk)
