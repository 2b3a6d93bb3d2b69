"""Base classes for the forms of operator actions. Render them with `deadletters/components/form.html`.

The target of an action can change between loading a page and submitting its form. Such a submission is a conflict: the
form is shown again with status 409 and the user's input, so that the user can review the change and resubmit.
"""

from collections.abc import Mapping, Sequence
from copy import copy
from http import HTTPStatus
from typing import Any
from urllib.parse import parse_qsl, urlencode

from django import forms
from django.core.exceptions import NON_FIELD_ERRORS, ValidationError
from django.utils.translation import gettext_lazy as _

from deadletters.audit.changes import FieldChange
from deadletters.base.exceptions import add_service_error
from deadletters.models import Note

NOTES_NOT_LOADED = -1
"""The value that a subclass of `NoteCheckingForm` gives `latest_note` if its query for the notes has failed."""


class ActionForm(forms.Form):
    """A form whose cleaned data is passed to a service.

    Element ids start with the class name, so different forms on one page can share field names. Pass `auto_id` to
    render the same class more than once.
    """

    changes: Sequence[FieldChange] = ()

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        kwargs.setdefault("auto_id", f"{type(self).__name__.removesuffix('Form').lower()}_%s")
        super().__init__(*args, **kwargs)

    @property
    def has_conflict(self) -> bool:
        return self.has_error(NON_FIELD_ERRORS, "conflict")

    @property
    def status_code(self) -> HTTPStatus:
        """The status of a response that renders this form: 409 after a conflict, 422 with errors, otherwise 200."""
        if self.has_conflict:
            return HTTPStatus.CONFLICT
        return HTTPStatus.UNPROCESSABLE_ENTITY if self.errors else HTTPStatus.OK

    def add_service_error(self, error: ValidationError) -> None:
        """Show an error raised by a service. Errors for fields that this form lacks appear above the form."""
        add_service_error(self, error)

    def add_conflict(self, changes: Sequence[FieldChange] = (), *, message: str = "", **current: object) -> None:
        """Reject the submission because the record changed after the page was loaded. The user's input is kept.

        Args:
            changes: The differences to show.
            message: Replaces the default explanation.
            current: New values for hidden fields, such as `row_version`, so that the user can submit again after
                reviewing the changes.
        """
        default = _("This item changed after you loaded the page. Nothing was saved. Review it and try again.")
        self.add_error(None, ValidationError(message or default, code="conflict"))
        self.changes = changes
        data: Any = copy(self.data)  # request.POST is immutable
        for name, value in current.items():
            data[self.add_prefix(name)] = str(value)
        self.data = data


class VersionedActionForm(ActionForm):
    """A form for an action on one database row, with optimistic locking.

    Pass `row_version` to the service, which raises `StaleChange` if the row has changed since the page was loaded.
    """

    row_version = forms.IntegerField(widget=forms.HiddenInput, min_value=0, max_value=2**31 - 1)


class NoteCheckingForm(ActionForm):
    """A form that rejects an action if a note was added after the page was loaded, so that the user reads it first.

    Call `set_notes` before rendering or validating the form. The hidden field `latest_note` then holds the ID of the
    newest note on the page, or 0 if there is none. A submission without that field skips the check.
    """

    latest_note = forms.IntegerField(widget=forms.HiddenInput, required=False)

    def set_notes(self, notes: Sequence[Note]) -> None:
        """Store the ID of the newest of `notes` as the initial value of the `latest_note` field."""
        self.initial["latest_note"] = max((note.pk for note in notes), default=0)

    def is_valid_without_new_notes(self) -> bool:
        """Return True if the form is valid and the user has seen the newest note.

        Adds a conflict to the form's errors if there is a newer note, or if the current notes could not be loaded.
        """
        self.is_valid()
        # Both are note IDs: the newest that the user's page showed, and the newest that exists now.
        seen = self.cleaned_data.get("latest_note")
        latest = self.initial["latest_note"]
        if seen is None or seen == latest:
            return not self.errors
        if latest == NOTES_NOT_LOADED:
            message = _("The check for new notes failed. Nothing was sent. Reload the page, or confirm again anyway.")
            self.add_conflict(message=str(message), latest_note=latest)
        elif max(seen, 0) < latest:  # `max` treats `NOTES_NOT_LOADED` as a page that showed no notes.
            message = _("A note was added after you loaded the page. Nothing was sent. Read the note and try again.")
            self.add_conflict(message=str(message), latest_note=latest)
        return not self.errors


class SeenField(forms.CharField):
    """A hidden field that remembers the values that a page showed, such as "Status=Open&Owner=ann".

    If the form is rejected because the record has changed, `compare` uses these values to tell the user what changed.
    The field itself rejects nothing.
    """

    widget = forms.HiddenInput

    def __init__(self) -> None:
        super().__init__(required=False)

    def prepare_value(self, value: Any) -> Any:
        return urlencode(value) if isinstance(value, Mapping) else value

    @staticmethod
    def compare(submitted: str | None, current: Mapping[str, str]) -> list[FieldChange]:
        """Return a `FieldChange` for each label whose `current` value differs from its `submitted` value."""
        seen = dict(parse_qsl(submitted or "", keep_blank_values=True))
        return [
            FieldChange(label, seen[label], value)
            for label, value in current.items()
            if label in seen and seen[label] != value
        ]
