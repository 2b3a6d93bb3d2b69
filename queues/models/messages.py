"""The three work tables, which hold the queued messages: inbox, outbox and perspective events.

A worker claims a message by taking a lease on it. For a message in a stream, the lease is stored on the `Stream` row.
For any other message, it is stored on the message's own row. See `sql/claim.sql` and `sql/outcomes.sql`.
"""

from collections.abc import Mapping
from typing import Any

from django.contrib.postgres.indexes import GinIndex
from django.db import models
from django.db.models import Q
from django.db.models.fields.json import KeyTransform
from django.db.models.functions import Coalesce, Now

from queues.core.outcomes import FailureReason
from queues.models.fields import JSONTextField, timestamps_in_range
from queues.models.names import NamedRow

IS_PERIODIC = models.Func("metadata", template="(%(expressions)s ? 'is_periodic')", output_field=models.BooleanField())
"""True for a message that a schedule has sent, and for the dead letter of such a message."""


class Source(models.TextChoices):
    """The table that a message is queued in, or that a dead letter came from.

    `BROKER` is not a table. It is the source of a dead letter whose message was rejected on receipt from a broker, and
    so never reached the inbox.
    """

    INBOX = "wh_inbox", "Inbox"
    OUTBOX = "wh_outbox", "Outbox"
    PERSPECTIVE = "wh_perspective_events", "Perspectives"
    BROKER = "broker", "Broker"


class WorkRow(NamedRow):
    """A queued or running message. The row is deleted when the message succeeds or is dead-lettered.

    Some columns, such as `partition_number`, exist only to match the schema of Whizbang.

    Attributes:
        attempts: The number of all attempts so far. Only `attempts - delays - releases` count towards `max_attempts`.
        instance_id: The process that has claimed the message, until it releases the message or records a result. The
            value stays when an operator revokes the lease, because the handler may still be running. For an outbox
            message in a stream, and for any perspective event, use `Stream.instance_id` instead.
        scheduled_for: The earliest time of the next attempt.
        processed_at: Normally None, because finished messages are deleted. Drainers ignore a row that has this time.
        started_at: When the current attempt started. Normally None, because attempts are recorded when they end. It is
            set for a retry after a crash. It is also set if the handler has only one attempt and runs outside the
            message's transaction.
        priority: Set once an operator has chosen Run now, so that a success is logged. It does not affect the order.
        position: Insertion order, which is also the delivery order within a stream. Older events that a perspective
            must catch up on have negative positions, so that they precede newly appended events.
        delays: The number of attempts in which the handler raised `Delay` to run again later.
        releases: The number of attempts that do not count towards `max_attempts`, because the message was not at fault.
        suspect: A worker crashed after claiming the message, and it is unknown whether the message was running.
        cycle: How many times the message has entered its queue. It starts at 1, and each recovery adds 1.
        lease_token: Identifies the claim that currently owns the row.
        max_attempts, max_delays: If set, these override the handler's limits. -1 means unlimited.
        failing_since: When an attempt first failed. While this field is set, the message is *retrying*. The field is
            cleared when the handler raises `Delay`, and when an operator stops the message.
        backoff_since: When the latest attempt failed. Set only if the handler has its own `backoff`. With
            the short default backoff, `scheduled_for` is close enough to the time of the failure.
        failure_detail: A JSON object that describes the latest failure. Its "subjects" are the affected entities, such
            as an order, collected over all attempts. See `sql/failure_details.sql`.
        failure_reason: The `FailureReason` of the latest failure. The subclasses define this field. While the message
            is queued, `LEASE_EXPIRED` means that its last attempt crashed, so the next attempt runs in isolation. See
            `queues.core.attempts`.
        dead_letter_id: The dead letter that this message was recovered from.
        recovery_item_id: The dashboard's `RecoveryItem`, which tracks that recovery.
        only_generation: If set, only workers that run this build may claim the message.
        envelope_raw: The exact payload bytes, if jsonb cannot represent them.
        envelope_bytes: The size of the payload in bytes.
    """

    stream_id = models.UUIDField(null=True)
    partition_number = models.IntegerField(null=True)
    attempts = models.IntegerField(db_default=0)
    error = models.TextField(null=True)
    instance_id = models.UUIDField(null=True)
    lease_expiry = models.DateTimeField(null=True)
    scheduled_for = models.DateTimeField(db_default=Now())
    processed_at = models.DateTimeField(null=True)
    priority = models.IntegerField(null=True)

    position = models.BigIntegerField(editable=False)
    delays = models.IntegerField(db_default=0)
    releases = models.IntegerField(db_default=0)
    suspect = models.BooleanField(db_default=False)
    cycle = models.IntegerField(db_default=1)
    lease_token = models.UUIDField(null=True)
    started_at = models.DateTimeField(null=True)
    max_attempts = models.IntegerField(null=True)
    max_delays = models.IntegerField(null=True)
    failing_since = models.DateTimeField(null=True)
    backoff_since = models.DateTimeField(null=True)
    failure_detail = models.JSONField(null=True)
    dead_letter_id = models.UUIDField(null=True)
    recovery_item_id = models.UUIDField(null=True)
    only_generation = models.TextField(null=True)
    envelope_raw = models.BinaryField(null=True)
    envelope_bytes = models.IntegerField(null=True)

    class Meta:
        abstract = True


