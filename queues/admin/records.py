"""Admin pages for the event store and the delivery log."""

from collections.abc import Sequence
from typing import Any

from django.contrib import admin
from django.db.models import QuerySet
from django.http import HttpRequest

from queues.admin.base import MAX_LINE, ReadOnlyAdmin, hide_secrets, table
from queues.masking.text import mask_and_truncate
from queues.models import (
    DeliveryLogEntry,
    PerspectiveCursor,
    StoredEvent,
)

MAX_CURSORS = 100


def cursor_table(rows: QuerySet[PerspectiveCursor]) -> str:
    """Render cursors as an HTML table. A cursor records how far a perspective (read model) has got in one stream."""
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
    search_help_text = "Search by an exact event or aggregate ID, or by a stream's name or ID."
    ordering = ("-event_id",)
    list_display = ("event_id", "event_type", "stream_id", "version", "created_at")

    def get_fields(self, request: HttpRequest, obj: Any = None) -> list[Any]:
        return [*super().get_fields(request, obj), "cursors"]

    @admin.display(description="progress of perspectives")
    def cursors(self, event: StoredEvent) -> str:
        """Display how far each perspective (read model) has got in the stream of this event."""
        return cursor_table(PerspectiveCursor.objects.filter(stream_id=event.stream_id))


@admin.register(DeliveryLogEntry)
class DeliveryLogAdmin(ReadOnlyAdmin):
    deferred_fields = ("failure_detail",)
    search_fields = ("message_id",)
    search_help_text = "Search by an exact message ID."
    ordering = ("-id",)
    list_display = (
        "logged_at", "source", "message_id", "attempt", "outcome", "duration_ms", "generation",
        "failure_message",
    )  # fmt: skip

    def prepare_rows(self, rows: Sequence[Any]) -> None:
        for source in {row.source for row in rows}:
            hide_secrets(source, [row for row in rows if row.source == source], "message_id", "failure_message")
