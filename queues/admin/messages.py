"""Admin pages for queued messages. Message bodies are never shown."""

from collections.abc import Sequence
from typing import Any

from django.contrib import admin
from django.db.models import Q
from django.http import HttpRequest

from queues.admin.base import ReadOnlyAdmin, hide_secrets, table
from queues.admin.records import cursor_table
from queues.models import InboxMessage, OutboxMessage, PerspectiveCursor, PerspectiveEvent, StoredEvent, Stream

BODY_FIELDS = ("event_data", "metadata", "scope", "envelope_raw", "failure_detail")


class QueueTableAdmin(ReadOnlyAdmin):
    """The base admin of the inbox, the outbox and the perspective events.

    Lists are ordered by primary key, because another ordering would need an extra index, which would slow down writes.
    """

    search_help_text = "Search by an exact message ID, or by a stream's name or ID."

    def prepare_rows(self, rows: Sequence[Any]) -> None:
        hide_secrets(self.opts.db_table, rows, "pk", "error")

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

    def get_search_filter(self, term: str) -> Q:
        """Return the condition that matches a message ID, or a stream's name or ID.

        The index on `stream_id` covers only unprocessed messages, so the search by stream is limited to those.
        """
        by_id = self.match_exactly(term, ("message_id",))
        by_stream = self.match_exactly(term, ("stream_id",))
        return by_id | Q(by_stream, processed_at=None)


@admin.register(InboxMessage)
class InboxMessageAdmin(MessageAdmin):
    list_display = (
        "message_id", "message_type", "received_at", "scheduled_for", "attempts", "delays", "lease_expiry",
        "error",
    )  # fmt: skip


@admin.register(OutboxMessage)
class OutboxMessageAdmin(MessageAdmin):
    list_display = (
        "message_id", "message_type", "destination", "created_at", "scheduled_for", "attempts", "delays",
        "error",
    )  # fmt: skip


@admin.register(PerspectiveEvent)
class PerspectiveEventAdmin(QueueTableAdmin):
    deferred_fields = ("envelope_raw", "failure_detail")
    search_fields = ("event_work_id", "stream_id")
    ordering = ("-event_work_id",)
    list_display = (
        "event_work_id", "perspective_name", "stream_id", "created_at", "scheduled_for", "attempts",
        "error",
    )  # fmt: skip

    def get_fields(self, request: HttpRequest, obj: Any = None) -> list[Any]:
        return [*super().get_fields(request, obj), "cursor"]

    def get_queue_name(self, row: PerspectiveEvent) -> str:
        return f"{row._meta.db_table}:{row.perspective_name}"

    @admin.display(description="progress")
    def cursor(self, row: PerspectiveEvent) -> str:
        """Display how far the perspective (read model) has got in the stream of this event."""
        # Take the stream ID from the stored event, because `row.stream_id` can differ. A *sequential* perspective
        # applies the events of all streams in one order, so it queues them under one shared ID. Its cursors, which
        # record its progress, still use the real stream IDs.
        event = StoredEvent.objects.only("stream_id").filter(pk=row.event_id).first()
        stream_id = event.stream_id if event else row.stream_id
        queryset = PerspectiveCursor.objects.filter(stream_id=stream_id, perspective_name=row.perspective_name)
        return cursor_table(queryset)