class PayloadRow(WorkRow):
    """The base of inbox and outbox messages, which store their payload in their own `event_data` column."""

    message_id = models.UUIDField(primary_key=True)
    message_type = models.CharField(max_length=500)
    event_data = JSONTextField()
    metadata = JSONTextField(db_default=models.Value({}, models.JSONField()))
    scope = JSONTextField(null=True)
    is_event = models.BooleanField(db_default=False)
    flags = models.IntegerField(null=True)
    status = models.IntegerField(db_default=1)
    failure_reason = models.IntegerField(db_default=FailureReason.UNKNOWN.value)

    class Meta:
        abstract = True


def work_constraints(table: str, *timestamps: str) -> list[models.BaseConstraint]:
    """Return the check constraints of a work table. `timestamps` names its additional timestamp columns."""

    def check(name: str, condition: Q) -> models.CheckConstraint:
        return models.CheckConstraint(name=f"{table}_{name}", condition=condition)

    return [
        check("max_attempts_positive_or_unlimited", Q(max_attempts=-1) | Q(max_attempts__gte=1)),
        check("max_delays_not_negative", Q(max_delays__gte=-1)),
        check("counts_not_negative", Q(attempts__gte=0, delays__gte=0, releases__gte=0, cycle__gte=1)),
        check(
            "timestamps_in_range",
            timestamps_in_range("scheduled_for", "processed_at", "started_at", "lease_expiry", *timestamps),
        ),
        check("lease_complete", Q(lease_token=None) | Q(lease_expiry__isnull=False, instance_id__isnull=False)),
    ]


def work_indexes(table: str, lane_column: str) -> list[models.Index]:
    """Return the indexes that every work table has. `lane_column` is the column that names the lane."""
    # The first three indexes are for monitoring, and the planner must not choose them for claims. PostgreSQL uses a
    # partial index only if the query repeats the index's condition. So their condition includes `cycle > 0`, which is
    # always true. Monitoring queries repeat it, and claim queries do not.
    is_queued = Q(processed_at=None, cycle__gt=0)
    return [
        # For lists ordered by due time.
        models.Index(name=f"{table}_due", fields=["scheduled_for", "position"], condition=is_queued),
        # For listing and counting the messages of one lane.
        models.Index(
            name=f"{table}_lane",
            fields=[lane_column, "scheduled_for", "position"],
            include=["failing_since"],
            condition=is_queued,
        ),
        # For counting the retrying messages by lane.
        models.Index(
            name=f"{table}_retries",
            fields=[lane_column, "failing_since"],
            condition=is_queued & Q(failing_since__isnull=False),
        ),
        # For finding the queued messages of a subject, such as one order. With `fastupdate`, every search would also
        # have to scan the index's list of pending entries.
        GinIndex(
            KeyTransform("subjects", "failure_detail"),
            name=f"{table}_subject",
            condition=Q(failure_detail__isnull=False),
            fastupdate=False,
        ),
        # For finding the message that was recovered from a dead letter.
        models.Index(
            name=f"{table}_returned",
            fields=["dead_letter_id"],
            condition=Q(dead_letter_id__isnull=False, processed_at=None),
        ),
    ]


