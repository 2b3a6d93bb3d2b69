"""Serializers for the API's request bodies.

They check the names and types of the fields, and leave the business rules to the services. A field's `source` is the
name of the service's argument, so a view can pass the validated data on as keyword arguments.

A serializer's docstring appears in the OpenAPI schema, and subclasses inherit it there. The base classes therefore have
comments instead.
"""

from collections.abc import Mapping
from datetime import datetime
from typing import Any

from django import forms
from django.core.exceptions import ValidationError
from django.utils.translation import gettext as _
from rest_framework import ISO_8601, serializers

from deadletters.base.fields import MAX_NOTE, MAX_REASON, parse_iso_time
from deadletters.base.filters import DISPOSITIONS, LetterFilter
from deadletters.base.filters.fields import MAX_NAME
from deadletters.base.filters.selection import MAX_SELECTED, Letters, Matching
from deadletters.exports.pauses import QUEUES
from deadletters.letters.actions import TRIAGE_ACTIONS
from deadletters.letters.forms import GroupTriageForm, LetterTriageForm, TriageForm
from deadletters.recovery.plan import Duplicates
from deadletters.recovery.services import CONFIRM_ABOVE

# The options of a field that can be omitted, or set to null to clear its value.
CLEARABLE: Mapping[str, Any] = {"required": False, "allow_null": True}
DESTINATION_HELP = "Send to this known queue of the source instead. Also needs `deadletters.edit_payload`."


class TimeField(serializers.DateTimeField):
    """An ISO 8601 time that the database can store."""

    def __init__(self, **kwargs: Any) -> None:
        super().__init__(input_formats=[ISO_8601], **kwargs)

    def to_internal_value(self, value: Any) -> datetime | None:
        return parse_iso_time(super().to_internal_value(value).isoformat())


class DispositionField(serializers.ChoiceField):
    """Converts an operator's decision, such as "hold", from its name to the number that the database stores."""

    def to_internal_value(self, data: Any) -> int:
        return DISPOSITIONS[super().to_internal_value(data)]


FIELD_CLASSES: Mapping[type, Any] = {
    forms.DateTimeField: TimeField,
    forms.IntegerField: serializers.IntegerField,
    forms.BooleanField: serializers.BooleanField,
    forms.Field: serializers.CharField,
}
"""The serializer field for each class of form field. The first match wins, so `forms.Field` is the fallback."""


def get_field_name(column: str) -> str:
    """Return the API's name for a model field. The database says "generation" where the API says "build"."""
    return column.replace("generation", "build")


# The base class for bodies that reject unknown keys. Ignoring a misspelt `version` or `rate` would disable a safeguard.
class Body(serializers.Serializer):
    def to_internal_value(self, data: Any) -> Any:
        if isinstance(data, Mapping) and (unknown := sorted(data.keys() - self.fields.keys())):
            # Report only the first unknown key.
            raise serializers.ValidationError({unknown[0][:MAX_NAME]: [_("Unknown field.")]})
        return super().to_internal_value(data)


class CommentBody(Body):
    comment = serializers.CharField(
        source="reason", required=False, allow_blank=True, max_length=MAX_REASON, help_text="For the audit log."
    )


class VersionedBody(CommentBody):
    version = serializers.IntegerField(
        source="row_version", required=False, help_text="The response is 409 if the record has another version."
    )


class RecoveryRequest(VersionedBody):
    acknowledge_warnings = serializers.BooleanField(
        required=False, help_text="Acknowledges the record's `warnings`. Without it, any warning causes a 409 response."
    )


# `by_name` and `by_position` apply if a task's parameters have changed since it failed. `by_name` lets the worker move
# the arguments to the parameters with their stored names. `by_position` sends the arguments in their original order.
# The API's `call_choices` field shows the calls that would result.
class LetterRecovery(RecoveryRequest):
    ignore_eta = serializers.BooleanField(required=False, help_text="Send a task now, even if it is due later.")
    destination = serializers.CharField(required=False, max_length=MAX_NAME, help_text=DESTINATION_HELP)
    by_name = serializers.BooleanField(required=False, help_text="Choose `by_name` of the `call_choices`.")
    by_position = serializers.BooleanField(required=False, help_text="Override a worker's refusal of the arguments.")


