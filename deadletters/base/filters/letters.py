"""The filter for the list of dead letters, and the form fields that only make sense for letters.

URLs and searches use readable values, such as `status=open`, where the table stores numbers or table names. The
mappings and the properties of `LetterFilter` convert between the two.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from difflib import get_close_matches
from typing import Any
from uuid import UUID

from django.core.exceptions import ValidationError
from django.utils.functional import lazy
from django.utils.text import capfirst
from django.utils.translation import gettext_lazy as _

from deadletters.base.filters.base import TimeRangeFilter, term
from deadletters.base.filters.fields import (
    MAX_NAME,
    MAX_TEXT,
    UNASSIGNED,
    ChoiceField,
    IdField,
    OwnerField,
    PatternField,
    StreamField,
    SubjectField,
    TextField,
    parse_uuid,
)
from deadletters.base.filters.pagination import Cursor
from deadletters.base.labels import get_label, get_reason_title
from deadletters.common.failures.reasons import SOURCE_REASONS
from deadletters.models import HoldReason
from queues.core.messages import find_stream_ids
from queues.core.outcomes import Cause, FailureReason
from queues.masking.text import mask_subject

# These map the values used in URLs and searches to the values stored in `wh_dead_letters`.
# The pages show the status "redelivered" as "Unconfirmed".
STATUSES = {"open": 0, "recovering": 1, "held": 2, "recovered": 3, "given_up": 4, "redelivered": 5}
DISPOSITIONS = {"none": 0, "retry_now": 1, "hold": 2, "give_up": 3}  # The action that an operator has requested.
SOURCES = {"inbox": "wh_inbox", "outbox": "wh_outbox", "perspectives": "wh_perspective_events", "broker": "broker"}
CAUSES = {cause.value: cause for cause in Cause}
# Maps a reason's name to the stored number. There are general reasons (`FailureReason`), and more specific ones that
# sources report (`SOURCE_REASONS`). A specific reason is stored under the number of its general reason.
REASONS = {
    **{reason.name.lower(): int(reason) for reason in FailureReason},
    **{name: int(reason.failure_reason) for name, reason in SOURCE_REASONS.items()},
}

OTHER_SOURCES = "other"
"""The `source` value that selects every source that is not built in, such as services and connectors."""

NO_SUBJECT = "-"
"""The `subject` value that selects the letters without a subject."""

# The choices of the `hold`, `again` and `searchable` parameters.
HOLDS = dict(HoldReason.choices)
AGAIN = {"yes": _("Yes")}
SEARCHABLE = {"yes": _("Yes"), "no": _("No")}


def reason_name(number: int) -> str:
    """Convert a stored failure reason to its name, such as "lease_expired". An unknown number is returned as text."""
    try:
        return FailureReason(number).name.lower()
    except ValueError:
        return str(number)


class CodeField(ChoiceField):
    """A choice field for codes such as `given_up`. The label of each code comes from `get_label()`."""

    def __init__(self, codes: Mapping[str, object], **kwargs: Any) -> None:
        super().__init__({code: capfirst(lazy(get_label, str)(code)) for code in codes}, **kwargs)


class LetterSubjectField(SubjectField):
    """A subject written as `type:id`, or "-" (`NO_SUBJECT`) to select the letters without a subject."""

    def validate(self, value: str) -> None:
        if value != NO_SUBJECT:
            super().validate(value)

    def display(self, value: str) -> str:
        return str(_("None")) if value == NO_SUBJECT else super().display(value)

    def read_displayed(self, text: str) -> str | None:
        return NO_SUBJECT if text == self.display(NO_SUBJECT) else super().read_displayed(text)


class FailureReasonField(ChoiceField):
    """A failure reason, given by its name, such as "lease_expired". A reason without a name is given by number."""

    def __init__(self, **kwargs: Any) -> None:
        super().__init__({name: lazy(get_reason_title, str)(name) for name in REASONS}, **kwargs)

    def validate(self, value: str) -> None:
        is_unnamed_number = re.fullmatch(r"-?[0-9]{1,9}", value) and reason_name(int(value)) == value
        if value and value not in REASONS and not is_unnamed_number:
            matches = get_close_matches(value[:MAX_TEXT], REASONS, n=1)
            raise ValidationError(
                _("“%(value)s” is not a failure reason. Try %(suggestion)s."),
                code="invalid_choice",
                params={"value": value[:MAX_TEXT], "suggestion": matches[0] if matches else "validation_error"},
            )


class SourceField(TextField):
    """The name of a source, such as "inbox" or a service, or "other" for every source that is not built in.

    A built-in queue must be given by its short name ("inbox"), and not by its table ("wh_inbox").
    """

    suggestions = (*SOURCES, OTHER_SOURCES)

    def validate(self, value: str) -> None:
        for name, table in SOURCES.items():
            if value == table and value != name:
                message = _("Use “%(name)s” instead of “%(table)s”.")
                raise ValidationError(message, code="invalid", params={"name": name, "table": table})

    def display(self, value: str) -> str:
        return str(capfirst(get_label(value))) if value in self.suggestions else value

    def read_displayed(self, text: str) -> str | None:
        return next((name for name in self.suggestions if self.display(name) == text), None)


class SingleSourceField(SourceField):
    """The name of exactly one source. Unlike `SourceField`, it rejects "other", which stands for several sources."""

    def validate(self, value: str) -> None:
        super().validate(value)
        if value == OTHER_SOURCES:
            raise ValidationError(_("Enter the name of one source."), code="invalid")


def get_source_table(source: str) -> str | None:
    """Convert a `source` parameter to a value of `DeadLetter.source_table`, such as "inbox" to "wh_inbox".

    Return None if the parameter is empty or "other", because neither selects exactly one source.
    """
    if not source or source == OTHER_SOURCES:
        return None
    return SOURCES.get(source, source)


@dataclass(frozen=True, kw_only=True)
class LetterFilter(TimeRangeFilter):
    """Selects dead letters. `since` and `until` apply to the time at which a letter was dead-lettered.

    `reason` says what went wrong, such as "lease_expired". `cause` says why the message got no further attempts.
    """

    after: Cursor | None = None
    status: str = term(CodeField(STATUSES, label=_("Status"), help_text=_("Recovery status")))
    again: str = term(ChoiceField(AGAIN, label=_("Failed again"), help_text=_("Failed again after a recovery")))
    disposition: str = term(
        CodeField(DISPOSITIONS, label=_("Requested"), help_text=_("The action that an operator requested"))
    )
    hold: str = term(ChoiceField(HOLDS, label=_("Hold reason"), help_text=_("Why the system holds the letter")))
    owner: str = term(OwnerField(label=_("Owner"), help_text=_("Assigned user, or - for unassigned")))
    type: str = term(TextField(label=_("Task"), help_text=_("Name of the task"), max_length=MAX_NAME))
    reason: str = term(FailureReasonField(label=_("Reason"), help_text=_("Failure reason")))
    cause: str = term(CodeField(CAUSES, label=_("Cause"), help_text=_("Why the task got no further attempts")))
    source: str = term(SourceField(label=_("Source"), help_text=_("Service, connector or queue of the message")))
    destination: str = term(TextField(label=_("Destination"), help_text=_("Queue or destination"), max_length=MAX_NAME))
    perspective: str = term(TextField(label=_("Perspective"), help_text=_("Perspective name"), max_length=MAX_NAME))
    stream: str = term(StreamField(label=_("Stream"), max_length=MAX_NAME, help_text=_("Stream name or ID")))
    subject: str = term(
        LetterSubjectField(label=_("Subject"), help_text=_("Business object as type:id, or - for none"))
    )
    group: str = term(IdField(label=_("Group"), help_text=_("Group ID")))
    fingerprint: str = term(
        PatternField(
            r"[0-9a-f]{16}",
            label=_("Fingerprint"),
            help_text=_("Error fingerprint"),
            error_messages={"invalid": _("Enter 16 characters from 0-9 and a-f.")},
        )
    )
    generation: str = term(TextField(label=_("Build"), help_text=_("Build on which the task failed")))
    schedule: str = term(
        PatternField(
            r"[0-9]{1,18}",
            label=_("Schedule"),
            help_text=_("ID of the beat entry that sent the task"),
            error_messages={"invalid": _("Enter the number of a schedule.")},
        )
    )
    logged_warning_in: str = term(
        IdField(label=_("Logged a warning in run"), help_text=_("Run whose recovery logged a warning"))
    )
    payload: str = term(TextField(label=_("Payload"), help_text=_("Text in the payload"), min_length=3))
    attribute: str = term(
        PatternField(
            # Matches `payload.country=CH`, or `!payload.country` for the letters that lack the field.
            r"!(payload|arguments|header)[.\[][^=]+|(payload|arguments|header)[.\[=].+|(detail|variable)\..+=.+",
            label=_("Attribute"),
            help_text=_("Field of the payload, such as payload.country=CH"),
            error_messages={
                "invalid": _("Enter payload.field=value, arguments.name=value, header.name=value or !payload.field.")
            },
        )
    )
    searchable: str = term(
        ChoiceField(SEARCHABLE, label=_("Searchable"), help_text=_("Whether the whole payload can be searched"))
    )
    q: str = term(TextField(label=_("Text"), help_text=_("Error text, or an ID such as a request ID")))

    title = _("Dead letters")
    unfiltered_title = _("All dead letters")
    aliases = {"state": "status", "build": "generation", "decision": "disposition", "task": "type"}

    @property
    def reads_payloads(self) -> bool:
        """True if the filter has a term that examines payloads: `payload`, `attribute` or `searchable`."""
        return bool(self.payload or self.attribute or self.searchable)

    @property
    def names_secret(self) -> bool:
        """True if the filter searches for a value that the pages mask as a secret, including a subject's ID."""
        if super().names_secret:
            return True
        subject = self.subject_pair
        if subject is None:
            return False
        subject_type, subject_id = subject
        return mask_subject(subject_type, subject_id) != subject_id

    @property
    def reason_number(self) -> int | None:
        """The `reason` parameter as the number that `DeadLetter.failure_reason` stores, or None if it is not set."""
        return int(REASONS.get(self.reason, self.reason)) if self.reason else None

    @property
    def disposition_number(self) -> int | None:
        """The `disposition` parameter as a number for `DeadLetter.operator_disposition`, or None if it is not set."""
        return DISPOSITIONS.get(self.disposition)

    @property
    def is_other_source(self) -> bool:
        """True if the filter selects every source that is not in `SOURCES`."""
        return self.source == OTHER_SOURCES

    @property
    def source_table(self) -> str | None:
        """The `source` parameter as a value of `DeadLetter.source_table`, or None if it is empty or "other"."""
        return get_source_table(self.source)

    @property
    def is_unassigned(self) -> bool:
        """True if the filter selects unassigned letters."""
        return self.owner == UNASSIGNED

    @property
    def subject_pair(self) -> tuple[str, str] | None:
        """The `subject` parameter as `(type, id)`, or None if it is empty or `NO_SUBJECT`."""
        subject_type, colon, subject_id = self.subject.partition(":")
        return (subject_type, subject_id) if colon else None

    @property
    def group_id(self) -> UUID | None:
        return parse_uuid(self.group)

    @property
    def logged_warning_run_id(self) -> UUID | None:
        return parse_uuid(self.logged_warning_in)

    @property
    def stream_ids(self) -> list[UUID]:
        return find_stream_ids(self.stream)

    @property
    def exact_id(self) -> UUID | None:
        """The search text (`q`) as a UUID, or None if it is ordinary text."""
        return parse_uuid(self.q)
