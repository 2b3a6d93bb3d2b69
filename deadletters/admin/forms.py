"""Base forms for the editable model admins."""

import json
from typing import TYPE_CHECKING, Any

from django import forms
from django.contrib.admin.widgets import AdminSplitDateTime, AdminTextInputWidget
from django.core.exceptions import ValidationError
from django.core.serializers.json import DjangoJSONEncoder
from django.db.models import Model

from deadletters.base.digests import get_digest, get_sort_salt
from deadletters.base.exceptions import add_service_error
from deadletters.base.fields import MaskedTextMixin, ReasonField
from deadletters.letters.forms import TriageForm
from queues.masking.text import mask_text

if TYPE_CHECKING:
    _ModelForm = forms.ModelForm[Any]
else:
    _ModelForm = forms.ModelForm  # Not subscriptable at runtime.


def serialize_row(obj: Model) -> dict[str, Any]:
    """Return the columns of a model instance as JSON-compatible values."""
    columns = {field.attname: field.value_from_object(obj) for field in obj._meta.concrete_fields}
    return dict(json.loads(json.dumps(columns, cls=DjangoJSONEncoder)))


def _get_row_digest(obj: Model) -> str:
    # Without the salt, a user could check a guess at a masked column by hashing the row.
    return get_digest(get_sort_salt(), serialize_row(obj))


class TriageAdminForm(_ModelForm):
    """The base of the forms for letters and groups. A service validates and saves the values; see `TriageAdmin`.

    Attributes:
        reason: The user's comment for the audit log.
        row_version: The version of the row when the form was rendered. The service refuses a stale version.
        service_error: Set by the admin after the service has rejected this submission. `clean()` adds it to the form's
            errors.
    """

    reason = ReasonField(widget=AdminTextInputWidget)
    row_version = forms.IntegerField(widget=forms.HiddenInput)

    service_error: ValidationError | None = None

    def get_initial_for_field(self, field: forms.Field, field_name: str) -> Any:
        # The triage fields are not in Meta.fields, so ModelForm does not read their values from the instance.
        # Only the fields that the user changes are saved, so a mask that is left in place keeps its secret.
        value = getattr(self.instance, field_name, None)
        self.initial.setdefault(field_name, mask_text(value) if isinstance(value, str) else value)
        return super().get_initial_for_field(field, field_name)

    def clean(self) -> None:
        if self.service_error is not None:
            add_service_error(self, self.service_error)


def build_triage_form(service_form: type[TriageForm]) -> Any:
    """Return a subclass of `TriageAdminForm` that has the fields of a service's form, with the admin's widgets."""
    fields = {name: service_form.copy_field(name) for name in service_form.base_fields}
    for name, field in fields.items():
        if isinstance(field, forms.DateTimeField):
            fields[name] = forms.SplitDateTimeField(label=field.label, required=False, widget=AdminSplitDateTime)
        elif isinstance(field, forms.CharField):
            field.widget = AdminTextInputWidget()
    return type(service_form.__name__, (TriageAdminForm,), fields)


class OptimisticLockForm(MaskedTextMixin, _ModelForm):
    """A model form that rejects a submission if the row has changed since the form was rendered.

    It is for models without a version column. The hidden field `row_digest` holds a hash of the row instead.
    """

    row_digest = forms.CharField(required=False, widget=forms.HiddenInput)

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        if self.instance.pk:
            self.initial["row_digest"] = _get_row_digest(self.instance)

    def clean(self) -> None:
        super().clean()
        if digest := self.cleaned_data.get("row_digest"):
            # The admin validates and saves in one transaction, so this lock is held until the row is saved.
            current = type(self.instance).objects.select_for_update().filter(pk=self.instance.pk).first()
            if current is None or digest != _get_row_digest(current):
                message = "This record has changed since you opened it. Nothing was saved. Reload the page."
                self.add_error(None, ValidationError(message, code="stale"))
