"""The services that report failures to the dashboard, and the state of their workers.

A `RemoteSource` is a service that reports over HTTP, and authenticates with a `SourceToken`. Each of its workers sends
heartbeats, which update a `SourceWorker` row and add to the hourly `TaskCount` rows. A few of the workers also poll for
recoveries to send, and `Poller` records which.
"""

from datetime import timedelta
from typing import Any, Self

from django.contrib.postgres.fields import ArrayField
from django.core.checks import CheckMessage
from django.db import models
from django.db.models import F, Q
from django.db.models.functions import Cast, Now
from django.urls import reverse

from deadletters.models.reception import HEARD_UNTIL, HEARD_UNTIL_SQL

WORKER_TIMEOUT = timedelta(seconds=60)
"""How long a worker counts as live after its last request, in addition to its `heartbeat_delay`."""
# Matches the workers that are running. `HEARD_UNTIL` is normally the current time, but stands still while the dashboard
# is unreachable, so that an outage does not make workers look crashed. `IS_LIVE_SQL` is the same condition for raw SQL.
IS_LIVE = Q(is_stopped=False, last_seen_at__gt=HEARD_UNTIL - WORKER_TIMEOUT - F("heartbeat_delay"))
IS_LIVE_SQL = f"""(
    NOT is_stopped AND
    last_seen_at + heartbeat_delay > {HEARD_UNTIL_SQL.format(source="source")} - interval '{WORKER_TIMEOUT.seconds} s'
)"""
MAX_VARIANTS = 20
"""Limits how many different values of `SourceWorker.routes` or `logged_errors` a query reads for one source.

The values of the newest workers are read first.
"""
USE_PRECISION = timedelta(minutes=1)
"""The minimum time between two updates of `SourceToken.last_used_at`."""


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
        """Return the tokens that a worker has used recently, whether or not they are valid."""
        # `last_used_at` can lag behind the last request by up to `USE_PRECISION`.
        return self.filter(last_used_at__gt=HEARD_UNTIL - USE_PRECISION - WORKER_TIMEOUT)

    def refused(self) -> Self:
        """Return the expired or revoked tokens that workers are still trying to use.

        The use of such a token causes an alert. Tokens that expired more than 7 days ago are left out, so that someone
        with a stolen token cannot cause alerts indefinitely.
        """
        return self.in_use().filter(last_used_at__gte=F("expires_at"), expires_at__gt=Now() - timedelta(days=7))


class SourceToken(models.Model):
    """The credential with which the workers of one source report failures and claim recoveries.

    Attributes:
        digest: The SHA-256 hash of the token, which is not stored.
        suffix: The last characters of the token, by which users recognise it.
        expires_at: When a token that has been rotated or revoked stops working.
        last_used_at: When a request last presented the token, even if the token had expired. Accurate to
            `USE_PRECISION`.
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
    """How often one task succeeded and failed during one hour.

    Workers report their counts in batches, with their heartbeats. A batch is added to the hour in which the worker
    began counting it.

    Attributes:
        source: The `source_table` of the task's letters.
        task: The `message_type` of those letters, or the name of a destination or a perspective. Not masked.
        failed: The number of messages that became letters.
        failed_attempts: The number of failed attempts, whether or not they were retried. Only for the built-in queues.
        logged_error: The number of executions that logged an error, but returned normally. If the worker's option
            `logged_errors` treats such an execution as a failure, it counts as `failed` instead.
        succeeded_since_failure: The number of successes that certainly came after the last failure. Only batches that
            began after `failure_reported_at` count, because the order of events in earlier batches is unknown.
        started_at: When the row's earliest batch began. None means `hour`.
        failure_reported_at: When a heartbeat last reported a `failed` message.
        last_logged_at: When a heartbeat last reported a `logged_error`.
        last_success_at: When a heartbeat last reported an execution that returned normally.
        timed_attempts, duration_ms: The number of attempts that were timed, and their total time. Only for the built-in
            queues.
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
    timed_attempts = models.BigIntegerField(db_default=0)
    duration_ms = models.BigIntegerField(db_default=0)

    class Meta:
        db_table = "deadletters_task_counts"
        required_db_vendor = "postgresql"
        default_permissions = ()
        constraints = [models.UniqueConstraint(name="deadletters_task_counts_key", fields=["source", "hour", "task"])]
        indexes = [
            models.Index(name="deadletters_task_counts_logged", fields=["source"], condition=Q(logged_error__gt=0)),
            models.Index(name="deadletters_task_counts_latest", fields=["source", "task", "hour"]),
        ]


