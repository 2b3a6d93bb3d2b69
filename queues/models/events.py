"""The event store, the state of the perspectives that are built from it, and the subscriptions of dead-letter hooks.

Appending a `StoredEvent` queues the event for each perspective that has a `PerspectiveSubscription` to its type. A
`PerspectiveCursor` records how far a perspective is in each stream.
"""

from django.db import models
from django.db.models import Q
from django.db.models.functions import Now
from django.utils.translation import gettext_lazy as _

from queues.core.hooks import MAX_HOOKED_TYPE_LENGTH
from queues.core.sources import PERSPECTIVES, Queue
from queues.models.fields import JSONTextField, timestamps_in_range
from queues.models.messages import PerspectiveEvent
from queues.models.names import NamedRow
from queues.models.streams import StreamBlock


class StoredEvent(NamedRow):
    """An event in the append-only event store.

    Some columns, such as `commit_sequence` and `origin_service_id`, exist only to match the schema of Whizbang.

    Attributes:
        version: The event's number within its stream, starting at 1.
        position: The event's number across all streams, from a database sequence. A new event gets a higher position
            than every committed event. Positions have gaps, and concurrent transactions can commit them out of order.
        envelope_raw: The exact payload bytes, if jsonb cannot represent them.
        envelope_bytes: The size of the payload in bytes.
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
        default_permissions = ("view",)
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
            # For a catch-up, which reads the stored events of each subscribed type.
            models.Index(name="wh_event_store_type_position", fields=["event_type", "position"]),
        ]


class TypeRename(models.Model):
    """A message or event type's former and new name, as declared with `rename_type`.

    The rename is stored so that older code, after a rollback, can still handle messages that have the new name.
    """

    pk = models.CompositePrimaryKey("former_name", "name")
    former_name = models.CharField(max_length=500)
    name = models.CharField(max_length=500)

    class Meta:
        db_table = "queues_type_renames"
        required_db_vendor = "postgresql"
        default_permissions = ()


class Stage(models.TextChoices):
    """The lifecycle stage of a perspective. Workers claim its events only while it is RUNNING.

    Attributes:
        PREPARING: The older events that the perspective lacks are being queued. See `queues.perspectives.catch_up`.
        POSSIBLE_RENAME: The perspective is new, and another one has disappeared from the code. The new one waits,
            because it may be the old one under a new name.
        RETIRED: The perspective is no longer used, and no events are queued for it.
    """

    PREPARING = "preparing"
    POSSIBLE_RENAME = "possible_rename"
    RUNNING = "running"
    RETIRED = "retired"


class RebuildReason(models.TextChoices):
    """The reason why a perspective needs a rebuild: its read model may no longer match its events."""

    TYPE_ADDED = "type_added", _("It has missed earlier events of a type that was added.")
    TYPE_RETIRED = "type_retired", _("It has applied events of a type that was retired.")
    RAN_IN_PARALLEL = "ran_in_parallel", _("Its streams are not independent, but they have run in parallel.")
    OVERTAKEN = "overtaken", _("Later events have overtaken a dead-lettered event.")
    TWO_NAMES = "two_names", _("It has also applied events under another name.")
    BUILD_CHANGED = "build_changed", _("Its code may have changed during its last rebuild.")


class Perspective(models.Model):
    """The stored state of a perspective, which all workers and builds share.

    Several fields track a catch-up.

    Lock order: lock this row before the perspective's dead letters, streams and queued events.

    Attributes:
        key: The perspective's first name, which does not change when the perspective is renamed. Other tables store the
            key as `perspective_name`, so that old and new builds share one queue.
        names: Every name that the perspective has had, newest first. Empty after a merge into another perspective.
        is_sequential: The perspective applies one event at a time, across all streams. To achieve that, its events are
            all queued under one special stream ID, `ALL_STREAMS`.
        start_position: The perspective starts after this position of the event store. 0 includes all events.
        end_position: The last position of the event store that the catch-up covers, or None until that is known. Later
            events are queued as they are appended.
        awaited_transactions: The catch-up waits for open transactions that may still commit events. This lists their
            virtual transaction IDs from `pg_locks`. None means that the list has not been made yet.
        is_new: The perspective has not run since it was created or returned from retirement.
        catch_up_total: The number of events in the current catch-up. It is set once they have all been queued, and
            becomes None when the catch-up ends.
        reset_build: During a rebuild, the build that emptied the read model. Otherwise an empty string.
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
    def subscriptions(self) -> models.QuerySet[PerspectiveSubscription]:
        return PerspectiveSubscription.objects.filter(perspective_name=self.key)

    @property
    def cursors(self) -> models.QuerySet[PerspectiveCursor]:
        return PerspectiveCursor.objects.filter(perspective_name=self.key)

    @property
    def queued_events(self) -> models.QuerySet[PerspectiveEvent]:
        return PerspectiveEvent.objects.filter(perspective_name=self.key, processed_at=None)

    @property
    def catch_up_events(self) -> models.QuerySet[PerspectiveEvent]:
        """The older events that a catch-up has queued. They have negative positions, so they run before new events."""
        return self.queued_events.filter(position__lt=0)

    @property
    def catch_up_blocks(self) -> models.QuerySet[StreamBlock]:
        """The `StreamBlock` rows of older events that were queued by a catch-up and then became dead letters."""
        return StreamBlock.objects.filter(queue=self.queue.name, position__lt=0)


class DeadEvent(models.Model):
    """Marks an event that a perspective has dead-lettered, and has not applied since.

    A catch-up or rebuild skips the marked events. The row is created with the dead letter, but outlives it. So an event
    that an operator has given up is still skipped after its letter has been deleted.
    """

    pk = models.CompositePrimaryKey("perspective_name", "event_id")
    perspective_name = models.TextField()
    event_id = models.UUIDField()

    class Meta:
        db_table = "queues_dead_events"
        required_db_vendor = "postgresql"
        default_permissions = ()


class PerspectiveCursor(models.Model):
    """How far a perspective has got in one stream. The row is updated in the transaction that applies an event.

    `version` is the highest version (event number) of the stream that the perspective has applied. The `rewind_*` and
    `stream_lock_*` columns exist only to match the schema of Whizbang.
    """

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
        default_permissions = ()


class PerspectiveSubscription(models.Model):
    """Records that a perspective applies events of a type.

    Subscriptions are stored in the database so that events appended by SQL clients or older deployments also reach a
    new perspective.

    Attributes:
        catch_up_after: The catch-up still has to queue the events of this type after this position of the event store.
            None once they have been queued.
        check_after: Set instead of `catch_up_after` when the type is added to a perspective that has already applied
            events. Older events of the type would run out of order, so the catch-up does not queue them. If it finds
            such a missed event after this position, it flags the perspective for a rebuild.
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
        default_permissions = ()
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
        default_permissions = ()
        verbose_name = "dead letter subscription"
        constraints = [
            models.UniqueConstraint(name="queues_dead_letter_subscriptions_unique", fields=["message_type"]),
        ]
