"""Admin pages for queued messages. Message bodies are never shown."""

from collections.abc import Iterable, Sequence
from typing import Any

from django.contrib import admin
from django.db.models import Q, QuerySet
from django.http import HttpRequest

from queues.admin.base import SEARCH_HELP_TEXT, ReadOnlyAdmin, hide_secrets, table
from queues.admin.columns import build_column, format_error, format_name, format_time, wrap_name
from queues.admin.filters import MAX_CHOICES, NameFilter
from queues.admin.records import cursor_table
from queues.db import fetch_distinct
from queues.models import InboxMessage, OutboxMessage, PerspectiveCursor, PerspectiveEvent, StoredEvent, Stream

BODY_FIELDS = ("event_data", "metadata", "scope", "envelope_raw", "failure_detail")

TYPE_COLUMN = build_column("message_type", "Type", wrap_name)
ERROR_COLUMN = build_column("error", "Error", format_error)
DUE_COLUMN = build_column("scheduled_for", "Due at", format_time)

IS_QUEUED = Q(processed_at=None, cycle__gt=0)
"""The condition of the indexes that the filters use. See `queues.models.messages.work_indexes`."""


class StatusFilter(admin.SimpleListFilter):
    title = parameter_name = "status"

    def lookups(self, request: HttpRequest, model_admin: Any) -> list[tuple[str, str]]:
        return [("retrying", "Retrying")]

    def queryset(self, request: HttpRequest, queryset: QuerySet[Any]) -> QuerySet[Any]:
        return queryset.filter(IS_QUEUED, failing_since__isnull=False) if self.value() == "retrying" else queryset


class LaneFilter(NameFilter):
    """Filters a queue by `column`, which names the lane of a message."""

    column: str

    def list_names(self, model: Any) -> Iterable[str]:
        is_queued = "processed_at IS NULL AND cycle > 0"
        return fetch_distinct(model._meta.db_table, self.column, where=is_queued, limit=MAX_CHOICES)

    def filter_by_name(self, queryset: QuerySet[Any], name: str) -> QuerySet[Any]:
        return queryset.filter(IS_QUEUED, **{self.column: name})


class TypeFilter(LaneFilter):
    title = parameter_name = "type"
    column = "message_type"


class DestinationFilter(LaneFilter):
    title = parameter_name = column = "destination"


class PerspectiveFilter(LaneFilter):
    title = parameter_name = "perspective"
    column = "perspective_name"


class QueueTableAdmin(ReadOnlyAdmin):
    """The base admin of the inbox, the outbox and the perspective events.

    Lists are ordered by primary key, because another ordering would need an extra index, which would slow down writes.
    """

    name_field = "message_type"
    search_help_text = f"Search by an exact message ID, stream or name from the filters. {SEARCH_HELP_TEXT}"

    def prepare_rows(self, rows: Sequence[Any]) -> None:
        hide_secrets(self.opts.db_table, rows, "pk", "error")
        super().prepare_rows(rows)

    def get_name(self, row: Any) -> str:
        return format_name(getattr(row, self.name_field))

    def get_subtitle(self, row: Any) -> str:
        return format_error(row.error or "")

    def get_fields(self, request: HttpRequest, obj: Any = None) -> list[Any]:
        return [*super().get_fields(request, obj), "stream"]

    @admin.display(description="stream state")
    def stream(self, row: Any) -> str:
        """Display the state of the message's stream: which worker has claimed it, and which dead letter blocks it."""
        columns = ("due_at", "instance_id", "lease_expiry", "held_by", "version")
        queryset = Stream.objects.filter(queue=self.get_queue_name(row), stream_id=row.stream_id)
        return table(
            ("due at", "worker", "claimed until", "blocked by", "version"), list(queryset.values_list(*columns))
        )

    def get_queue_name(self, row: Any) -> str:
        """Return the name of the message's queue, as `Stream.queue` stores it: by default, the table's name."""
        return str(row._meta.db_table)


class MessageAdmin(QueueTableAdmin):
    """The base admin of the inbox and the outbox."""

    deferred_fields = BODY_FIELDS
    search_fields = ("message_id", "stream_id")
    ordering = ("-message_id",)
    lane_field = "message_type"

    def get_search_filter(self, term: str) -> Q:
        """Return the condition that matches a message ID, a lane, or a stream's name or ID.

        The index on `stream_id` covers only unprocessed messages, so the search by stream is limited to those.
        """
        by_id = self.match_exactly(term, ("message_id",))
        by_stream = self.match_exactly(term, ("stream_id",))
        return by_id | Q(by_stream, processed_at=None) | Q(IS_QUEUED, **{self.lane_field: term})


@admin.register(InboxMessage)
class InboxMessageAdmin(MessageAdmin):
    list_filter = (StatusFilter, TypeFilter)
    list_display = (
        TYPE_COLUMN, ERROR_COLUMN, "attempts", build_column("received_at", "Received at", format_time), DUE_COLUMN,
    )  # fmt: skip


@admin.register(OutboxMessage)
class OutboxMessageAdmin(MessageAdmin):
    lane_field = "destination"
    list_filter = (StatusFilter, DestinationFilter)
    list_display = (
        TYPE_COLUMN, build_column("destination", "Destination", wrap_name), ERROR_COLUMN, "attempts", DUE_COLUMN,
    )  # fmt: skip


@admin.register(PerspectiveEvent)
class PerspectiveEventAdmin(QueueTableAdmin):
    deferred_fields = ("envelope_raw", "failure_detail")
    search_fields = ("event_work_id", "stream_id")
    name_field = "perspective_name"
    ordering = ("-event_work_id",)
    list_filter = (StatusFilter, PerspectiveFilter)
    list_display = (
        build_column("perspective_name", "Perspective", wrap_name),
        ERROR_COLUMN,
        "attempts",
        build_column("created_at", "Created at", format_time),
        DUE_COLUMN,
    )

    def get_fields(self, request: HttpRequest, obj: Any = None) -> list[Any]:
        return [*super().get_fields(request, obj), "cursor"]

    def get_search_filter(self, term: str) -> Q:
        return super().get_search_filter(term) | Q(IS_QUEUED, perspective_name=term)

    def get_queue_name(self, row: PerspectiveEvent) -> str:
        return f"{row._meta.db_table}:{row.perspective_name}"

    @admin.display(description="progress")
    def cursor(self, row: PerspectiveEvent) -> str:
        """Display how far the perspective has got in the stream of this event."""
        # Take the stream ID from the stored event, because `row.stream_id` can differ. A sequential perspective queues
        # the events of all streams under one shared ID. Its cursors still use the real stream IDs.
        event = StoredEvent.objects.only("stream_id").filter(pk=row.event_id).first()
        stream_id = event.stream_id if event else row.stream_id
        queryset = PerspectiveCursor.objects.filter(stream_id=stream_id, perspective_name=row.perspective_name)
        return cursor_table(queryset)