# The base class for editing a letter or a group. The service validates the new values with a Django form, `form_class`.
# This serializer gets an optional field for each field of that form.
class TriageChanges(VersionedBody):
    form_class: type[TriageForm]

    def get_fields(self) -> dict[str, Any]:
        fields: dict[str, Any] = super().get_fields()
        for column, form_field in self.form_class.base_fields.items():
            if any(field.source == column for field in fields.values()):
                continue  # The serializer declares this field itself.
            name = get_field_name(column)
            options = {"required": False, "source": None if name == column else column}
            if isinstance(form_field, forms.ChoiceField):
                choices: Any = form_field.choices
                fields[name] = serializers.ChoiceField(list(dict(choices)), **options)
            else:
                field_class = next(
                    api_class for form_class, api_class in FIELD_CLASSES.items() if isinstance(form_field, form_class)
                )
                fields[name] = field_class(allow_null=True, **options)
        return fields


class LetterChanges(TriageChanges):
    form_class = LetterTriageForm

    # Only the actions that set fields of the letter (`action.values`) are offered.
    action = serializers.ChoiceField([name for name, action in TRIAGE_ACTIONS.items() if action.values], required=False)
    disposition = DispositionField(
        list(DISPOSITIONS), source="operator_disposition", required=False, help_text="An alternative to `action`."
    )


class GroupChanges(TriageChanges):
    form_class = GroupTriageForm

    disposition = DispositionField(["none", "hold"], source="operator_disposition", required=False)


class NewNote(Body):
    text = serializers.CharField(max_length=MAX_NOTE)


class NewSubjectNote(NewNote):
    type = serializers.CharField(max_length=MAX_NAME, trim_whitespace=False)
    id = serializers.CharField(max_length=MAX_NAME, trim_whitespace=False)


class ErasureRequest(CommentBody):
    type = serializers.CharField(source="subject_type", max_length=MAX_NAME, trim_whitespace=False)
    id = serializers.CharField(source="subject_id", max_length=MAX_NAME, trim_whitespace=False)
    count = serializers.IntegerField(
        required=False, min_value=0, help_text="The `letters` of the preview. Without it, nothing is erased."
    )
    unblock_streams = serializers.BooleanField(required=False, help_text="Also erase letters that block a stream.")


class NewRun(CommentBody):
    """Exactly one of `letters` and `filter` is required."""

    letters = serializers.ListField(
        child=serializers.UUIDField(), required=False, allow_empty=False, max_length=MAX_SELECTED
    )
    # Blank values are errors here: an unset shell variable must not select every letter.
    filter = serializers.DictField(
        child=serializers.CharField(), required=False, allow_empty=False, help_text="Filters of the letter list."
    )
    destination = serializers.CharField(required=False, max_length=MAX_NAME, help_text=DESTINATION_HELP)

    def validate_letters(self, ids: list[Any]) -> Letters:
        return Letters(ids=ids)

    def validate_filter(self, terms: Mapping[str, str]) -> Matching:
        # These are the pagination parameters of the letter list.
        if terms.keys() & {"after", "size"}:
            raise ValidationError(_("A run selects all matching letters. Remove “after” and “size”."))
        return Matching(filters=LetterFilter.parse(terms))

    def validate(self, attrs: dict[str, Any]) -> dict[str, Any]:
        scopes = [attrs.pop(name) for name in ("letters", "filter") if name in attrs]
        if len(scopes) != 1:
            raise ValidationError(_("Give either “letters” or “filter”."))
        return {**attrs, "scope": scopes[0]}


