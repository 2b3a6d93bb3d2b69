"""Base classes for action forms. Render them with `deadletters/components/form.html`."""

from collections.abc import Mapping, Sequence
from copy import copy
from http import HTTPStatus
from typing import Any
from urllib.parse import parse_qsl, urlencode

from django import forms
from django.core.exceptions import NON_FIELD_ERRORS, ValidationError
from django.utils.translation import gettext_lazy as _

from deadletters.audit.descriptions import FieldChange
from deadletters.base.exceptions import add_service_error
from deadletters.models import Note

NOTES_NOT_LOADED = -1
"""The value of `latest_note` if the query for the notes has failed."""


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
        """Reject the submission because its target changed, keeping the user's input.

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
    """An action on one row. Pass `row_version` to the service, which raises `StaleChange` if it is outdated."""

    row_version = forms.IntegerField(widget=forms.HiddenInput, min_value=0, max_value=2**31 - 1)


class NoteCheckingForm(ActionForm):
    """Rejects an action if a note is newer than the page. A request without `latest_note` is not checked."""

    latest_note = forms.IntegerField(widget=forms.HiddenInput, required=False)

    def set_notes(self, notes: Sequence[Note]) -> None:
        self.initial["latest_note"] = max((note.pk for note in notes), default=0)

    def is_valid_without_new_notes(self) -> bool:
        """Validate the form, add a conflict if a note may be newer than the page, and return True if it is valid."""
        self.is_valid()
        seen = self.cleaned_data.get("latest_note")
        latest = self.initial["latest_note"]
        if seen is None or seen == latest:
            return not self.errors
        if latest == NOTES_NOT_LOADED:
            message = _("The check for new notes failed. Nothing was sent. Reload the page, or confirm again anyway.")
            self.add_conflict(message=str(message), latest_note=latest)
        elif max(seen, 0) < latest:  # A page whose notes did not load has shown no notes.
            message = _("A note was added after you loaded the page. Nothing was sent. Read the note and try again.")
            self.add_conflict(message=str(message), latest_note=latest)
        return not self.errors


class SeenField(forms.CharField):
    """The values that a page showed, as masked text by label. They explain a conflict, but never decide one."""

    widget = forms.HiddenInput

    def __init__(self) -> None:
        super().__init__(required=False)

    def prepare_value(self, value: Any) -> Any:
        return urlencode(value) if isinstance(value, Mapping) else value

    @staticmethod
    def compare(submitted: str | None, current: Mapping[str, str]) -> list[FieldChange]:
        """Return the current values that differ from the submitted ones."""
        seen = dict(parse_qsl(submitted or "", keep_blank_values=True))
        return [
            FieldChange(label, seen[label], value)
            for label, value in current.items()
            if label in seen and seen[label] != value
        ]