def message_indexes(table: str, lane: str | Coalesce) -> list[models.Index]:
    """Return the indexes with which workers find messages to claim in the inbox or outbox.

    `lane` is the column or expression for the message type (inbox) or the destination (outbox).

    The lease columns are not indexed, so PostgreSQL can write a lease without updating any index (a HOT update).
    """
    return [
        # For claiming messages without a stream, oldest first within each lane.
        models.Index(
            lane,
            "scheduled_for",
            "position",
            name=f"{table}_free_due",
            condition=Q(stream_id=None, processed_at=None),
        ),
        # For reading the messages of a stream in order.
        models.Index(
            "stream_id",
            "position",
            name=f"{table}_stream_order",
            condition=Q(stream_id__isnull=False, processed_at=None),
        ),
    ]


class InboxMessage(PayloadRow):
    """A message waiting for its handler."""

    handler_name = models.CharField(max_length=500, db_default="")
    received_at = models.DateTimeField(db_default=Now())
    source_service_id = models.UUIDField(null=True)
    source_commit_sequence = models.BigIntegerField(null=True)
    chain_emitted_at = models.DateTimeField(null=True)

    class Meta:
        db_table = "wh_inbox"
        required_db_vendor = "postgresql"
        default_permissions = ("view",)
        required_db_features = ["supports_covering_indexes"]
        verbose_name = "inbox message"
        constraints = work_constraints("wh_inbox", "received_at", "chain_emitted_at")
        indexes = [*work_indexes("wh_inbox", "message_type"), *message_indexes("wh_inbox", "message_type")]


class OutboxMessage(PayloadRow):
    """A message waiting to be published to its destination."""

    destination = models.CharField(max_length=500, null=True)
    envelope_type = models.CharField(max_length=500, null=True)
    created_at = models.DateTimeField(db_default=Now())
    published_at = models.DateTimeField(null=True)

    class Meta:
        db_table = "wh_outbox"
        required_db_vendor = "postgresql"
        default_permissions = ("view",)
        required_db_features = ["supports_covering_indexes"]
        verbose_name = "outbox message"
        constraints = work_constraints("wh_outbox", "created_at", "published_at")
        indexes = [
            *work_indexes("wh_outbox", "destination"),
            *message_indexes("wh_outbox", Coalesce("destination", models.Value(""))),
        ]


class PerspectiveEvent(WorkRow):
    """An event that a perspective has yet to apply. The payload is in the event store."""

    event_work_id = models.UUIDField(primary_key=True)
    stream_id = models.UUIDField()
    perspective_name = models.CharField(max_length=200)
    event_id = models.UUIDField()
    status = models.IntegerField(db_default=0)
    failure_reason = models.IntegerField(null=True, db_default=FailureReason.UNKNOWN.value)
    created_at = models.DateTimeField(db_default=Now())
    claimed_at = models.DateTimeField(null=True)

    class Meta:
        db_table = "wh_perspective_events"
        required_db_vendor = "postgresql"
        default_permissions = ("view",)
        required_db_features = ["supports_covering_indexes"]
        verbose_name = "perspective event"
        constraints = [
            *work_constraints("wh_perspective_events", "created_at", "claimed_at"),
            # An event is queued at most once per perspective.
            models.UniqueConstraint(
                name="wh_perspective_events_unique", fields=["stream_id", "perspective_name", "event_id"]
            ),
        ]
        indexes = [
            *work_indexes("wh_perspective_events", "perspective_name"),
            # For reading the messages of a stream in order.
            models.Index(
                name="wh_perspective_stream_order",
                fields=["perspective_name", "stream_id", "position"],
                condition=Q(processed_at=None),
            ),
            # For the progress of a catch-up, whose events have negative positions.
            models.Index(
                name="wh_perspective_catch_up",
                fields=["perspective_name"],
                condition=Q(processed_at=None, position__lt=0),
            ),
        ]


MODELS: Mapping[str, Any] = {
    Source.INBOX: InboxMessage,
    Source.OUTBOX: OutboxMessage,
    Source.PERSPECTIVE: PerspectiveEvent,
}
"""The model of each work table."""
