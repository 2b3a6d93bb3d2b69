"""The admin for dead letters.

Operators can edit a letter's triage fields, and apply an action such as hold or give up. Everything else is read-only.
A comment that is saved without any change becomes a note.
"""

from collections.abc import Sequence
from typing import Any
from uuid import UUID

from django import forms
from django.contrib import admin, messages
from django.db.models import Q, QuerySet
from django.db.models.functions import Left
from django.db.models.lookups import Exact, In
from django.http import HttpRequest
from django.template.loader import render_to_string
from django.utils.html import format_html_join

from deadletters.admin import lazy
from deadletters.admin.base import MAX_OWNERS, TriageAdmin, match_names
from deadletters.admin.columns import (
    MAX_RELATED_ROWS,
    NARROW_LENGTH,
    cause_label,
    format_narrow,
    name_letter,
    name_subject,
    notes_table,
    reason_label,
    render_link,
)
from deadletters.admin.filters import ReasonFilter, SourceFilter, StatusFilter, TaskFilter
from deadletters.admin.forms import build_triage_form
from deadletters.base.filters import SubjectFilter
from deadletters.base.labels import get_label
from deadletters.base.permissions import EDIT_PAYLOAD, VIEW
from deadletters.contents.payloads.secrets import get_masked_warnings
from deadletters.letters.actions import TRIAGE_ACTIONS
from deadletters.letters.forms import LetterTriageForm
from deadletters.letters.queries.delivery_log import has_log_entries
from deadletters.letters.queries.released import find_released_messages
from deadletters.models import DeadLetter, DeadLetterSubject, RecoveryStatus
from deadletters.models.letters import EARLIEST_TIME, OWNER_PREFIX, TYPE_PREFIX
from deadletters.subjects.queries import count_by_subject
from queues.admin.base import EMPTY, table
from queues.admin.changelist import COUNT_CAP
from queues.admin.columns import build_column, format_error, format_name, format_time, wrap_name
from queues.admin.texts import HELP_TEXTS, LABELS
from queues.db import fetch_distinct
from queues.masking.text import mask_subject, mask_text

LARGE_COLUMNS = ("envelope", "envelope_raw", "metadata", "source_row", "failure_detail", "error_text", "diagnostics")
"""Large columns that the admin never loads. The dashboard shows them, masked."""


class LetterAdminForm(build_triage_form(LetterTriageForm)):  # type: ignore[misc]
    # The service validates the action, so the choices only fill the menu.
    action = forms.CharField(required=False, widget=forms.Select, help_text="Applied when you save.")
    note_only = forms.BooleanField(required=False, help_text="Add the comment as a note, without holding the letter.")


def _find_subject_keys(term: str) -> list[UUID]:
    return [subject.key for subject in lazy.subject_listing.find_exact(SubjectFilter(q=term))]


