"""Serializers for request bodies. They check types and names, and leave the rules to the services."""

from collections.abc import Mapping
from datetime import datetime
from typing import Any

from django.core.exceptions import ValidationError
from django.utils.translation import gettext as _
from rest_framework import ISO_8601, serializers

from deadletters.filters import DISPOSITIONS, LetterFilter
from deadletters.filters.fields import MAX_NAME
from deadletters.filters.selection import MAX_SELECTED, Letters, Matching
from deadletters.letters.services import MAX_NOTE
from deadletters.letters.services.changes import MAX_REASON, SETTABLE_STATES
from deadletters.recovery.services import CONFIRM_ABOVE

CLEARABLE: Mapping[str, Any] = {"required": False, "allow_null": True}


class TimeField(serializers.DateTimeField):
    """An ISO 8601 time that the database can store."""

    def __init__(self, **kwargs: Any) -> None:
        super().__init__(input_formats=[ISO_8601], **kwargs)

    def to_internal_value(self, value: Any) -> datetime:
        timestamp: datetime = super().to_internal_value(value)
        if not 1970 <= timestamp.year <= 9000:
            raise serializers.ValidationError(_("Enter a time between the years 1970 and 9000."))
        return timestamp


class DispositionField(serializers.ChoiceField):
    def to_internal_value(self, data: Any) -> int:
        return DISPOSITIONS[super().to_internal_value(data)]


class Body(serializers.Serializer):
    # Unknown keys are errors, because ignoring a misspelt `version` or `rate` would disable a safeguard.
    def to_internal_value(self, data: Any) -> Any:
        if isinstance(data, Mapping) and (unknown := sorted(data.keys() - self.fields.keys())):
            raise serializers.ValidationError({unknown[0][:MAX_NAME]: [_("Unknown field.")]})
        return super().to_internal_value(data)


class Action(Body):
    reason = serializers.CharField(
        required=False, allow_blank=True, max_length=MAX_REASON, help_text="A comment for the audit log."
    )


class VersionedAction(Action):
    version = serializers.IntegerField(
        source="row_version", required=False, help_text="The answer is 409 if the record has another version."
    )


class LetterChanges(VersionedAction):
    owner = serializers.CharField(**CLEARABLE)
    # "retry_now" is not offered, because it would recover a letter without the permission to do so.
    disposition = DispositionField(["none", "hold", "give_up"], source="operator_disposition", required=False)
    muted_until = TimeField(**CLEARABLE)
    muted_until_build = serializers.CharField(source="muted_until_generation", **CLEARABLE)


class GroupChanges(LetterChanges):
    disposition = DispositionField(["none", "hold"], source="operator_disposition", required=False)
    state = serializers.ChoiceField([state.value for state in SETTABLE_STATES], required=False)
    fixed_in_build = serializers.CharField(source="fixed_in_generation", **CLEARABLE)
    muted_until_count = serializers.IntegerField(**CLEARABLE)
    ticket = serializers.CharField(**CLEARABLE)
    runbook = serializers.CharField(**CLEARABLE)


class NewNote(Body):
    text = serializers.CharField(max_length=MAX_NOTE)


class NewSubjectNote(NewNote):
    type = serializers.CharField(max_length=MAX_NAME, trim_whitespace=False)
    id = serializers.CharField(max_length=MAX_NAME, trim_whitespace=False)


class NewRun(Action):
    """Exactly one of `letters` and `filter` is required."""

    letters = serializers.ListField(
        child=serializers.UUIDField(), required=False, allow_empty=False, max_length=MAX_SELECTED
    )
    # Blank values are errors here: an unset shell variable must not select every letter.
    filter = serializers.DictField(
        child=serializers.CharField(), required=False, allow_empty=False, help_text="Filters of the letter list."
    )

    def validate_letters(self, ids: list[Any]) -> Letters:
        return Letters(ids=ids)

    def validate_filter(self, terms: Mapping[str, str]) -> Matching:
        if terms.keys() & {"after", "size"}:
            raise ValidationError(_("A run selects all matching letters. Remove “after” and “size”."))
        return Matching(filters=LetterFilter.parse(terms))

    def validate(self, attrs: dict[str, Any]) -> dict[str, Any]:
        scopes = [attrs.pop(name) for name in ("letters", "filter") if name in attrs]
        if len(scopes) != 1:
            raise ValidationError(_("Give either “letters” or “filter”."))
        return {**attrs, "scope": scopes[0]}


class PlanOptions(Body):
    canary = serializers.IntegerField(required=False, help_text="Letters to try first. 0 for no canary.")
    ramp = serializers.FloatField(required=False, help_text="Batch growth factor. 0 sends the rest in one batch.")
    rate = serializers.FloatField(help_text="Maximum letters per second.", **CLEARABLE)
    in_flight = serializers.IntegerField(required=False, help_text="Maximum letters awaiting an outcome.")
    stop_failures = serializers.IntegerField(help_text="Failures that stop the run. Null for never.", **CLEARABLE)
    stop_share = serializers.FloatField(required=False, help_text="Failure rate, up to 1, also required for a stop.")
    deadline_seconds = serializers.IntegerField(required=False, help_text="Time to wait for each outcome.")
    include_held = serializers.BooleanField(required=False)
    starts_at = TimeField(**CLEARABLE)


class RunStart(VersionedAction):
    count = serializers.IntegerField(
        required=False, help_text=f"The expected `totals.waiting`. Required for more than {CONFIRM_ABOVE} letters."
    )
    plan = PlanOptions(required=False)


class Receipt(Body):
    token = serializers.CharField(max_length=100, help_text="The token of the redelivered message.")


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
