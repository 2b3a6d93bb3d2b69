"""Serializers that describe the responses in the schema. The data comes from `deadletters.reports.export_*`."""

from rest_framework.serializers import (
    BooleanField,
    CharField,
    ChoiceField,
    DateTimeField,
    DictField,
    IntegerField,
    JSONField,
    ListField,
    Serializer,
    UUIDField,
)

from deadletters.api.bodies import LetterChanges, ReportedSubject, get_field_name
from deadletters.connectors.importing.storage import ImportOutcome
from deadletters.filters import DISPOSITIONS, STATUSES
from deadletters.letters.forms import LetterTriageForm
from deadletters.letters.queries.listing import Omission
from deadletters.models import GroupState, ItemState, RunKind, RunState
from deadletters.recovery.waits import WaitKind


class FieldError(Serializer):
    field = CharField(allow_null=True)
    message = CharField()


class Error(Serializer):
    code = CharField()
    detail = CharField()

    def get_fields(self) -> dict[str, object]:
        return {**super().get_fields(), "errors": FieldError(many=True)}  # `Serializer.errors` is taken.


class Page(Serializer):
    next = CharField(allow_null=True, help_text="The `after` parameter for the next page, or null on the last page.")
    truncated = BooleanField(help_text="Only part of the records was searched, so matches may be missing.")
    skipped = ListField(
        child=ChoiceField(choices=Omission.values), required=False, help_text="For letters, why `truncated` is true."
    )


class Note(Serializer):
    at = DateTimeField()
    by = CharField()
    text = CharField()


class AuditEntry(Serializer):
    id = IntegerField()
    at = DateTimeField()
    actor = CharField(allow_blank=True)
    actor_id = CharField(allow_blank=True)
    action = CharField()
    description = CharField()
    letter = UUIDField(allow_null=True)
    group = UUIDField(allow_null=True)
    run = UUIDField(allow_null=True)
    message = UUIDField(allow_null=True)
    before = JSONField(allow_null=True)
    after = JSONField(allow_null=True)
    comment = CharField(allow_blank=True)
    reason = CharField(allow_blank=True, help_text="Deprecated. The same as `comment`.")
    erased_at = DateTimeField(allow_null=True, help_text="When a subject's ID was last erased from this entry.")
    ip_address = CharField(allow_null=True)
    token_id = CharField(allow_null=True)
    token_name = CharField(allow_null=True)


class BaseLetter(Serializer):
    dead_letter_id = UUIDField()
    version = IntegerField()
    message_id = UUIDField()
    source = CharField()
    type = CharField()
    stream_id = UUIDField(allow_null=True)
    destination = CharField(allow_null=True)
    perspective = CharField(allow_null=True)
    status = ChoiceField(list(STATUSES))
    disposition = ChoiceField(list(DISPOSITIONS))
    owner = CharField(allow_null=True)
    reason = CharField()
    source_reason = CharField(allow_null=True, help_text="The reason in the terms of Celery, RabbitMQ or Amazon SQS.")
    cause = CharField(allow_null=True)
    error = CharField(allow_null=True, help_text="In a list, only the first line.")
    attempts = IntegerField()
    delays = IntegerField(allow_null=True)
    times_dead_lettered = IntegerField()
    recoveries = IntegerField()
    dead_lettered_at = DateTimeField()
    first_dead_lettered_at = DateTimeField()
    recovered_at = DateTimeField(allow_null=True)
    build = CharField()
    fingerprint = CharField(allow_null=True)
    payload_bytes = IntegerField(allow_null=True)


class LetterRow(BaseLetter):
    subjects = ListField(child=CharField(), help_text="The first subjects, as type:id.")
    more_subjects = IntegerField()
    has_exact_bytes = BooleanField()


class Occurrence(Serializer):
    number = IntegerField()
    at = DateTimeField()
    build = CharField()
    cause = CharField()
    reason = CharField()
    error = CharField(allow_null=True)
    last_reported_error = CharField(allow_null=True)
    attempts = IntegerField()
    delays = IntegerField()
    recovery_sent_at = DateTimeField(allow_null=True)
    recovery_by = CharField(allow_null=True)
    recovery_outcome = CharField(allow_null=True)
    skip_reason = CharField(allow_null=True)
    recovery_ended_at = DateTimeField(allow_null=True)