class SourceWorkerQuerySet(models.QuerySet["SourceWorker"]):
    def live(self) -> Self:
        return self.filter(IS_LIVE)


class SourceWorker(models.Model):
    """The state of a worker that reports failures to the dashboard, as of the worker's last heartbeat.

    The worker belongs to a remote source or to the Celery connector, and gets a new row each time that it starts.

    Attributes:
        worker_id: Chosen by the worker each time that it starts.
        name: For display, such as "celery@host".
        destinations: The queues for which the worker claims recoveries.
        routes: The queue to which the worker's code sends each task, and the other queues of `task_routes`.
        brokers: The addresses of the worker's broker, without credentials.
        visibility_timeout: Seconds until the broker redelivers a message that a killed worker had taken.
        spool_id: The same for all workers that share a spool, or "" if it is unknown.
        spooled: The number of records that are waiting to be sent.
        refused: The number of records that the dashboard has refused, and that the worker keeps.
        dropped: The number of records that were lost because the spool was full.
        counts_sequence: The sequence number of the last batch of task counts, which keeps a repeated batch from being
            counted twice. None if the worker reports no counts.
        checks: The checks that the worker can make before it runs a recovery, such as "signature".
        logged_errors: The worker's option `logged_errors`, which says for which tasks a logged error is a failure. It
            is stored as [pattern, value] pairs, because their order matters and jsonb would reorder the keys of an
            object.
        description_digest: A hash of the masking settings and of the heartbeat fields that rarely change
            (`common.heartbeats.DESCRIPTION_FIELDS`), as they were last stored.
        routes_hash, patterns_hash: Hashes of `routes` and `logged_errors`. Those values can be large, so queries group
            the workers by hash, and read each distinct value only once.
        heartbeat_delay: The time that the dashboard has told the worker to add to the usual 20 seconds between
            heartbeats.
        connected_since: Since when the worker has been sending requests without a long gap.
        is_stopped: The worker has reported that it is shutting down.
        probed_at: When the worker was last appointed to measure the queues of its broker, or reported their lengths.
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
    description_digest = models.TextField(db_default="")
    heartbeat_delay = models.DurationField(db_default=timedelta(0))
    first_seen_at = models.DateTimeField(db_default=Now())
    connected_since = models.DateTimeField(db_default=Now())
    last_seen_at = models.DateTimeField(db_default=Now())
    is_stopped = models.BooleanField(db_default=False)
    probed_at = models.DateTimeField(null=True)

    objects = SourceWorkerQuerySet.as_manager()

    class Meta:
        db_table = "deadletters_source_workers"
        required_db_vendor = "postgresql"
        default_permissions = ()
        constraints = [models.UniqueConstraint(name="deadletters_workers_id", fields=["source", "worker_id"])]
        indexes = [
            models.Index(name="deadletters_workers_first_seen", fields=["source", "first_seen_at"]),
            models.Index(name="deadletters_workers_visibility", fields=["source", "visibility_timeout"]),
            models.Index(
                name="deadletters_workers_probed", fields=["source", "probed_at"], condition=Q(probed_at__isnull=False)
            ),
        ]

    @classmethod
    def check(cls, **kwargs: Any) -> list[CheckMessage]:
        # Given a database, Django's check of a `GeneratedField` connects to it, so a worker could not start without it.
        return super().check(**kwargs | {"databases": []})


class Poller(models.Model):
    """Records that a worker is one of the few that poll the dashboard for recoveries to send.

    Workers that can send the same recoveries form a *pool*. Only the oldest and the newest workers of each pool poll.
    See `pollers.sql`.

    Attributes:
        pool: The ID of the pool. It is a hash of the source and, for most pools, a queue, a broker and a build.
        worker: The polling worker. If that worker has been deleted or is no longer live, the row is ignored.
        polls_until: When the worker stops counting as a poller. Its requests for recoveries extend this time.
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
