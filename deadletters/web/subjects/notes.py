"""Add a note on a subject's page."""

from http import HTTPStatus

from django.core.exceptions import ValidationError
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect, render
from django.views.decorators.http import require_POST

from deadletters.base import permissions
from deadletters.letters.services.inspection import NoteHold
from deadletters.notes import services as note_services
from deadletters.notes.services import authorize_subject_note
from deadletters.web.common.decorators import require_permission
from deadletters.web.common.http import wants_fragment
from deadletters.web.common.notes import NoteForm, confirm_note_saved, is_only_new_note, reload_after_note
from deadletters.web.subjects.detail import get_page_context
from deadletters.web.subjects.params import build_subject_url, get_subject_or_404


@require_permission(permissions.ADD_NOTE)
@require_POST
def add_note(request: HttpRequest) -> HttpResponse:
    """Add a note to a subject, and hold its letters unless the form says `note_only`. A refusal has status 422."""
    subject_type, subject_id = get_subject_or_404(request)
    authorize_subject_note(request.user, subject_type, subject_id)
    form = NoteForm(request.POST)
    if not form.is_valid():
        return _render_rejected_note(request, subject_type, subject_id, form)
    arguments = {"subject_type": subject_type, "subject_id": subject_id, "text": form.cleaned_data["text"]}
    try:
        if form.cleaned_data["note_only"]:
            note, hold = note_services.add_subject_note(**arguments, user=request.user), NoteHold()
        else:
            note, hold = note_services.add_subject_note_and_hold(**arguments, user=request.user)
    except ValidationError as error:
        form.add_error("text", error)
        return _render_rejected_note(request, subject_type, subject_id, form)

    if wants_fragment(request) and not hold:
        context = get_page_context(request, subject_type, subject_id)
        if is_only_new_note(request, note, context["notes"]):
            context["added_note"] = note
        return confirm_note_saved(render(request, "deadletters/subjects/_history.html", context))
    return reload_after_note(request, redirect(build_subject_url("subject_detail", subject_type, subject_id)), hold)


def _render_rejected_note(request: HttpRequest, subject_type: str, subject_id: str, form: NoteForm) -> HttpResponse:
    """Show the error and the submitted text, in the history section for htmx and otherwise on the whole page."""
    template = "deadletters/subjects/_history.html" if wants_fragment(request) else "deadletters/subjects/detail.html"
    context = get_page_context(request, subject_type, subject_id) | form.get_error_context()
    return render(request, template, context, status=HTTPStatus.UNPROCESSABLE_ENTITY)
