"""Records of the queues' activity: the delivery log, the IDs that detect duplicate messages, and worker heartbeats."""

from datetime import datetime, timedelta
from typing import Self

from django.db import models
from django.db.models import Q
from django.db.models.functions import Now

from queues.conf import conf
from queues.models.fields import timestamps_in_range
from queues.models.names import NamedRow


class DeliveryLogEntry(NamedRow):
    """The outcome of one delivery attempt.

    The table is append-only and partitioned by month (see `sql/delivery_log.sql`). Its real primary key is
    `(id, logged_at)`, but `id` alone is unique because all partitions share one sequence.

    Attributes:
        source: The table that the message was queued in, such as "wh_inbox".
        message_type: The message's type, or the perspective's name for a perspective event. It is "" in the entries of
            version 0.6.0 and earlier.
        cycle: How many times the message has entered its queue. It starts at 1, and each recovery adds 1.
        outcome: A value of `queues.core.outcomes.OutcomeKind`.
        worker: The `ServiceInstance.instance_id` of the process that made the attempt.
        generation: The build of that process.
    """

    id = models.BigAutoField(primary_key=True)
    logged_at = models.DateTimeField(db_default=Now())
    source = models.TextField()
    message_id = models.UUIDField()
    message_type = models.TextField(db_default="")
    cycle = models.IntegerField(db_default=1)
    attempt = models.IntegerField()
    outcome = models.TextField()
    failure_message = models.TextField(null=True)
    failure_detail = models.JSONField(null=True)
    started_at = models.DateTimeField(null=True)
    duration_ms = models.IntegerField(null=True)
    worker = models.UUIDField(null=True)
    generation = models.TextField(db_default="")

    class Meta:
        db_table = "delivery_log"
        required_db_vendor = "postgresql"
        default_permissions = ("view",)
        verbose_name = "delivery log entry"
        verbose_name_plural = "delivery log"
        indexes = [
            # For the timeline of a message.
            models.Index(name="delivery_log_message", fields=["message_id", "logged_at"]),
        ]


class SeenMessage(models.Model):
    """A sender-supplied message id, retained after delivery so that duplicates can be rejected.

    `observation_count` is the number of times that the id was sent, including the first. `message_type` is None if
    version 0.8.0 or earlier has recorded the id.
    """

    message_id = models.UUIDField(primary_key=True)
    message_type = models.TextField(null=True)
    first_seen_at = models.DateTimeField(db_default=Now())
    observation_count = models.IntegerField(db_default=1)

    class Meta:
        db_table = "wh_message_deduplication"
        required_db_vendor = "postgresql"
        default_permissions = ()
        indexes = [
            # For deleting expired ids.
            models.Index(name="wh_deduplication_age", fields=["first_seen_at", "message_id"]),
        ]


IS_OUTDATED = Q(metadata__isnull=False, metadata__contains={"is_outdated": True})
"""Selects the `ServiceInstance` rows of workers that have stood down, because a later release migrated the database."""


class ServiceInstanceQuerySet(models.QuerySet["ServiceInstance"]):
    def workers(self) -> Self:
        """Return one row for each Celery worker or `queues drain` process.

        The child processes in a Celery worker's pool are left out. They are the rows with a "worker" key in `metadata`.
        """
        return self.filter(Q(metadata__isnull=True) | ~Q(metadata__has_key="worker"))

    def live(self) -> Self:
        """Return the rows that have a heartbeat within INSTANCE_TIMEOUT_SECONDS and are not marked as stopped."""
        recent = self.filter(last_heartbeat_at__gt=Now() - timedelta(seconds=conf().instance_timeout_seconds))
        return recent.filter(Q(metadata__isnull=True) | ~Q(metadata__contains={"is_stopped": True}))

    def working(self) -> Self:
        """Return the live rows, except those of outdated workers, which send heartbeats but take no work."""
        return self.live().exclude(IS_OUTDATED)

    def outdated(self) -> Self:
        """Return the live rows of the workers that have stood down and must be replaced."""
        return self.live().filter(IS_OUTDATED)


class ServiceInstance(models.Model):
    """The latest heartbeat of a worker, or of one process in a worker's pool.

    `queues.workers.heartbeat` writes these rows, and documents the keys of `metadata`.
    """

    instance_id = models.UUIDField(primary_key=True)
    service_name = models.TextField()
    host_name = models.CharField(max_length=200)
    process_id = models.IntegerField()
    started_at = models.DateTimeField(db_default=Now())
    last_heartbeat_at = models.DateTimeField(db_default=Now())
    metadata = models.JSONField(null=True)

    objects = ServiceInstanceQuerySet.as_manager()

    class Meta:
        db_table = "wh_service_instances"
        required_db_vendor = "postgresql"
        default_permissions = ()
        constraints = [
            models.CheckConstraint(
                name="wh_instances_timestamps_in_range",
                condition=timestamps_in_range("started_at", "last_heartbeat_at"),
            ),
        ]
        indexes = [
            # For finding live workers.
            models.Index(name="wh_instances_heartbeat", fields=["last_heartbeat_at"]),
        ]

    @property
    def types(self) -> list[str]:
        """The message types that this process has handlers for."""
        return list((self.metadata or {}).get("types", ()))

    @property
    def perspectives(self) -> list[str]:
        """The perspectives whose events this process can apply."""
        return list((self.metadata or {}).get("perspectives", ()))

    @property
    def running_since(self) -> datetime | None:
        """When this process started its current message, according to its last heartbeat. None if it reported none."""
        message = (self.metadata or {}).get("message")
        return datetime.fromisoformat(message["started_at"]) if message else None
