"""Actions on a letter's page: recover, triage and add a note."""

from http import HTTPStatus
from uuid import UUID

from django.contrib import messages
from django.core.exceptions import ValidationError
from django.core.validators import EMPTY_VALUES
from django.http import HttpRequest, HttpResponse
from django.shortcuts import render
from django.utils.timezone import get_current_timezone
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy
from django.views.decorators.http import require_POST

from deadletters.audit.log import authorize, authorize_letter
from deadletters.base.display import dates
from deadletters.base.labels import letter_count
from deadletters.letters import services
from deadletters.letters.actions import ACTIONS, TRIAGE_ACTIONS, TRIAGE_PERMISSIONS, Action
from deadletters.letters.services.inspection import NoteHold
from deadletters.lifecycle.transitions import RecoverResult
from deadletters.models import DeadLetter, Note, RecoveryStatus
from deadletters.notes import services as note_services
from deadletters.notes.queries import get_related_notes
from deadletters.web.common.decorators import require_permission
from deadletters.web.common.errors import invalid_request
from deadletters.web.common.http import wants_fragment
from deadletters.web.common.notes import NoteForm, confirm_note_saved, is_only_new_note, reload_after_note
from deadletters.web.common.users import get_owner_warning
from deadletters.web.letters.action_forms import RecoverForm, TriageActionForm
from deadletters.web.letters.detail import (
    get_letter_or_404,
    get_notes_context,
    get_permitted_letter,
    redirect_to_letter,
    render_letter,
)

RECOVER_MESSAGES = {
    RecoverResult.SENT: gettext_lazy("Recovery started."),
    RecoverResult.RECOVERING: gettext_lazy("Not sent: %(by)s already started a recovery at %(at)s."),
    RecoverResult.RECOVERED: gettext_lazy("Not sent: %(by)s already recovered this letter at %(at)s."),
    RecoverResult.GIVEN_UP: gettext_lazy("Not sent: the letter was given up. Reopen it first."),
    RecoverResult.CONFLICT: gettext_lazy("Not sent: a message with the same ID is already in the queue."),
    RecoverResult.UNSUPPORTED: gettext_lazy("Not sent: letters from this source cannot be recovered here."),
    RecoverResult.REDELIVERED: gettext_lazy("Not sent: %(by)s already sent this letter at %(at)s."),
    RecoverResult.NO_DESTINATION: gettext_lazy(
        "Not sent: the letter has no destination. Open the letter for instructions."
    ),
    RecoverResult.HAS_WARNINGS: gettext_lazy("Not sent: %(warnings)s To send it anyway, recover it on its own page."),
    RecoverResult.SAME_CALL_RUNNING: gettext_lazy("Not sent: a run is sending an identical call. Wait for its result."),
    RecoverResult.RECOVERY_PAUSED: gettext_lazy("Not sent: recovery is paused. Try again after it is resumed."),
    RecoverResult.BROKEN: gettext_lazy("Not sent: the database rejected the message."),
    RecoverResult.LOCKED: gettext_lazy("Not sent: another transaction has locked the message. Try again later."),
}


@require_permission(ACTIONS["recover"].permission)
@require_POST
def recover(request: HttpRequest, dead_letter_id: UUID) -> HttpResponse:
    """Send a letter back to its queue. If it cannot be sent, show the letter's page with the reason."""
    letter = get_permitted_letter(request, dead_letter_id, ACTIONS["recover"])
    form = RecoverForm(letter, request.POST)
    if not send_recovery(request, form):
        return render_letter(request, letter, status=form.status_code, rejected_form=form)
    # Only the live status reports on the recovery. A message would stay on the page after the task has failed again.
    if wants_fragment(request):
        return render_letter(request, get_letter_or_404(letter.pk))
    return redirect_to_letter(request, letter.pk)


def send_recovery(request: HttpRequest, form: RecoverForm) -> bool:
    """Recover the locked letter of a submitted form. If it is not sent, add the reason to the form and return False."""
    # If the letter's status forbids a recovery, do not check whether the letter has changed. The service then refuses,
    # audits the attempt, and gives a more specific reason than "changed", such as "the letter was given up".
    blocking_status = form.action.get_blocking_status(form.letter)
    is_valid = form.is_valid() if blocking_status else form.is_valid_and_current()
    if not is_valid:
        return False

    # A request with the form's `digest` field comes from a page, which shows the warnings. A script sends no digest.
    has_seen_warnings = bool(form.cleaned_data["digest"])
    recovery = services.recover(
        dead_letter_id=form.letter.pk,
        user=request.user,
        ignore_eta=form.cleaned_data["ignore_eta"],
        acknowledge_warnings=has_seen_warnings,
        by_name=form.cleaned_data["by_name"],
        by_position=form.cleaned_data["by_position"],
    )
    if not recovery.is_sent:
        form.add_conflict(form.get_changes(), message=describe_recovery(recovery))
    return recovery.is_sent


