"""The admin for failure groups. A group consists of the letters that failed with the same error.

Operators can edit a group's triage fields, such as its owner and state. Everything else is read-only.
"""

from collections.abc import Sequence
from datetime import timedelta
from typing import Any

from django.contrib import admin
from django.db.models import Q
from django.http import HttpRequest
from django.utils import timezone

from deadletters.admin import lazy
from deadletters.admin.base import MAX_OWNERS, TriageAdmin, match_names
from deadletters.admin.columns import (
    MAX_RELATED_ROWS,
    format_narrow,
    name_letters,
    notes_table,
    render_link,
)
from deadletters.admin.filters import StatusFilter
from deadletters.admin.forms import build_triage_form
from deadletters.base.labels import source_label
from deadletters.groups.queries import counts
from deadletters.letters.forms import SETTABLE_STATES, GroupTriageForm
from deadletters.models import (
    Disposition,
    FailureGroup,
    GroupFingerprint,
    GroupState,
    RecoveryStatus,
)
from queues.admin.base import EMPTY, table
from queues.admin.columns import build_column, format_error, wrap_name
from queues.core.messages import as_uuid

TREND_WINDOW = timedelta(days=2)
HOLD_LABELS = {Disposition.NONE.value: "Not held", Disposition.HOLD_INDEFINITELY.value: "Held"}