class Letter(BaseLetter):
    group_id = UUIDField(allow_null=True, help_text="Null until a worker has grouped the letter.")
    fingerprint_version = IntegerField(allow_null=True)
    original_message_id = UUIDField(allow_null=True)
    sent_at = DateTimeField(allow_null=True, help_text="When an inbox message or an event was stored.")
    event_id = UUIDField(allow_null=True)
    event_version = IntegerField(allow_null=True)
    warnings = ListField(child=CharField(), help_text="Read these before recovering the letter.")
    detail = JSONField(allow_null=True)
    subjects = ReportedSubject(many=True)
    occurrences = Occurrence(many=True)
    notes = Note(many=True)
    metadata = JSONField(allow_null=True)
    call = CharField(allow_null=True, help_text="A task as a call with named arguments. Long values are shortened.")
    payload_version = IntegerField()
    payload = JSONField(allow_null=True)
    payload_hidden = CharField(allow_null=True, help_text="Why all or part of the payload could not be processed.")
    payload_is_decoded = BooleanField(help_text="True if `payload` is a decoded view of bytes that are not JSON.")

    def get_fields(self) -> dict[str, object]:
        fields: dict[str, object] = super().get_fields()
        changes = LetterChanges().get_fields()
        for name in map(get_field_name, LetterTriageForm.base_fields):
            changes[name].required = True  # A response always has it.
            fields.setdefault(name, changes[name])
        return fields


class Outcome(Serializer):
    dead_letter_id = UUIDField()
    outcome = CharField()


class ReportOutcome(Outcome):
    outcome = ChoiceField([outcome.value for outcome in ImportOutcome])


class Group(Serializer):
    group_id = UUIDField()
    version = IntegerField()
    title = CharField()
    message = CharField()
    location = CharField()
    type = CharField()
    state = ChoiceField(GroupState.values)
    disposition = ChoiceField(list(DISPOSITIONS))
    owner = CharField(allow_null=True)
    fixed_in_build = CharField(allow_null=True)
    muted_until = DateTimeField(allow_null=True)
    muted_until_build = CharField(allow_null=True)
    muted_until_count = IntegerField(allow_null=True)
    ticket = CharField(allow_null=True)
    runbook = CharField(allow_null=True)
    first_seen_at = DateTimeField()
    last_seen_at = DateTimeField()
    letters = DictField(child=IntegerField(), help_text="Letter counts by status.")
    active_run_id = UUIDField(allow_null=True)


class Subject(Serializer):
    type = CharField()
    id = CharField()
    letters = DictField(child=IntegerField(), help_text="Letter counts by status.")


class Run(Serializer):
    run_id = UUIDField()
    version = IntegerField()
    kind = ChoiceField(RunKind.values)
    state = ChoiceField(RunState.values)
    scope = CharField()
    by = CharField()
    comment = CharField()
    reason = CharField(help_text="Deprecated. The same as `comment`.")
    letters = IntegerField(allow_null=True, help_text="Null until the letters have been selected.")
    totals = DictField(child=IntegerField(), help_text="Item counts by state.")
    warnings = ListField(child=CharField(), help_text="The distinct warnings of its letters. Empty after the end.")
    stop_reason = CharField()
    stop_message = CharField()
    plan = DictField()
    group_id = UUIDField(allow_null=True)
    build = CharField(allow_null=True)
    probes = IntegerField(help_text="The letters sent to find out whether the error has cleared.")
    created_at = DateTimeField()
    snapshot_at = DateTimeField(allow_null=True)
    starts_at = DateTimeField(allow_null=True)
    started_at = DateTimeField(allow_null=True)
    finished_at = DateTimeField(allow_null=True)


class RunWait(Serializer):
    kind = ChoiceField(WaitKind.values)
    message = CharField()
    can_end = BooleanField()
    letters = IntegerField(help_text="The number of letters without an outcome.")
    dead_letter_ids = ListField(child=UUIDField(), help_text="The oldest of those letters.")
    since = DateTimeField()
    until = DateTimeField(allow_null=True, help_text="When the wait ends at the latest.")
    next_send_at = DateTimeField(allow_null=True, help_text="When the next probe or extra letter is sent.")


class RunStatus(Run):
    waiting_for = RunWait(allow_null=True)


class RunItem(Serializer):
    dead_letter_id = UUIDField()
    is_canary = BooleanField()
    stream_id = UUIDField(allow_null=True)
    state = ChoiceField(ItemState.values)
    reason = CharField()
    reason_message = CharField()
    sent_at = DateTimeField(allow_null=True)
    deadline_at = DateTimeField(allow_null=True)
    delayed_until = DateTimeField(allow_null=True)
    ended_at = DateTimeField(allow_null=True)


class Kept(Serializer):
    code = CharField()
    explanation = CharField()
    reason = CharField(help_text="Deprecated. The same as `explanation`.")
    count = IntegerField(allow_null=True, help_text="Null if it is unknown.")
    tables = ListField(child=CharField())
    letters = ListField(child=UUIDField(), help_text="The first few of the letters.")


class Erasure(Serializer):
    state = ChoiceField(["preview", "running", "finished"])
    letters = IntegerField(help_text="The letters that will be erased, or have been so far.")
    remaining_letters = IntegerField(help_text="The subject's letters that will be kept, or are still stored.")
    copies = DictField(child=IntegerField(), help_text="The erased copies. Empty without the reveal permission.")
    kept = Kept(many=True)