# The options of a recovery run. They become a `recovery.plan.Plan`, which explains them in full. For `by_name` and
# `by_position`, see `LetterRecovery`.
class PlanOptions(Body):
    canary = serializers.IntegerField(required=False, help_text="Letters to try first. 0 for no canary.")
    ramp = serializers.FloatField(required=False, help_text="Letters to send for each success. 0 for full speed.")
    rate = serializers.FloatField(help_text="Maximum letters per second.", **CLEARABLE)
    in_flight = serializers.IntegerField(required=False, help_text="Maximum letters awaiting an outcome.")
    stop_failures = serializers.IntegerField(help_text="Failures that stop the run. Null for never.", **CLEARABLE)
    stop_share = serializers.FloatField(required=False, help_text="Failure rate, up to 1, also required for a stop.")
    deadline_seconds = serializers.IntegerField(required=False, help_text="Time to wait for each outcome.")
    duplicates = serializers.ChoiceField(
        Duplicates.choices, required=False, help_text="How to send letters that are the same call."
    )
    ignore_eta = serializers.BooleanField(required=False, help_text="Send a task now, even if it is due later.")
    include_held = serializers.BooleanField(required=False)
    skip_warned = serializers.BooleanField(required=False, help_text="Skip the letters that have warnings.")
    skip_noted = serializers.BooleanField(
        required=False, help_text="Skip letters with a note on them or a subject, and hold them for inspection."
    )
    by_name = serializers.BooleanField(required=False, help_text="Choose `by_name` of the `call_choices`.")
    by_position = serializers.BooleanField(required=False, help_text="Override a worker's refusal of the arguments.")
    starts_at = TimeField(**CLEARABLE)


class RunStart(RecoveryRequest):
    count = serializers.IntegerField(
        required=False, help_text=f"The expected `totals.waiting`. Required for more than {CONFIRM_ABOVE} letters."
    )
    plan = PlanOptions(required=False)


# A consumer's confirmation that it has processed a redelivered message.
class Receipt(Body):
    token = serializers.CharField(max_length=100, help_text="The token of the redelivered message.")
    consumer_group = serializers.CharField(
        required=False, max_length=1_000, help_text="For a Kafka record, the consumer group that has processed it."
    )


class ReportedSubject(serializers.Serializer):
    type = serializers.CharField()
    id = serializers.CharField()


class Report(serializers.Serializer):
    """A failed message. Exactly one of `payload`, `body` and `body_base64` is required."""

    id = serializers.CharField(help_text="The sender's id for the message.")
    type = serializers.CharField()
    payload = serializers.JSONField(required=False, allow_null=True, help_text="A JSON body. Its exact text is kept.")
    body = serializers.CharField(required=False, help_text="A text body.")
    body_base64 = serializers.CharField(required=False, help_text="A binary body.")
    decoded = serializers.JSONField(required=False, help_text="An object or array to show for a body that is not JSON.")
    token = serializers.CharField(required=False, help_text="The token, if a redelivered message failed again.")
    error = serializers.CharField(required=False, help_text="The error message and stack trace.")
    subjects = ReportedSubject(many=True, required=False)
    detail = serializers.DictField(required=False)
    destination = serializers.CharField(required=False, help_text="Passed to the webhook. It is not used as a URL.")
    headers = serializers.DictField(required=False)
    properties = serializers.DictField(required=False)
    failed_at = serializers.DateTimeField(required=False)
    attempts = serializers.IntegerField(required=False)
    build = serializers.CharField(required=False)
    stream = serializers.CharField(required=False)
    source_reason = serializers.CharField(required=False, help_text="`terminal` if further attempts cannot succeed.")


# The sources whose recovery a request pauses or resumes.
class RecoveryScope(CommentBody):
    sources = serializers.ListField(
        child=serializers.CharField(max_length=MAX_NAME),
        required=False,
        allow_empty=False,
        max_length=100,
        help_text="Defaults to all that the token's user may recover.",
    )


class RecoveryResume(RecoveryScope):
    force = serializers.BooleanField(default=False, help_text="Also end a pause that another user made.")


# The queue, or the part of a queue, that a request pauses or resumes.
class QueueScope(CommentBody):
    queue = serializers.ChoiceField(list(QUEUES))
    name = serializers.CharField(
        source="value", default="", help_text="A type, destination or perspective. Omit it for the whole queue."
    )


class QueueResume(QueueScope):
    force = serializers.BooleanField(default=False, help_text="Also end a pause that another user made.")


class QueuePause(QueueScope):
    until = TimeField(**CLEARABLE, help_text="When the pause ends by itself.")
    allow_unknown = serializers.BooleanField(required=False, help_text="Pause even if the name is unknown.")
