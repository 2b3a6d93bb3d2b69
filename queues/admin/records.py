"""Admin pages for the event store, the delivery log and the queues' bookkeeping tables."""

from typing import Any

from django.contrib import admin
from django.db.models import QuerySet, TextField
from django.db.models.functions import Cast
from django.http import HttpRequest

from queues.admin.base import MAX_LINE, MAX_TEXT, ReadOnlyAdmin, masked, table
from queues.core.redaction import mask_and_truncate
from queues.models import (
    Arrival,
    CounterDelta,
    CounterTotal,
    DeadLetterSubscription,
    DeliveryLogEntry,
    Destination,
    PerspectiveCursor,
    PerspectiveSubscription,
    SeenMessage,
    ServiceInstance,
    StoredEvent,
)

MAX_CURSORS = 100


def cursor_table(rows: QuerySet[PerspectiveCursor]) -> str:
    """Render perspective cursors as an HTML table."""
    columns = ("perspective_name", "version", "last_event_id", "processed_at", "error")
    cursors = rows.order_by("stream_id", "perspective_name").values_list(*columns)[:MAX_CURSORS]
    return table(
        ("perspective", "version", "last event", "at", "error"),
        [(*rest, mask_and_truncate(error or "", MAX_LINE)) for *rest, error in cursors],
    )


@admin.register(StoredEvent)
class StoredEventAdmin(ReadOnlyAdmin):
    deferred_fields = ("event_data", "metadata", "scope", "envelope_raw")
    search_fields = ("event_id", "stream_id", "aggregate_id")
    ordering = ("-event_id",)
    list_display = ("event_id", "event_type", "stream_id", "version", "created_at")

    def get_fields(self, request: HttpRequest, obj: Any = None) -> list[Any]:
        return [*super().get_fields(request, obj), "cursors"]

    @admin.display(description="perspective cursors")
    def cursors(self, event: StoredEvent) -> str:
        """Return how far each perspective is in the event's stream."""
        return cursor_table(PerspectiveCursor.objects.filter(stream_id=event.stream_id))


@admin.register(DeliveryLogEntry)
class DeliveryLogAdmin(ReadOnlyAdmin):
    deferred_fields = ("failure_detail",)
    search_fields = ("message_id",)
    ordering = ("-id",)
    list_display = (
        "logged_at", "source", "message_id", "attempt", "outcome", "duration_ms", "generation",
        masked("failure_message", limit=MAX_LINE),
    )  # fmt: skip

    def get_fields(self, request: HttpRequest, obj: Any = None) -> list[Any]:
        names = [name for name in super().get_fields(request, obj) if name != "failure_message"]
        return [*names, masked("failure_message")]


@admin.register(SeenMessage)
class SeenMessageAdmin(ReadOnlyAdmin):
    search_fields = ("message_id",)
    ordering = ("-message_id",)
    list_display = ("message_id", "first_seen_at", "observation_count")


@admin.register(ServiceInstance)
class ServiceInstanceAdmin(ReadOnlyAdmin):
    deferred_fields = ("metadata",)
    search_fields = ("instance_id",)
    ordering = ("-last_heartbeat_at", "-instance_id")
    list_display = ("instance_id", "service_name", "host_name", "process_id", "started_at", "last_heartbeat_at")

    def get_fields(self, request: HttpRequest, obj: Any = None) -> list[Any]:
        return [*super().get_fields(request, obj), "masked_metadata"]

    @admin.display(description="metadata")
    def masked_metadata(self, instance: ServiceInstance) -> str:
        """Read the metadata as text, because another program may store JSON nested too deeply for Python."""
        metadata = ServiceInstance.objects.filter(pk=instance.pk).values_list(Cast("metadata", TextField()), flat=True)
        return mask_and_truncate(metadata.first() or "", MAX_TEXT)


@admin.register(Arrival)
class ArrivalAdmin(ReadOnlyAdmin):
    search_fields = ("id",)
    ordering = ("-id",)
    list_display = ("id", "queue", "stream_id")


@admin.register(CounterTotal)
class CounterTotalAdmin(ReadOnlyAdmin):
    search_fields = ("source",)
    ordering = ("source",)
    list_display = ("source", "sent", "returned", "succeeded", "dead_lettered", "removed")


@admin.register(CounterDelta)
class CounterDeltaAdmin(ReadOnlyAdmin):
    search_fields = ("id",)
    ordering = ("-id",)
    list_display = ("id", "source", "sent", "returned", "succeeded", "dead_lettered", "removed")


@admin.register(Destination)
class DestinationAdmin(ReadOnlyAdmin):
    search_fields = ("name",)
    ordering = ("name",)
    list_display = ("name", "state", "failures", "opened_at", "retry_at", "changed_at")
    list_filter = ("state",)

    def get_fields(self, request: HttpRequest, obj: Any = None) -> list[Any]:
        names = [name for name in super().get_fields(request, obj) if name != "last_error"]
        return [*names, masked("last_error")]


@admin.register(PerspectiveSubscription)
class PerspectiveSubscriptionAdmin(ReadOnlyAdmin):
    search_fields = ("event_type",)
    ordering = ("perspective_name", "event_type")
    list_display = ("perspective_name", "event_type", "created_at")


@admin.register(DeadLetterSubscription)
class DeadLetterSubscriptionAdmin(ReadOnlyAdmin):
    search_fields = ("message_type",)
    ordering = ("message_type",)
    list_display = ("message_type", "created_at")
