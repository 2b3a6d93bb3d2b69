"""The form in `components/notes.html`, which adds a note."""

from typing import Any

from django import forms
from django.http import HttpResponse
from django_htmx.http import trigger_client_event

from deadletters.triage.letters.services.notes import clean_note


class NoteForm(forms.Form):
    """Validates the text of a note by the same rules as the services that save notes.

    The form returns the text unchanged, because the services normalise it.
    """

    # CharField would reject a NUL character, which the services accept.
    text = forms.Field(required=False)

    def clean_text(self) -> str:
        text: str = self.cleaned_data["text"] or ""
        clean_note(text)
        return text

    def get_error_context(self) -> dict[str, Any]:
        """Return the context with which `components/notes.html` shows a rejected text and its error."""
        return {"note_error": str(self.errors["text"][0]), "note_text": self.data.get("text", "")}


def confirm_note_saved(response: HttpResponse) -> HttpResponse:
    """Make an htmx response tell `drafts.js` that the note is stored, so that it can delete its draft."""
    return trigger_client_event(response, "note-saved")
