"""Base forms for the editable model admins."""

import json
from hashlib import sha256
from typing import TYPE_CHECKING, Any

from django import forms
from django.contrib.admin.widgets import AdminSplitDateTime, AdminTextInputWidget
from django.core.exceptions import ValidationError
from django.core.serializers.json import DjangoJSONEncoder
from django.db.models import Model

from deadletters.core.exceptions import add_service_error
from deadletters.letters.services.changes import MAX_BUILD, MAX_OWNER

if TYPE_CHECKING:
    _ModelForm = forms.ModelForm[Any]
else:
    _ModelForm = forms.ModelForm  # Not subscriptable at runtime.


def serialize_row(obj: Model) -> dict[str, Any]:
    """Return the columns of a model instance as JSON-compatible values."""
    columns = {field.attname: field.value_from_object(obj) for field in obj._meta.concrete_fields}
    return dict(json.loads(json.dumps(columns, cls=DjangoJSONEncoder)))


class OptionalTextField(forms.CharField):
    """An optional single-line text input."""

    widget = AdminTextInputWidget

    def __init__(self, **kwargs: Any) -> None:
        super().__init__(required=False, **kwargs)


class TriageForm(_ModelForm):
    """The triage fields common to letters and groups. A service saves the values; see `TriageAdmin`."""

    owner = OptionalTextField(max_length=MAX_OWNER)
    muted_until = forms.SplitDateTimeField(required=False, widget=AdminSplitDateTime, label="Mute until")
    muted_until_generation = OptionalTextField(
        max_length=MAX_BUILD, label="Mute until build", help_text="Unmutes when a worker starts on this build."
    )
    reason = OptionalTextField(max_length=500, help_text="Recorded in the audit log.")
    row_version = forms.IntegerField(widget=forms.HiddenInput)

    service_error: ValidationError | None = None

    def get_initial_for_field(self, field: forms.Field, field_name: str) -> Any:
        self.initial.setdefault(field_name, getattr(self.instance, field_name, None))
        return super().get_initial_for_field(field, field_name)

    def clean(self) -> None:
        if self.service_error is not None:
            add_service_error(self, self.service_error)


class OptimisticLockForm(_ModelForm):
    """Rejects a submission if the row has changed since the form was rendered. For models without a row version."""

    row_digest = forms.CharField(required=False, widget=forms.HiddenInput)

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        if self.instance.pk:
            self.initial["row_digest"] = _get_digest(self.instance)

    def clean(self) -> None:
        super().clean()
        if digest := self.cleaned_data.get("row_digest"):
            # The admin validates and saves in one transaction, so this lock is held until the row is saved.
            current = type(self.instance).objects.select_for_update().filter(pk=self.instance.pk).first()
            if current is None or digest != _get_digest(current):
                message = "This record has changed since you opened it. Nothing was saved. Reload the page."
                self.add_error(None, ValidationError(message, code="stale"))


def _get_digest(obj: Model) -> str:
    return sha256(json.dumps(serialize_row(obj), sort_keys=True).encode()).hexdigest()
