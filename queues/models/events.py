"""The event store, perspective (projection) state, and dead-letter hook subscriptions."""

from django.db import models
from django.db.models import Q
from django.db.models.functions import Now
from django.utils.translation import gettext_lazy as _

from queues.core.hooks import MAX_HOOKED_TYPE_LENGTH
from queues.core.sources import PERSPECTIVES, Queue
from queues.models.fields import JSONTextField, timestamps_in_range
from queues.models.messages import PerspectiveEvent
from queues.models.streams import StreamBlock


class StoredEvent(models.Model):
    """An event in the append-only event store.

    Attributes:
        version: The event's number within its stream, starting at 1.
        position: Orders the events of all streams. It exceeds that of every event that had committed when this one was
            appended. Positions have gaps, and concurrent transactions can commit them out of order.
    """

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
    # An identity column. Declaring a default makes Django leave the value to the database.
    position = models.BigIntegerField(db_default=0, editable=False)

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
        indexes = [
            # For finding the earlier events of a subscription.
            models.Index(name="wh_event_store_type_position", fields=["event_type", "position"]),
        ]


class TypeRename(models.Model):
    """A call of `rename_type` by any build. It lets a build that was rolled back handle the new name."""

    pk = models.CompositePrimaryKey("former_name", "name")
    former_name = models.CharField(max_length=500)
    name = models.CharField(max_length=500)

    class Meta:
        db_table = "queues_type_renames"
        required_db_vendor = "postgresql"
        default_permissions = ()


class Stage(models.TextChoices):
    """Drainers claim a perspective's events only while it is RUNNING. See `queues.perspectives.catch_up`."""

    PREPARING = "preparing"
    POSSIBLE_RENAME = "possible_rename"
    RUNNING = "running"
    RETIRED = "retired"


class RebuildReason(models.TextChoices):
    """Why a read model may differ from its events until it is rebuilt."""

    TYPE_ADDED = "type_added", _("It has missed earlier events of a type that was added.")
    TYPE_RETIRED = "type_retired", _("It has applied events of a type that was retired.")
    RAN_IN_PARALLEL = "ran_in_parallel", _("Its streams are not independent, but they have run in parallel.")
    OVERTAKEN = "overtaken", _("Later events have overtaken a dead-lettered event.")
    TWO_NAMES = "two_names", _("It has also applied events under another name.")
    BUILD_CHANGED = "build_changed", _("Its code may have changed during its last rebuild.")
    UNFINISHED = "unfinished", _("Its last rebuild had not finished when Deadletters was upgraded.")


class Perspective(models.Model):
    """The stored state of a perspective. Lock it before its letters, streams and queued events.

    Attributes:
        key: The name that the perspective had first. Other tables store it as `perspective_name`, whatever it is called
            later, so that old and new builds share one queue.
        names: All names that builds have given it. The first is the newest. Empty if another row has taken them over.
        is_sequential: Its events are queued in the single stream ALL_STREAMS.
        start_position: Events up to this position precede the perspective's start.
        end_position: While preparing, later events are known to be queued when they are appended.
        awaited_transactions: While preparing, the virtual IDs of the transactions that must end first, or None if they
            have not been listed yet.
        is_new: It has not run since it was created or returned from retirement.
        catch_up_total: The number of events in the current catch-up, or None if there is none.
        reset_build: If that catch-up is a rebuild, the build that has emptied the read model.
    """

    key = models.CharField(primary_key=True, max_length=200)
    names = models.JSONField()
    stage = models.TextField(choices=Stage, default=Stage.RUNNING)
    is_sequential = models.BooleanField(default=False)
    start_position = models.BigIntegerField(default=0)
    end_position = models.BigIntegerField(null=True)
    awaited_transactions = models.JSONField(null=True)
    is_new = models.BooleanField(default=False)
    rebuild_reason = models.TextField(choices=RebuildReason, blank=True, default="")
    catch_up_total = models.BigIntegerField(null=True)
    reset_build = models.TextField(blank=True, default="")

    class Meta:
        db_table = "queues_perspectives"
        required_db_vendor = "postgresql"
        default_permissions = ()

    @property
    def name(self) -> str:
        return str(self.names[0]) if self.names else self.key

    @property
    def queue(self) -> Queue:
        return Queue(PERSPECTIVES, self.key)

    @property
    def subscriptions(self) -> models.QuerySet["PerspectiveSubscription"]:
        return PerspectiveSubscription.objects.filter(perspective_name=self.key)

    @property
    def cursors(self) -> models.QuerySet["PerspectiveCursor"]:
        return PerspectiveCursor.objects.filter(perspective_name=self.key)

    @property
    def queued_events(self) -> models.QuerySet[PerspectiveEvent]:
        return PerspectiveEvent.objects.filter(perspective_name=self.key, processed_at=None)

    @property
    def catch_up_events(self) -> models.QuerySet[PerspectiveEvent]:
        """The queued events that a catch-up has placed ahead of the others. See `queues_catch_up_position`."""
        return self.queued_events.filter(position__lt=0)

    @property
    def catch_up_blocks(self) -> models.QuerySet[StreamBlock]:
        """The blocks of the letters that belong among `catch_up_events`."""
        return StreamBlock.objects.filter(queue=self.queue.name, position__lt=0)


class DeadEvent(models.Model):
    """An event that a perspective has dead-lettered and has not applied since. Catch-ups and rebuilds leave it out.

    The dead letter store adds the row. It outlives the letter, so an event that was given up stays given up.
    """

    pk = models.CompositePrimaryKey("perspective_name", "event_id")
    perspective_name = models.TextField()
    event_id = models.UUIDField()

    class Meta:
        db_table = "queues_dead_events"
        required_db_vendor = "postgresql"
        default_permissions = ()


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

    Attributes:
        catch_up_after: The events after this position have yet to be queued by a catch-up. None if there are none.
        check_after: Set instead if the type was added after the perspective had applied events. It needs a rebuild if
            it turns out to have missed an event after this position.
    """

    id = models.BigAutoField(primary_key=True)
    perspective_name = models.CharField(max_length=200)
    event_type = models.CharField(max_length=500)
    created_at = models.DateTimeField(db_default=Now())
    catch_up_after = models.BigIntegerField(null=True)
    check_after = models.BigIntegerField(null=True)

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
