"""The form in `components/notes.html`, which adds a note."""

from collections.abc import Iterable
from typing import Any

from django import forms
from django.contrib import messages
from django.http import HttpRequest, HttpResponse
from django.utils.translation import gettext as _
from django_htmx.http import HttpResponseClientRedirect, trigger_client_event

from deadletters.base.fields import clean_note
from deadletters.letters.services.inspection import NoteHold
from deadletters.models import Note
from deadletters.web.common.forms import NoteCheckingForm
from deadletters.web.common.http import wants_fragment


class NoteForm(forms.Form):
    """Validates the text of a note by the same rules as the services that save notes.

    The form returns the text unchanged, because the services normalise it.
    """

    # CharField would reject a NUL character, which the services accept.
    text = forms.Field(required=False)
    note_only = forms.BooleanField(required=False)

    def clean_text(self) -> str:
        text: str = self.cleaned_data["text"] or ""
        clean_note(text)
        return text

    def get_error_context(self) -> dict[str, Any]:
        """Return the context with which `components/notes.html` shows a rejected text and its error."""
        return {"note_error": str(self.errors["text"][0]), "note_text": self.data.get("text", "")}


def is_only_new_note(request: HttpRequest, note: Note, notes: Iterable[Note]) -> bool:
    """Return True if the user's own `note` is the only one of `notes` that their page had not shown.

    The response can then advance the page's `latest_note` field (see `NoteCheckingForm`), without marking an unread
    note as seen.
    """
    if "latest_note" not in request.POST:
        return False
    form = NoteCheckingForm(request.POST)
    form.set_notes([other for other in notes if other != note])
    return form.is_valid_without_new_notes()


def reload_after_note(request: HttpRequest, redirect: HttpResponse, hold: NoteHold) -> HttpResponse:
    """Report a new note and its hold, and load the whole page that `redirect` leads to, also for htmx."""
    level = messages.SUCCESS if hold.is_complete else messages.WARNING
    messages.add_message(request, level, f"{_('Note added.')} {hold.describe()}".strip())
    if wants_fragment(request):
        return trigger_client_event(HttpResponseClientRedirect(redirect["Location"]), "note-saved")
    return redirect


def confirm_note_saved(response: HttpResponse) -> HttpResponse:
    """Make an htmx fragment tell `drafts.js` to delete the note's draft, and `forms.js` to confirm the note."""
    trigger_client_event(response, "note-saved")
    return trigger_client_event(response, "note-shown", {"message": _("Note added.")}, after="swap")