@admin.register(DeadLetter)
class DeadLetterAdmin(TriageAdmin):
    form = LetterAdminForm
    deferred_fields = LARGE_COLUMNS
    search_fields = ("dead_letter_id", "source_id", "stream_id", "error_fingerprint")
    search_help_text = "Search by words of the error, or by a subject, task, status, owner, ID, stream or fingerprint."
    ordering = ("-dead_lettered_at", "-dead_letter_id")
    list_filter = (("recovery_status", StatusFilter), SourceFilter, ReasonFilter, TaskFilter)
    list_display = (
        build_column("error_line", "Error", format_error),
        "subject",
        build_column("message_type", "Task", wrap_name),
        "recovery_status",
        build_column("dead_lettered_at", "Failed at", format_time),
        build_column("owner", "Owner", format_narrow),
    )
    triage_fields = ("action", *LetterTriageForm.base_fields)
    readonly_fieldsets = {
        "Failure": (
            "recovery_status", "error_line", "message_type", "source_table", "dead_lettered_at", "payload_links",
            "warnings_table", "subjects_table", notes_table,
        ),
        "Attempts": (
            cause_label, reason_label, "attempts_when_dlq", "delays_when_dlq", "occurrence_count",
            "first_dead_lettered_at", "dead_lettered_by", "generation", "log_entries", "occurrences_table",
        ),
        "Recovery": (
            "requested_action", "recovery_attempts", "recoveries_total", "last_recovery_at", "next_recovery_at",
            "recovered_at", "retried_builds", "operator_actor", "operator_notes",
        ),
        "Message": (
            "dead_letter_id", "source_id", "destination", "perspective_name", "stream_id", "envelope_bytes",
            "payloads_table", "error_fingerprint", "error_fingerprint_version",
        ),
    }  # fmt: skip
    collapsed_fieldsets = ("Attempts", "Recovery", "Message")
    labels = {
        **LABELS,
        "attempts_when_dlq": "Attempts",
        "dead_lettered_at": "Failed at",
        "dead_lettered_by": "Worker",
        "delays_when_dlq": "Delays",
        "error_fingerprint": "Fingerprint",
        "error_fingerprint_version": "Fingerprint version",
        "error_line": "Error",
        "first_dead_lettered_at": "First failed at",
        "message_type": "Task",
        "occurrence_count": "Failures",
        "operator_actor": "Last handled by",
        "operator_notes": "Latest note or comment",
        "recoveries_total": "Recoveries",
        "recovery_attempts": "Recoveries by policies",
        "recovery_status": "Status",
        "source_id": "Message ID",
        "source_table": "Source",
    }
    help_texts = {
        **{name: HELP_TEXTS[name] for name in ("destination", "generation", "perspective_name", "stream_id")},
        "attempts_when_dlq": "The attempts that led to the latest failure. Those of earlier failures are listed below.",
        "cause_label": "Why the task got no further attempt.",
        "delays_when_dlq": HELP_TEXTS["delays"],
        "error_fingerprint": "A hash of the error, which selects the letter's group.",
        "error_fingerprint_version": "The version of the rules that computed the fingerprint.",
        "log_entries": "The logged attempts of this letter's message, including those of its recoveries.",
        "next_recovery_at": "When automatic recovery next looks at this letter.",
        "occurrence_count": "How often the task has become a dead letter, including after recoveries.",
        "operator_actor": "Who last changed, annotated or recovered this letter. Runs do not count.",
        "requested_action": "The action that an operator requested. It overrides the policies.",
        "payload_links": "On the dashboard, with secrets masked.",
        "payloads_table": "Empty unless the payload was edited.",
        "reason": "Recorded in the audit log. Saved on its own, it is a note, and holds the letter for inspection.",
        "reason_label": "The category of the error. A policy can select letters by it.",
        "recoveries_total": "How often an operator, a policy or a deploy has sent the task again.",
        "recovery_attempts": "These count towards a policy's limit. Releasing the letter restarts the count.",
        "retried_builds": "A deploy sends a letter at most once on each build.",
        "subjects_table": "The orders, customers or other things that the failure affects.",
        "warnings_table": "Why recovering this letter could do harm.",
    }

    def get_queryset(self, request: HttpRequest) -> QuerySet[DeadLetter]:
        # Every letter meets this condition. PostgreSQL needs it to use the partial index on `dead_lettered_at`.
        return super().get_queryset(request).filter(dead_lettered_at__gte=EARLIEST_TIME)

    def get_search_filter(self, term: str) -> Q:
        """Return a condition that matches letters by `search_fields` or by a subject, such as "order 1042"."""
        condition = super().get_search_filter(term)
        subject_keys = _find_subject_keys(term)
        if not subject_keys:
            return condition
        # With OR instead of UNION, PostgreSQL would read every letter.
        ids_by_subject = DeadLetterSubject.objects.filter(subject_key__in=subject_keys).values("dead_letter_id")
        ids_by_field = DeadLetter.objects.filter(condition).order_by().values("pk")
        return Q(pk__in=ids_by_subject.union(ids_by_field))

    def get_search_results(
        self, request: HttpRequest, queryset: QuerySet[Any], search_term: str
    ) -> tuple[QuerySet[Any], bool]:
        """Add the letters whose task, owner or status is the term, and those whose error and task have its words.

        The words are searched in masked text. With `error_text` in `search_fields`, a user could guess a secret
        piece by piece.
        """
        letters, _may_have_duplicates = super().get_search_results(request, queryset, search_term)
        term = search_term.strip()
        if not term or mask_text(term) != term:
            return letters, False
        statuses = [status for status in RecoveryStatus if status.label.casefold() == term.casefold()]
        owners = fetch_distinct(
            DeadLetter._meta.db_table, f"left(owner, {OWNER_PREFIX})", where="owner IS NOT NULL", limit=MAX_OWNERS
        )
        matches = [
            queryset.filter(Exact(Left("message_type", TYPE_PREFIX), term)),  # These are the indexed expressions.
            queryset.filter(In(Left("owner", OWNER_PREFIX), [term, *match_names(owners, term)]), owner__isnull=False),
            *(queryset.filter(recovery_status=status) for status in statuses),
        ]
        words = lazy.text_search.get_words(term)
        if len(words) == 1 and lazy.text_search.can_use_index(term):  # It may be an identifier, such as a trace ID.
            matches.append(lazy.text_search.filter_letters(queryset, term.strip('…:· "“”„')))
        elif any(map(lazy.text_search.can_use_index, words)):
            matches.append(lazy.text_search.filter_by_words(queryset, words))
        subject, separator, task = term.rpartition(" · ")
        if separator:  # The title of a letter's page, whose task may be shortened.
            links = DeadLetterSubject.objects.filter(subject_key__in=_find_subject_keys(subject))
            of_subject = queryset.filter(pk__in=links.values("dead_letter_id"))
            tasks = of_subject.order_by().values_list("message_type", flat=True).distinct()[:MAX_RELATED_ROWS]
            matches.append(of_subject.filter(message_type__in=[name for name in tasks if format_name(name) == task]))
        # The list ends at `COUNT_CAP`, so older matches need not be read.
        newest = [match.order_by(*self.ordering).values("pk")[: COUNT_CAP + 1] for match in matches]
        return queryset.filter(lazy.text_search.is_among(letters.order_by().values("pk").union(*newest))), False

    def render_change_form(self, request: HttpRequest, context: dict[str, Any], *args: Any, **kwargs: Any) -> Any:
        letter = kwargs["obj"]
        # `payload_links()` does not receive the request.
        vars(letter)["may_edit_payload"] = self.is_allowed(request, [EDIT_PAYLOAD], letter)
        return super().render_change_form(request, context, *args, **kwargs)

    def prepare_rows(self, rows: Sequence[Any]) -> None:
        # This also sets each letter's `error_line`, which the pages show as "Error".
        for row in lazy.letter_rows.with_subjects(rows):
            vars(row.letter)["first_subject"] = row.subject
        super().prepare_rows(rows)

    def get_name(self, row: Any) -> str:
        subject = row.first_subject
        return name_letter(row.message_type, subject and subject.type, subject and subject.id)

    def get_subtitle(self, row: DeadLetter) -> str:
        return format_error(row.error_line or "")

    def has_change_permission(self, request: HttpRequest, obj: Any = None) -> bool:
        """Return True if the user has the permission for at least one triage action, such as hold or give up."""
        return any(self.is_allowed(request, [VIEW, action.permission], obj) for action in TRIAGE_ACTIONS.values())

    def get_sources(self, obj: DeadLetter) -> list[str]:
        return [obj.source_table]

    def get_fieldsets(self, request: HttpRequest, obj: Any = None) -> Any:
        fieldsets = super().get_fieldsets(request, obj)
        _heading, triage_section = fieldsets[0]
        if self.has_change_permission(request, obj):
            triage_section["fields"].append("note_only")
        else:
            triage_section["fields"].remove("action")
        if not request.user.has_perm("queues.view_deliverylogentry"):
            for _heading, section in fieldsets:
                section["fields"] = [field for field in section["fields"] if field != "log_entries"]
        return fieldsets

    def get_form(self, request: HttpRequest, obj: Any = None, change: bool = False, **kwargs: Any) -> Any:
        """Return the form class, with a menu of the actions that the user may apply to this letter."""
        form_class = super().get_form(request, obj, change, **kwargs)
        # Offer the actions that set fixed column values (`action.values`), such as hold. The other actions, such as
        # assign, only store user input, for which the form has its own fields.
        choices = [
            (action.name, action.label)
            for action in TRIAGE_ACTIONS.values()
            if action.values and obj and action.applies_to(obj) and action.is_permitted(request.user, obj)
        ]
        field = form_class.base_fields["action"]
        field.widget.choices = [("", "No action"), *choices]
        if "give_up" in dict(choices):
            # A letter can block the later messages of its stream. Warn that giving up lets those messages run.
            released = find_released_messages(DeadLetter.objects.filter(pk=obj.pk))
            context = {"released": released, "condition": "If you give up:"}
            field.help_text += render_to_string("deadletters/components/released_messages.html", context)
        return form_class

    def save_model(self, request: HttpRequest, obj: DeadLetter, form: Any, change: Any) -> None:
        arguments = {"dead_letter_id": obj.pk, "user": request.user, "text": form.cleaned_data["reason"]}
        is_note_only = form.cleaned_data["note_only"]
        if not arguments["text"] or set(form.changed_data) & set(self.triage_fields):
            super().save_model(request, obj, form, change)
        elif not is_note_only:
            _note, hold = lazy.note_services.add_note_and_hold(**arguments)
            level = messages.INFO if hold.is_complete else messages.WARNING
            self.message_user(request, f"Note added. {hold.describe()}".strip(), level)
        if arguments["text"] and is_note_only:
            lazy.note_services.add_note(**arguments)

    def call_service(self, obj: DeadLetter, **kwargs: Any) -> lazy.letter_services.ChangeSet:
        action = kwargs["changes"].pop("action", "")
        return lazy.letter_services.change_letter(dead_letter_id=obj.pk, action=action, **kwargs)

    @admin.display(description="subject")
    def subject(self, letter: Any) -> str | None:
        subject = letter.first_subject
        return name_subject(subject.type, subject.id, NARROW_LENGTH) if subject else None

    def requested_action(self, letter: DeadLetter) -> str:
        return letter.get_operator_disposition_display() if letter.operator_disposition else EMPTY

    @admin.display(description="payload")
    def payload_links(self, letter: Any) -> str:
        links = [render_link("View", "deadletters:letter_detail", letter.pk, fragment="payload")]
        if letter.may_edit_payload and links != [EMPTY]:
            links.append(render_link("Edit and recover", "deadletters:payload_edit", letter.pk))
        return format_html_join(" · ", "{}", [(link,) for link in links])

    @admin.display(description="delivery log")
    def log_entries(self, letter: DeadLetter) -> str:
        if not has_log_entries(letter):
            return EMPTY
        view_name = f"{self.admin_site.name}:queues_deliverylogentry_changelist"
        return render_link("View entries", view_name, query={"q": letter.pk})

    @admin.display(description="retried on builds")
    def retried_builds(self, letter: DeadLetter) -> str:
        return table(("build",), [(build,) for build in letter.retried_on_generations[:MAX_RELATED_ROWS]])

    @admin.display(description="warnings")
    def warnings_table(self, letter: DeadLetter) -> str:
        return table(("warning",), [(warning,) for warning in get_masked_warnings(letter)])

    @admin.display(description="subjects")
    def subjects_table(self, letter: DeadLetter) -> str:
        subjects = list(letter.subjects.order_by("position")[:MAX_RELATED_ROWS])
        subject_counts = count_by_subject(subject.subject_key for subject in subjects)
        rows = [
            (
                subject.type,
                mask_subject(subject.type, subject.id),
                subject_counts.get(subject.subject_key, {}).get(RecoveryStatus.PENDING, 0),
            )
            for subject in subjects
        ]
        return table(("type", "ID", "open letters"), rows)

    @admin.display(description="history of failures")
    def occurrences_table(self, letter: DeadLetter) -> str:
        columns = ("number", "dead_lettered_at", "cause", "attempts", "generation", "outcome", "recovery_ended_at")
        occurrences = letter.occurrences.order_by("-number").values_list(*columns)[:MAX_RELATED_ROWS]
        rows = [
            (number, failed_at, get_label(cause), attempts, build, get_label(outcome or ""), ended_at)
            for number, failed_at, cause, attempts, build, outcome, ended_at in occurrences
        ]
        headings = ("number", "failed at", "how it failed", "attempts", "build", "recovery result", "recovery ended at")
        return table(headings, rows)

    @admin.display(description="payload versions")
    def payloads_table(self, letter: DeadLetter) -> str:
        columns = ("version", "edited_by", "at", "reason")
        rows = letter.payloads.order_by("version").values_list(*columns)[:MAX_RELATED_ROWS]
        return table(("version", "edited by", "edited at", "comment"), list(rows))