class GroupAdminForm(build_triage_form(GroupTriageForm)):  # type: ignore[misc]
    """The triage form of a group. It offers the group's current state and the states that a user may choose."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        states = dict.fromkeys([self.instance.state, *SETTABLE_STATES])  # Removes a duplicate, keeping the order.
        if "state" in self.fields:  # A read-only page has no fields.
            self.fields["state"].choices = [(state, GroupState(state).label) for state in states]
            self.fields["operator_disposition"].choices = HOLD_LABELS.items()


@admin.register(FailureGroup)
class FailureGroupAdmin(TriageAdmin):
    form = GroupAdminForm
    search_fields = ("group_id",)
    search_help_text = "Search by words of the error, or by a task, status, owner, ticket, ID or fingerprint."
    ordering = ("-last_seen_at", "-group_id")
    list_filter = (("state", StatusFilter),)
    list_display = (
        "error",
        build_column("message_type", "Task", wrap_name),
        "state",
        build_column("owner", "Owner", format_narrow),
        build_column("ticket", "Ticket", format_narrow),
        "last_seen_at",
    )
    triage_fields = (
        "owner", "state", "fixed_in_generation", "operator_disposition", "muted_until", "ticket", "runbook",
    )  # fmt: skip
    readonly_fieldsets = {
        "Error": (
            "pattern", "message_type", "sample_line", "sample", "counts_table",
            "first_seen_at", "last_seen_at", "state_at", "held_at", notes_table,
        ),
        "Related records": ("group_id", "fingerprints_table", "aliases_table", "trend_table"),
    }  # fmt: skip
    collapsed_fieldsets = ("Related records",)
    labels = {
        "first_seen_at": "First seen",
        "group_id": "Group ID",
        "last_seen_at": "Last seen",
        "message_type": "Task",
        "operator_disposition": "Hold",
        "pattern": "Error pattern",
        "sample_line": "Sample error",
        "state": "Status",
        "state_at": "Status changed at",
    }
    help_texts = {
        "aliases_table": "The groups that were merged into this one.",
        "fingerprints_table": "Hashes of errors. A letter that has one of them belongs to this group.",
        "fixed_in_generation": "For the status “Resolved in a build”. A failure on an earlier build is no regression.",
        "hold": "Keeps the group's current and future letters from automatic recovery.",
        "message_type": "The task of the sample letter. Other letters can have other tasks.",
        "muted_until": "Silences the group's alerts until then. It stops no recovery.",
        "operator_disposition": "Keeps the group's current and future letters from automatic recovery.",
        "pattern": "The error message, with placeholders for the parts that vary.",
        "reason": "Recorded in the audit log. Saved on its own, it is a note.",
        "state": "“Held” and “Regression” are set automatically.",
    }

    def prepare_rows(self, rows: Sequence[FailureGroup]) -> None:
        for group in rows:
            # This recomputes a missing or stale title and error pattern, without saving them.
            lazy.descriptions.described(group)
        super().prepare_rows(rows)

    def get_name(self, row: FailureGroup) -> str:
        return format_error(row.title)

    def get_subtitle(self, row: FailureGroup) -> str:
        return format_error(row.sample_message) if row.sample_message != row.title else ""

    def get_search_filter(self, term: str) -> Q:
        """Return a condition that matches a group by an exact value, or by words of its masked error and task."""
        groups = GroupFingerprint.objects.filter(fingerprint=term).values_list("group_id", flat=True)[:MAX_RELATED_ROWS]
        condition = super().get_search_filter(term) | Q(pk__in=list(groups))
        words = lazy.text_search.get_words(term)
        if as_uuid(term) or not words:
            return condition
        states = [state for state in GroupState if state.label.casefold() == term.casefold()]
        owners = FailureGroup.objects.exclude(owner=None).order_by().values_list("owner", flat=True).distinct()
        condition |= Q(state__in=states) | Q(owner__in=match_names(owners[:MAX_OWNERS], term))
        return (
            condition
            | lazy.group_listing.match_words(words)
            | self.match_exactly(term, ("message_type", "owner", "ticket"))
        )

    def get_fieldsets(self, request: HttpRequest, obj: Any = None) -> Any:
        fieldsets = super().get_fieldsets(request, obj)
        if not self.has_change_permission(request, obj):
            _heading, triage_section = fieldsets[0]
            triage_section["fields"][self.triage_fields.index("operator_disposition")] = "hold"
        return fieldsets

    def get_readonly_fields(self, request: HttpRequest, obj: Any = None) -> list[Any]:
        return [*super().get_readonly_fields(request, obj), "hold"]

    def hold(self, group: FailureGroup) -> str:
        return HOLD_LABELS[group.operator_disposition]

    def get_sources(self, obj: FailureGroup) -> list[str] | None:
        return counts.count_by_group([obj.pk])[obj.pk].sources

    def call_service(self, obj: FailureGroup, **kwargs: Any) -> lazy.letter_services.ChangeSet:
        return lazy.group_services.change_group(group_id=obj.pk, **kwargs)

    def error(self, group: FailureGroup) -> str:
        return ": ".join(filter(None, [str(group), self.get_subtitle(group)]))

    @admin.display(description="sample letter")
    def sample(self, group: FailureGroup) -> str:
        name = name_letters([group.sample_letter_id]).get(group.sample_letter_id)
        view_name = f"{self.admin_site.name}:deadletters_deadletter_change"
        return render_link(name, view_name, group.sample_letter_id) if name else EMPTY

    @admin.display(description="fingerprints")
    def fingerprints_table(self, group: FailureGroup) -> str:
        columns = ("fingerprint", "version")
        return table(columns, list(group.fingerprints.order_by(*columns).values_list(*columns)[:MAX_RELATED_ROWS]))

    @admin.display(description="merged groups")
    def aliases_table(self, group: FailureGroup) -> str:
        columns = ("alias", "merged_by", "merged_at")
        rows = group.aliases.order_by("-merged_at").values_list(*columns)[:MAX_RELATED_ROWS]
        return table(("former ID", "merged by", "merged at"), list(rows))

    @admin.display(description="letters")
    def counts_table(self, group: FailureGroup) -> str:
        by_source = counts.count_by_group([group.pk])[group.pk].by_source
        rows = [
            (source_label(source), RecoveryStatus(status).label, total)
            for source, by_status in by_source.items()
            for status, total in by_status.items()
        ]
        return table(("source", "status", "letters"), rows)

    @admin.display(description="failures in the last two days")
    def trend_table(self, group: FailureGroup) -> str:
        buckets = counts.get_hourly_counts([group.pk], timezone.now() - TREND_WINDOW)[group.pk]
        rows = list(reversed(buckets))
        return table(("hour", "build", "failures"), rows[:MAX_RELATED_ROWS])