@require_permission(*TRIAGE_PERMISSIONS)
@require_POST
def triage(request: HttpRequest, dead_letter_id: UUID, name: str = "") -> HttpResponse:
    """Apply a triage action, such as hold or assign.

    `name` is the action's name from the URL. If it is empty, the POST field `decision` names the action.
    """
    letter = get_letter_or_404(dead_letter_id, lock=True)
    action = TRIAGE_ACTIONS.get(name or request.POST.get("decision", ""))
    if action is None:
        return invalid_request(request, _("Unknown action. Reload the page and try again."))
    authorize(request.user, action.permission, sources=[letter.source_table])
    form = TriageActionForm(letter, action, request.POST)
    if not form.is_valid_and_current():
        return render_letter(request, letter, status=form.status_code, triage_form=form)

    changes = {field: form.cleaned_data[field] for field in action.fields}
    try:
        changed = services.change_letter(
            dead_letter_id=letter.pk,
            user=request.user,
            action=action.name,
            changes=changes,
            reason=form.cleaned_data["reason"],
        )
    except ValidationError as error:
        form.add_service_error(error)
        return render_letter(request, letter, status=form.status_code, triage_form=form)
    message = describe_triage(action, letter, changed)
    owner_warning = get_owner_warning(changes.get("owner"))
    return _report_success(request, letter, f"{message} {owner_warning}".strip())


@require_permission(ACTIONS["note"].permission)
@require_POST
def add_note(request: HttpRequest, dead_letter_id: UUID) -> HttpResponse:
    """Add a note to a letter in any status. Unless the form says `note_only`, also hold an unresolved letter."""
    letter = get_letter_or_404(dead_letter_id, lock=True, with_payload=False)
    authorize_letter(request.user, ACTIONS["note"].permission, letter.pk)
    form = NoteForm(request.POST)
    if not form.is_valid():
        return _render_rejected_note(request, letter, form)
    text = form.cleaned_data["text"]
    if form.cleaned_data["note_only"]:
        note, hold = note_services.add_note(dead_letter_id=letter.pk, text=text, user=request.user), NoteHold()
    else:
        note, hold = note_services.add_note_and_hold(dead_letter_id=letter.pk, text=text, user=request.user)

    if wants_fragment(request) and not hold:
        return confirm_note_saved(_render_added_note(request, letter, note))
    return reload_after_note(request, redirect_to_letter(request, letter.pk), hold)


def _render_rejected_note(request: HttpRequest, letter: DeadLetter, form: NoteForm) -> HttpResponse:
    """Show the error and the submitted text, in the notes section for htmx and otherwise on the whole page."""
    status = HTTPStatus.UNPROCESSABLE_ENTITY
    if wants_fragment(request):
        context = get_notes_context(request, letter, get_related_notes([letter.pk])) | form.get_error_context()
        return render(request, "deadletters/components/notes.html", context, status=status)
    letter_with_payload = get_letter_or_404(letter.pk)
    return render_letter(request, letter_with_payload, status=status, **form.get_error_context())


def _render_added_note(request: HttpRequest, letter: DeadLetter, note: Note) -> HttpResponse:
    """Render the notes section for htmx after the user has added `note`."""
    related_notes = get_related_notes([letter.pk])
    context = get_notes_context(request, letter, related_notes)
    if is_only_new_note(request, note, related_notes):
        context["added_note"] = note
    return render(request, "deadletters/components/notes.html", context)


def describe_recovery(response: services.RecoverResponse) -> str:
    """Return the message for the result of a recovery request."""
    at = _("an unknown time")
    if response.at:
        at = dates.format_with_utc(response.at, get_current_timezone())
    params = {"by": response.by or _("another user"), "at": at, "warnings": " ".join(response.warnings)}
    return str(RECOVER_MESSAGES[response.result]) % params


def describe_triage(action: Action, letter: DeadLetter, changed: services.ChangeSet) -> str:
    """Return the message that tells the user the result of a triage action.

    `letter` has its state from before the action, and `changed` is the result of `services.change_letter`.
    """
    if not changed:
        return _("Nothing was changed.")
    if changed.cancellation.withdrawn:  # The action has cancelled the letter's recovery in time.
        return f"{action.past_label} {letter_count(1)}. {changed.cancellation.describe()}"
    if changed.cancellation:  # It was too late to cancel the letter's recovery.
        return " ".join([changed.cancellation.describe(), _("Your change applies unless the recovery succeeds.")])
    # If the letter is still recovering, a request such as a hold is only stored in `operator_disposition` for now.
    if letter.recovery_status == RecoveryStatus.RECOVERING and "operator_disposition" in changed.after:
        return _("Saved. It applies if the task fails again.")
    # The user has emptied the action's fields, for example to remove the owner.
    if action.fields and all(value in EMPTY_VALUES for value in changed.after.values()):
        return _("Cleared.")
    return f"{action.past_label} {letter_count(1)}."


def _report_success(request: HttpRequest, letter: DeadLetter, message: str) -> HttpResponse:
    """Show the message with the letter's new state. htmx gets the page's sections, and a browser gets a redirect."""
    if wants_fragment(request):
        return render_letter(request, get_letter_or_404(letter.pk), result_message=message)
    messages.success(request, message)
    return redirect_to_letter(request, letter.pk)
