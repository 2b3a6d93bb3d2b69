"""The admin for dead letters."""

from collections.abc import Iterable
from typing import Any

from django import forms
from django.contrib import admin
from django.db.models import QuerySet
from django.http import HttpRequest

from deadletters.admin.base import TriageAdmin
from deadletters.admin.columns import (
    MAX_RELATED_ROWS,
    cause_label,
    notes_table,
    reason_label,
)
from deadletters.admin.forms import TriageForm
from deadletters.core.labels import get_label
from deadletters.filters import reason_name
from deadletters.groups.queries import counts
from deadletters.letters.services import change_letter
from deadletters.models import DeadLetter, Disposition, RecoveryStatus
from deadletters.models.letters import EARLIEST_TIME
from queues.admin.base import MAX_LINE, masked, table
from queues.core.outcomes import FailureReason
from queues.core.redaction import mask_subject

LARGE_COLUMNS = ("envelope", "envelope_raw", "metadata", "source_row", "failure_detail", "error_text")
"""Large columns that the admin never loads. The dashboard shows them, masked."""


class ReasonFilter(admin.SimpleListFilter):
    """Filters by failure reason without querying the table for distinct values."""

    title = "failure reason"
    parameter_name = "failure_reason"

    def lookups(self, request: HttpRequest, model_admin: Any) -> Iterable[tuple[str, str]]:
        return [(str(reason.value), get_label(reason_name(reason))) for reason in FailureReason]

    def queryset(self, request: HttpRequest, queryset: QuerySet[Any]) -> QuerySet[Any]:
        allowed = {str(reason.value) for reason in FailureReason}
        return queryset.filter(failure_reason=self.value()) if self.value() in allowed else queryset


class LetterForm(TriageForm):
    operator_disposition = forms.TypedChoiceField(
        label="Decision",
        choices=Disposition.choices,
        coerce=int,
        help_text="Overrides recovery policies and updates the recovery status.",
    )


@admin.register(DeadLetter)
class DeadLetterAdmin(TriageAdmin):
    form = LetterForm
    deferred_fields = LARGE_COLUMNS
    search_fields = ("dead_letter_id", "source_id", "stream_id", "error_fingerprint")
    ordering = ("-dead_lettered_at", "-dead_letter_id")
    list_filter = ("recovery_status", ReasonFilter)
    list_display = (
        "dead_letter_id", masked("message_type"), "recovery_status", "dead_lettered_at",
        masked("error_line", "error", limit=MAX_LINE), reason_label, "operator_disposition", "owner",
        "occurrence_count",
    )  # fmt: skip
    triage_fields = ("owner", "operator_disposition", "muted_until", "muted_until_generation")
    readonly_fieldsets = {
        "Failure": (
            cause_label, reason_label, masked("error_line", "error"), "error_fingerprint", "error_fingerprint_version",
            "attempts_when_dlq", "delays_when_dlq", "occurrence_count", "dead_lettered_at", "first_dead_lettered_at",
            "dead_lettered_by", masked("generation"),
        ),
        "Message": (
            "dead_letter_id", "source_table", "source_id", masked("message_type"), masked("destination"),
            masked("perspective_name"),
            "stream_id", "cycle", "envelope_bytes",
        ),
        "Recovery": (
            "recovery_status", "recovery_attempts", "recoveries_total", "last_recovery_at", "next_recovery_at",
            "recovered_at", "retried_on_generations", "current_item_id", "operator_actor",
            masked("operator_notes"), "fingerprint_checked_at",
        ),
        "Related records": ("subjects_table", "occurrences_table", "payloads_table", notes_table),
    }  # fmt: skip

    def get_queryset(self, request: HttpRequest) -> QuerySet[DeadLetter]:
        return super().get_queryset(request).filter(dead_lettered_at__gte=EARLIEST_TIME)

    def call_service(self, obj: DeadLetter, **kwargs: Any) -> None:
        change_letter(dead_letter_id=obj.pk, **kwargs)

    @admin.display(description="subjects")
    def subjects_table(self, letter: DeadLetter) -> str:
        subjects = list(letter.subjects.order_by("position")[:MAX_RELATED_ROWS])
        subject_counts = counts.count_by_subject(subject.subject_key for subject in subjects)
        rows = [
            (
                subject.type,
                mask_subject(subject.type, subject.id),
                subject_counts.get(subject.subject_key, {}).get(RecoveryStatus.PENDING, 0),
            )
            for subject in subjects
        ]
        return table(("type", "id", "open letters"), rows)

    @admin.display(description="occurrences")
    def occurrences_table(self, letter: DeadLetter) -> str:
        columns = ("number", "dead_lettered_at", "cause", "attempts", "generation", "outcome", "recovery_ended_at")
        occurrences = letter.occurrences.order_by("-number").values_list(*columns)[:MAX_RELATED_ROWS]
        rows = [
            (number, failed_at, get_label(cause), attempts, build, get_label(outcome or ""), ended_at)
            for number, failed_at, cause, attempts, build, outcome, ended_at in occurrences
        ]
        headings = ("number", "failed at", "cause", "attempts", "build", "recovery outcome", "recovery ended at")
        return table(headings, rows)

    @admin.display(description="payload versions")
    def payloads_table(self, letter: DeadLetter) -> str:
        columns = ("version", "edited_by", "at", "reason")
        rows = letter.payloads.order_by("version").values_list(*columns)[:MAX_RELATED_ROWS]
        return table(("version", "edited by", "edited at", "reason"), list(rows))
