"""The sources that report over HTTP, their tokens, and the workers that capture failures."""

from datetime import timedelta
from typing import Self

from django.contrib.postgres.fields import ArrayField
from django.db import models
from django.db.models import F, Q
from django.db.models.functions import Cast, Now
from django.urls import reverse

from deadletters.models.reception import HEARD_UNTIL, HEARD_UNTIL_SQL

WORKER_TIMEOUT = timedelta(seconds=60)
"""How long a worker counts as live after its last request, in addition to its `heartbeat_delay`."""
IS_LIVE = Q(is_stopped=False, last_seen_at__gt=HEARD_UNTIL - WORKER_TIMEOUT - F("heartbeat_delay"))
IS_LIVE_SQL = f"""(
    NOT is_stopped AND
    last_seen_at + heartbeat_delay > {HEARD_UNTIL_SQL.format(source="source")} - interval '{WORKER_TIMEOUT.seconds} s'
)"""
MAX_VARIANTS = 20
"""How many different route tables, or sets of patterns, are read from a source's workers. The newest come first."""
USE_PRECISION = timedelta(minutes=1)
"""How often the use of a token is recorded."""


class RemoteSource(models.Model):
    """A service that was added on the Sources page. Its name is the source of its letters."""

    name = models.CharField(max_length=50, primary_key=True)
    created_at = models.DateTimeField(db_default=Now())

    class Meta:
        db_table = "deadletters_remote_sources"
        required_db_vendor = "postgresql"
        default_permissions = ("add", "change", "delete")

    def __str__(self) -> str:
        return self.name

    def get_absolute_url(self) -> str:
        return reverse("deadletters:source_detail", args=[self.name])


class SourceTokenQuerySet(models.QuerySet["SourceToken"]):
    def valid(self) -> Self:
        return self.filter(Q(expires_at=None) | Q(expires_at__gt=Now()))

    def in_use(self) -> Self:
        return self.filter(last_used_at__gt=HEARD_UNTIL - USE_PRECISION - WORKER_TIMEOUT)

    def refused(self) -> Self:
        """Tokens that workers still use although they have ended. The age limit keeps a thief from making noise."""
        return self.in_use().filter(last_used_at__gte=F("expires_at"), expires_at__gt=Now() - timedelta(days=7))


class SourceToken(models.Model):
    """The credential with which the workers of one source report failures and claim recoveries.

    Attributes:
        digest: The SHA-256 hash of the token, which is not stored.
        suffix: The last characters of the token, by which people recognise it.
        expires_at: When a token that has been rotated or revoked stops working.
        last_used_at: Accurate to `USE_PRECISION`. It includes requests that were refused because the token had ended.
    """

    id = models.BigAutoField(primary_key=True)
    source = models.ForeignKey(RemoteSource, models.CASCADE, db_index=False, related_name="tokens")
    digest = models.CharField(max_length=64, unique=True)
    suffix = models.CharField(max_length=4)
    created_at = models.DateTimeField(db_default=Now())
    expires_at = models.DateTimeField(null=True)
    last_used_at = models.DateTimeField(null=True)

    objects = SourceTokenQuerySet.as_manager()

    class Meta:
        db_table = "deadletters_source_tokens"
        required_db_vendor = "postgresql"
        default_permissions = ()


class TaskCount(models.Model):
    """The outcomes of one task in the batches that began in one hour.

    Attributes:
        source: The `source_table` of the task's letters.
        task: Their `message_type`, or the name of a destination or a perspective. Not masked.
        failed: The messages that got a letter.
        failed_attempts: The attempts that failed, whether or not they were retried. Only for the built-in queues.
        last_success_at: When a heartbeat last reported a run that returned.
        started_at: No outcome is older than this. None means `hour`.
        logged_error: The runs that returned after logging an error, unless the task is opted in and so has failed.
        succeeded_since_failure: The successes in the batches that began after `failure_reported_at`. The order of
            outcomes within a batch, or in batches that overlap, is unknown.
    """

    id = models.BigAutoField(primary_key=True)
    source = models.CharField(max_length=50)
    hour = models.DateTimeField()
    task = models.TextField()
    succeeded = models.BigIntegerField()
    failed = models.BigIntegerField()
    failed_attempts = models.BigIntegerField(db_default=0)
    logged_error = models.BigIntegerField()
    succeeded_since_failure = models.BigIntegerField()
    started_at = models.DateTimeField(null=True)
    failure_reported_at = models.DateTimeField(null=True)
    last_logged_at = models.DateTimeField(null=True)
    last_success_at = models.DateTimeField(null=True)

    class Meta:
        db_table = "deadletters_task_counts"
        required_db_vendor = "postgresql"
        default_permissions = ()
        constraints = [models.UniqueConstraint(name="deadletters_task_counts_key", fields=["source", "hour", "task"])]
        indexes = [
            models.Index(name="deadletters_task_counts_logged", fields=["source"], condition=Q(logged_error__gt=0))
        ]


