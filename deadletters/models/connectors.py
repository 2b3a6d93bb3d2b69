"""The state that connectors keep between imports of failures from other systems.

`ConnectorState` is the progress of each connector. `MessageSuccess` remembers successes, because a message's success
can be imported before its failure. `TaskDelivery` tracks running Celery tasks, so that a task gets a letter even if its
worker crashes.
"""

from datetime import timedelta
from typing import Self

from django.db import models, transaction
from django.db.models import Q
from django.db.models.expressions import Combinable
from django.db.models.functions import Now

SUCCESS_LIFETIME = timedelta(days=14)
"""How long a `MessageSuccess` is kept. This is the longest time that SQS keeps a message in a dead-letter queue."""


class ConnectorState(models.Model):
    """The progress and health of a connector's imports. The row is created by the first import.

    Attributes:
        name: The key in the CONNECTORS setting.
        cursor: The connector's position in its source, if it keeps one.
        started_at: When the latest import began.
        caught_up_at: Every failure that was in the source at this time has been imported.
        last_import_at: When an import last ended without an error, even if it found nothing.
        last_message_at: When a failure was last stored.
        imported_count: The number of failures stored, excluding duplicates.
        last_error: The masked error of the last failed import, or the reason why a remote worker was refused.
        has_backlog: The last import left failures in the source.
        warnings: Maps the text of each current warning from an import (`connectors.base.Batch.warnings`) to the Unix
            time at which it was last reported.
        rules_digest: The hash of the connector's routing options, such as `destinations`, that were last applied to its
            letters. When the options change, the letters' destinations are computed again.
        lease_id: Identifies the running import, if the connector allows only one import at a time.
        lease_expires_at: When another import may take over. Each imported batch extends the lease.
    """

    name = models.CharField(max_length=50, primary_key=True)
    cursor = models.JSONField(null=True)
    started_at = models.DateTimeField(null=True)
    caught_up_at = models.DateTimeField(null=True)
    last_import_at = models.DateTimeField(null=True)
    last_message_at = models.DateTimeField(null=True)
    imported_count = models.BigIntegerField(db_default=0)
    last_error = models.TextField(db_default="")
    last_error_at = models.DateTimeField(null=True)
    has_backlog = models.BooleanField(db_default=False)
    warnings = models.JSONField(db_default=models.Value({}, models.JSONField()))
    rules_digest = models.TextField(db_default="")
    lease_id = models.UUIDField(null=True)
    lease_expires_at = models.DateTimeField(null=True)

    class Meta:
        db_table = "deadletters_connector_states"
        required_db_vendor = "postgresql"
        default_permissions = ()

    @property
    def is_failing(self) -> bool:
        """True if the latest import failed."""
        if self.last_error_at is None:
            return False
        return self.last_import_at is None or self.last_error_at > self.last_import_at


class MessageSuccessQuerySet(models.QuerySet["MessageSuccess"]):
    def expired(self) -> Self:
        return self.filter(imported_at__lt=Now() - SUCCESS_LIFETIME)


class MessageSuccess(models.Model):
    """A connector's report that a message has succeeded.

    Reports can be imported out of order, so a failure of the same message may still follow. The row is kept for that
    case, until the cleanup task deletes it after `SUCCESS_LIFETIME`.
    """

    id = models.BigAutoField(primary_key=True)
    source_id = models.UUIDField()
    connector = models.CharField(max_length=50)
    succeeded_at = models.DateTimeField(null=True)
    imported_at = models.DateTimeField(db_default=Now())

    objects = MessageSuccessQuerySet.as_manager()

    class Meta:
        db_table = "deadletters_message_successes"
        required_db_vendor = "postgresql"
        default_permissions = ()
        constraints = [models.UniqueConstraint(name="deadletters_successes_message", fields=["source_id", "connector"])]
        indexes = [models.Index(name="deadletters_successes_oldest", fields=["imported_at"])]


class TaskDeliveryQuerySet(models.QuerySet["TaskDelivery"]):
    def running(self) -> Self:
        return self.filter(record__isnull=False)

    def unlocked(self) -> TaskDeliveryQuerySet:
        """Lock and return the deliveries that no other transaction has locked. Call this in a transaction.

        Locked rows are skipped, because waiting for an import that is changing them could deadlock.
        """
        return TaskDelivery.objects.filter(key__in=self.select_for_update(skip_locked=True).values("key"))

    @transaction.atomic
    def set_missed_checks(self, count: int | Combinable) -> None:
        self.unlocked().update(missed_checks=count, checked_at=Now())


class TaskDelivery(models.Model):
    """One execution of a Celery task, tracked so that the task gets a letter if its worker crashes.

    A crashed worker cannot report a failure, so the failure is prepared in advance:

    1. While the task runs, the worker sends the failure record to use in case of a crash. This row stores the record.
    2. If the worker then goes silent, `connectors/celery/running.py` imports the record as a letter. The delivery now
       counts as *lost*.

    These rows are internal, and are not shown to users.

    Attributes:
        key: A hash of the source and the ID of the worker's record.
        record: The failure record as JSON, while the task runs, and otherwise None. Not masked.
        task: The task's name, as in `TaskCount`.
        worker_id, url: The worker that runs the task, and the URL at which that worker reached the dashboard.
        is_restored: The row comes from a backup, so the task may have ended after the backup was made.
        missed_checks: The number of consecutive periodic checks that have found the worker silent. For a lost delivery,
            a value above 0 means that the crash is only inferred from that silence. A report of the crash resets it.
        checked_at: When the last of those checks ran.
        state: The Celery state in which the task has ended, or "" if no ending was reported. "LOGGED_PROBLEM" means
            that the task returned, but logged a problem.
        source_id, started_at, dead_letter_id: For a lost delivery, the task's ID, its start time and its letter.
    """

    key = models.UUIDField(primary_key=True)
    source = models.CharField(max_length=50)
    reported_at = models.DateTimeField(db_default=Now())
    record = models.BinaryField(null=True)
    task = models.TextField(db_default="")
    worker_id = models.UUIDField(null=True)
    url = models.TextField(db_default="")
    is_restored = models.BooleanField(db_default=False)
    missed_checks = models.SmallIntegerField(db_default=0)
    checked_at = models.DateTimeField(db_default=Now())
    state = models.TextField(db_default="")
    source_id = models.UUIDField(null=True)
    started_at = models.DateTimeField(null=True)
    dead_letter_id = models.UUIDField(null=True)

    objects = TaskDeliveryQuerySet.as_manager()

    class Meta:
        db_table = "deadletters_task_deliveries"
        required_db_vendor = "postgresql"
        default_permissions = ()
        indexes = [
            models.Index(name="deadletters_deliveries_running", fields=["source"], condition=Q(record__isnull=False)),
            models.Index(
                name="deadletters_deliveries_letter",
                fields=["dead_letter_id"],
                condition=Q(dead_letter_id__isnull=False),
            ),
        ]
