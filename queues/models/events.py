"""The event store, perspective (projection) state, and dead-letter hook subscriptions."""

from django.db import models
from django.db.models import Q
from django.db.models.functions import Now

from queues.core.hooks import MAX_HOOKED_TYPE_LENGTH
from queues.models.fields import JSONTextField, timestamps_in_range


class StoredEvent(models.Model):
    """An event in the append-only event store. `version` is its position in the stream, starting at 1."""

    event_id = models.UUIDField(primary_key=True)
    stream_id = models.UUIDField()
    aggregate_id = models.UUIDField(null=True)
    aggregate_type = models.TextField(null=True)
    event_type = models.CharField(max_length=500)
    event_data = JSONTextField()
    metadata = JSONTextField(db_default=models.Value({}, models.JSONField()))
    scope = JSONTextField(null=True)
    version = models.IntegerField()
    created_at = models.DateTimeField(db_default=Now())
    flags = models.IntegerField(null=True)
    commit_sequence = models.BigIntegerField(null=True)
    origin_service_id = models.UUIDField(null=True)
    origin_commit_sequence = models.BigIntegerField(null=True)
    envelope_raw = models.BinaryField(null=True)
    envelope_bytes = models.IntegerField(null=True)

    class Meta:
        db_table = "wh_event_store"
        required_db_vendor = "postgresql"
        verbose_name = "event"
        constraints = [
            # Enforces optimistic concurrency on append, and returns a stream's events in order.
            models.UniqueConstraint(name="wh_event_store_stream_version", fields=["stream_id", "version"]),
            models.UniqueConstraint(name="wh_event_store_aggregate_version", fields=["aggregate_id", "version"]),
            models.CheckConstraint(name="wh_event_store_version_positive", condition=Q(version__gte=1)),
            models.CheckConstraint(
                name="wh_event_store_timestamps_in_range", condition=timestamps_in_range("created_at")
            ),
        ]


class PerspectiveCursor(models.Model):
    """The last event of a stream that a perspective has applied. Updated in the same transaction."""

    pk = models.CompositePrimaryKey("stream_id", "perspective_name")
    stream_id = models.UUIDField()
    perspective_name = models.TextField()
    last_event_id = models.UUIDField(null=True)
    version = models.IntegerField(db_default=0)
    status = models.SmallIntegerField(db_default=0)
    processed_at = models.DateTimeField(db_default=Now())
    error = models.TextField(null=True)
    rewind_trigger_event_id = models.UUIDField(null=True)
    rewind_flagged_at = models.DateTimeField(null=True)
    rewind_first_flagged_at = models.DateTimeField(null=True)
    stream_lock_instance_id = models.UUIDField(null=True)
    stream_lock_expiry = models.DateTimeField(null=True)
    stream_lock_reason = models.CharField(max_length=50, null=True)

    class Meta:
        db_table = "wh_perspective_cursors"
        required_db_vendor = "postgresql"


class PerspectiveSubscription(models.Model):
    """Records that a perspective applies events of a type.

    Subscriptions are stored in the database so that events appended by SQL clients or older deployments also reach a
    new perspective.
    """

    id = models.BigAutoField(primary_key=True)
    perspective_name = models.CharField(max_length=200)
    event_type = models.CharField(max_length=500)
    created_at = models.DateTimeField(db_default=Now())

    class Meta:
        db_table = "queues_perspective_subscriptions"
        required_db_vendor = "postgresql"
        verbose_name = "perspective subscription"
        constraints = [
            # Also used to find the subscribers when an event is appended.
            models.UniqueConstraint(
                name="queues_perspective_subscriptions_unique", fields=["event_type", "perspective_name"]
            ),
        ]


class DeadLetterSubscription(models.Model):
    """Records that a message type has an `on_dead_letter` hook.

    Subscriptions are stored in the database so that hooks also run when a SQL client dead-letters a message.
    """

    id = models.BigAutoField(primary_key=True)
    message_type = models.CharField(max_length=MAX_HOOKED_TYPE_LENGTH)
    created_at = models.DateTimeField(db_default=Now())

    class Meta:
        db_table = "queues_dead_letter_subscriptions"
        required_db_vendor = "postgresql"
        verbose_name = "dead letter subscription"
        constraints = [
            models.UniqueConstraint(name="queues_dead_letter_subscriptions_unique", fields=["message_type"]),
        ]


class PendingRebuild(models.Model):
    """A stream that `manage.py queues rebuild` has yet to rebuild. Deleted in the transaction that rebuilds it."""

    pk = models.CompositePrimaryKey("perspective_name", "stream_id")
    perspective_name = models.TextField()
    stream_id = models.UUIDField()

    class Meta:
        db_table = "queues_pending_rebuilds"
        required_db_vendor = "postgresql"
