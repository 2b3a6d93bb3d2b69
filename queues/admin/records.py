"""Admin pages for the event store and the delivery log."""

from collections.abc import Iterable, Sequence
from typing import Any

from django.contrib import admin
from django.contrib.admin.views.main import SEARCH_VAR
from django.db.models import Max, QuerySet
from django.http import HttpRequest

from queues.admin.base import MAX_LINE, SEARCH_HELP_TEXT, ReadOnlyAdmin, hide_secrets, table
from queues.admin.columns import build_column, format_error, format_name, format_time, wrap_name
from queues.admin.filters import MAX_CHOICES, NameFilter
from queues.core.outcomes import OutcomeKind
from queues.core.registry import registry
from queues.core.sources import SHORT_NAMES
from queues.masking.text import mask_and_truncate
from queues.models import (
    DeliveryLogEntry,
    PerspectiveCursor,
    StoredEvent,
)

MAX_CURSORS = 100

MAX_FILTERED_ENTRIES = 50_000
"""How many of the log's newest entries a filter reads. An index for each filter would slow down the workers."""
FILTER_HELP_TEXT = f"{SEARCH_HELP_TEXT} Without a search, the filters cover the newest {MAX_FILTERED_ENTRIES:,}."


def cursor_table(rows: QuerySet[PerspectiveCursor]) -> str:
    """Render cursors as an HTML table."""
    columns = ("perspective_name", "version", "last_event_id", "processed_at", "error")
    cursors = rows.order_by("stream_id", "perspective_name").values_list(*columns)[:MAX_CURSORS]
    cells = [
        (perspective, version, event_id, applied_at, mask_and_truncate(error or "", MAX_LINE))
        for perspective, version, event_id, applied_at, error in cursors
    ]
    return table(("perspective", "version", "last event", "applied at", "error"), cells)


@admin.register(StoredEvent)
class StoredEventAdmin(ReadOnlyAdmin):
    deferred_fields = ("event_data", "metadata", "scope", "envelope_raw")
    search_fields = ("event_id", "stream_id", "aggregate_id")
    search_help_text = f"Search by an exact event ID, aggregate ID or stream. {SEARCH_HELP_TEXT}"
    ordering = ("-event_id",)
    list_display = (build_column("event_type", "Type", wrap_name), "stream_id", "version", "created_at")

    def get_name(self, row: StoredEvent) -> str:
        return format_name(row.event_type)

    def get_fields(self, request: HttpRequest, obj: Any = None) -> list[Any]:
        return [*super().get_fields(request, obj), "cursors"]

    @admin.display(description="progress of perspectives")
    def cursors(self, event: StoredEvent) -> str:
        """Display how far each perspective has got in the stream of this event."""
        return cursor_table(PerspectiveCursor.objects.filter(stream_id=event.stream_id))


def format_result(outcome: str) -> str:
    return format_name(outcome).replace("_", " ").capitalize()


def format_source(source: str) -> str:
    return format_name(SHORT_NAMES.get(source, source)).capitalize()


class LogFilter(NameFilter):
    """Filters the newest entries of the delivery log by `column`, which has no index."""

    column: str

    def filter_by_name(self, queryset: QuerySet[Any], name: str) -> QuerySet[Any]:
        return queryset.filter(**{self.column: name})

    def queryset(self, request: HttpRequest, queryset: QuerySet[Any]) -> QuerySet[Any]:
        is_search = bool(request.GET.get(SEARCH_VAR, "").strip())  # A search is bounded already.
        if self.value() and not is_search:
            newest_id = DeliveryLogEntry.objects.aggregate(newest_id=Max("id", default=0))["newest_id"]
            queryset = queryset.filter(id__gt=newest_id - MAX_FILTERED_ENTRIES)
        return super().queryset(request, queryset)


class ResultFilter(LogFilter):
    title = parameter_name = "result"
    column = "outcome"

    def list_names(self, model: Any) -> Iterable[str]:
        return [outcome.value for outcome in OutcomeKind]

    def get_label(self, name: str) -> str:
        return format_result(name)


class SourceFilter(LogFilter):
    title = parameter_name = column = "source"

    def list_names(self, model: Any) -> Iterable[str]:
        return list(SHORT_NAMES)

    def get_label(self, name: str) -> str:
        return format_source(name)


class TypeFilter(LogFilter):
    title = parameter_name = "type"
    column = "message_type"

    def list_names(self, model: Any) -> Iterable[str]:
        """Return the types that have a handler, and the perspectives. Listing those in the log would read all of it."""
        perspectives = [projection.perspective for projection in registry.projections()]
        return [*registry.types(), *perspectives][:MAX_CHOICES]


@admin.register(DeliveryLogEntry)
class DeliveryLogAdmin(ReadOnlyAdmin):
    deferred_fields = ("failure_detail",)
    search_fields = ("message_id",)
    search_help_text = f"Search by an exact message ID. {FILTER_HELP_TEXT}"
    ordering = ("-id",)
    list_filter = (ResultFilter, SourceFilter, TypeFilter)
    list_display = (  # The time comes first, because it is the link to the entry, and an older entry has no type.
        build_column("logged_at", "Logged at", format_time),
        build_column("message_type", "Type", wrap_name),
        build_column("outcome", "Result", format_result),
        build_column("failure_message", "Error", format_error),
        "attempt",
    )

    def prepare_rows(self, rows: Sequence[Any]) -> None:
        for source in {row.source for row in rows}:
            hide_secrets(source, [row for row in rows if row.source == source], "message_id", "failure_message")
        super().prepare_rows(rows)

    def get_fields(self, request: HttpRequest, obj: Any = None) -> list[Any]:
        columns = {
            "source": build_column("source", "Source", format_source),
            "outcome": build_column("outcome", "Result", format_result),
        }
        return [columns.get(getattr(field, "__name__", field), field) for field in super().get_fields(request, obj)]

    def get_name(self, row: DeliveryLogEntry) -> str:
        return " · ".join(filter(None, [format_name(row.message_type), f"attempt {row.attempt}"]))

    def get_subtitle(self, row: DeliveryLogEntry) -> str:
        return format_error(row.failure_message or "") or format_result(row.outcome)