class SourceWorkerQuerySet(models.QuerySet["SourceWorker"]):
    def live(self) -> Self:
        return self.filter(IS_LIVE)


class SourceWorker(models.Model):
    """One run of a worker that captures failures, for a remote source or for the Celery connector.

    Attributes:
        worker_id: Chosen by the worker each time that it starts.
        name: For display, such as "celery@host".
        destinations: The queues for which it claims recoveries.
        routes: The queue to which its code sends each task.
        brokers: The addresses of its broker, without credentials.
        visibility_timeout: Seconds until its broker delivers a message again that a killed worker had taken.
        spool_id: The same for all workers that use one spool, or "" if it is unknown.
        spooled: Records that are waiting to be sent.
        refused: Records that the dashboard has refused, and the worker keeps.
        dropped: Records that were lost because the spool was full.
        counts_sequence: The number of its last batch of task counts, or None if it reports no counts.
        checks: The checks that it supports, such as "signature".
        logged_errors: Its option of that name, as [pattern, value] pairs, because jsonb would reorder an object.
        fail_on_logged_exception: That option of a client older than `logged_errors`, and otherwise None.
        description_digest: A hash of the `DESCRIPTION_FIELDS` that were last stored, and of the masking settings.
        routes_hash, patterns_hash: Let a query read these large values from one of the workers that share them.
        heartbeat_delay: What the dashboard has told it to add to the usual 20 seconds between heartbeats.
        connected_since: The start of its current series of requests without a long gap.
        is_stopped: It has reported that it is shutting down.
    """

    id = models.BigAutoField(primary_key=True)
    source = models.CharField(max_length=50)
    worker_id = models.UUIDField()
    name = models.TextField(db_default="")
    build = models.TextField(db_default="")
    destinations = ArrayField(models.TextField(), default=list)
    routes = models.JSONField(db_default=models.Value({}, models.JSONField()))
    brokers = ArrayField(models.TextField(), default=list)
    visibility_timeout = models.IntegerField(db_default=0)
    spool_id = models.TextField(db_default="")
    spooled = models.BigIntegerField(db_default=0)
    refused = models.BigIntegerField(db_default=0)
    dropped = models.BigIntegerField(db_default=0)
    warnings = ArrayField(models.TextField(), default=list)
    counts_sequence = models.BigIntegerField(null=True)
    checks = ArrayField(models.TextField(), db_default=models.Value([], ArrayField(models.TextField())))
    logged_errors = models.JSONField(db_default=models.Value([], models.JSONField()))
    routes_hash = models.GeneratedField(
        expression=models.Func(
            Cast("routes", models.TextField()), 0, function="hashtextextended", output_field=models.BigIntegerField()
        ),
        output_field=models.BigIntegerField(),
        db_persist=True,
    )
    patterns_hash = models.GeneratedField(
        expression=models.Func(
            "logged_errors",
            0,
            function="jsonb_hash_extended",
            output_field=models.BigIntegerField(),
        ),
        output_field=models.BigIntegerField(),
        db_persist=True,
    )
    fail_on_logged_exception = models.BooleanField(null=True)
    description_digest = models.TextField(db_default="")
    heartbeat_delay = models.DurationField(db_default=timedelta(0))
    first_seen_at = models.DateTimeField(db_default=Now())
    connected_since = models.DateTimeField(db_default=Now())
    last_seen_at = models.DateTimeField(db_default=Now())
    is_stopped = models.BooleanField(db_default=False)

    objects = SourceWorkerQuerySet.as_manager()

    class Meta:
        db_table = "deadletters_source_workers"
        required_db_vendor = "postgresql"
        default_permissions = ()
        constraints = [models.UniqueConstraint(name="deadletters_workers_id", fields=["source", "worker_id"])]
        indexes = [
            models.Index(name="deadletters_workers_first_seen", fields=["source", "first_seen_at"]),
            models.Index(name="deadletters_workers_visibility", fields=["source", "visibility_timeout"]),
        ]


class Poller(models.Model):
    """A worker's place among the few that poll for recoveries. See `pollers.sql`.

    Attributes:
        pool: A hash of the source and, for most pools, a queue, a broker and a build.
        worker: The row counts only while this worker exists and is live.
        polls_until: When the worker loses its place, unless a claim renews it.
    """

    id = models.BigAutoField(primary_key=True)
    pool = models.BigIntegerField()
    worker = models.ForeignKey(SourceWorker, models.DO_NOTHING, db_constraint=False, db_index=False, related_name="+")
    polls_until = models.DateTimeField()

    class Meta:
        db_table = "deadletters_pollers"
        required_db_vendor = "postgresql"
        default_permissions = ()
        indexes = [
            models.Index(name="deadletters_pollers_pool", fields=["pool"]),
            models.Index(name="deadletters_pollers_worker", fields=["worker"]),
        ]
