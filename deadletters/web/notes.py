"""The page that deletes a note."""

from http import HTTPStatus
from typing import Any

from django.contrib import messages
from django.core.exceptions import ValidationError
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect, render
from django.urls import reverse
from django.utils import timezone
from django.utils.translation import gettext as _
from django.utils.translation import ngettext
from django.views.decorators.http import require_http_methods

from deadletters.base import permissions
from deadletters.base.exceptions import error_message
from deadletters.models import Note
from deadletters.notes.deletion import Deletion, Subject, delete_note, plan_deletion
from deadletters.web.common.decorators import require_permission
from deadletters.web.common.errors import ERROR_TEMPLATE, error_response
from deadletters.web.common.http import get_referring_page
from deadletters.web.common.params import allow_params
from deadletters.web.subjects.params import build_subject_url, get_subject_or_404


@require_permission(permissions.ADD_NOTE, permissions.PURGE)
@allow_params("type", "id")
@require_http_methods(["GET", "HEAD", "POST"])
def delete(request: HttpRequest, note_id: int) -> HttpResponse:
    """Ask for confirmation, and then delete a note. For a note on a subject, the query string names the subject."""
    subject = get_subject_or_404(request) if request.GET else None
    release = bool(request.POST.get("release"))
    try:
        note = Note.objects.get(pk=note_id)
        page_url = _get_page_url(note, subject)
        if request.method == "POST":
            deletion = delete_note(note, request.user, subject, release=release)
        else:
            deletion = plan_deletion(note, request.user, subject)
    except Note.DoesNotExist:
        message = _("It has already been deleted, or the link is incomplete. Nothing was changed.")
        back_url = get_referring_page(request)
        return error_response(request, ERROR_TEMPLATE, message, title=_("Note not found"), back_url=back_url)
    except ValidationError as error:
        context: dict[str, Any] = {"title": _("Nothing was deleted"), "back_url": page_url}
        return error_response(request, ERROR_TEMPLATE, error_message(error), status=HTTPStatus.CONFLICT, **context)

    if request.method != "POST":
        context = {"note": note, "deletion": deletion, "page_url": page_url, "now": timezone.now()}
        return render(request, "deadletters/notes/delete.html", context)
    _report_deletion(request, deletion, released_count=deletion.releasable_count if release else 0)
    return redirect(page_url)


def _report_deletion(request: HttpRequest, deletion: Deletion, *, released_count: int) -> None:
    """Describe the deletion, the released letters and those that stay held."""
    sentences = [_("Note deleted.")]
    if released_count:
        text = ngettext("Released %(count)s letter.", "Released %(count)s letters.", released_count)
        sentences.append(text % {"count": f"{released_count:,}"})
    if kept_count := deletion.held_count + deletion.forbidden_count:
        sentences.append(_("Copies that stay: %(count)s.") % {"count": f"{kept_count:,}"})
    if held_count := len(deletion.holds) - released_count:
        text = ngettext(
            "%(count)s letter stays held. An Operator can release it.",
            "%(count)s letters stay held. An Operator can release them.",
            held_count,
        )
        sentences.append(text % {"count": f"{held_count:,}"})
    if erased_count := deletion.erased_count:
        text = ngettext(
            "%(count)s letter stays held, because one of its subjects was erased.",
            "%(count)s letters stay held, because one of their subjects was erased.",
            erased_count,
        )
        sentences.append(text % {"count": f"{erased_count:,}"})
    level = messages.WARNING if kept_count or held_count or erased_count else messages.SUCCESS
    messages.add_message(request, level, " ".join(sentences))


def _get_page_url(note: Note, subject: Subject | None) -> str:
    if note.dead_letter_id:
        return reverse("deadletters:letter_detail", args=[note.dead_letter_id])
    if note.group_id:
        return reverse("deadletters:group_detail", args=[note.group_id])
    if subject is None:
        raise Note.DoesNotExist
    return build_subject_url("subject_detail", *subject)
