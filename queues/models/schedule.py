"""The due times of periodic work, and the wake-ups that workers have not received yet."""

from django.db import models
from django.db.models.functions import Now


class DueWork(models.Model):
    """The state of one piece of periodic work. See `queues.maintenance.periodic`.

    The row named "tick" is an exception, which `queues.maintenance.ticks` explains.

    Attributes:
        due_at: When the work runs next, or None if that follows from `started_at`, as for a beat entry.
        started_at: The start of the latest run. It also identifies the run that holds the lease.
        lease_expiry: Set during a run, and renewed by its process. A time in the past means that the process is gone.
        interruptions: The number of consecutive runs, before the latest, that never ended.
        error: The masked error of the latest run that ended, or an empty string if that run succeeded.
    """

    name = models.TextField(primary_key=True)
    created_at = models.DateTimeField(db_default=Now())
    due_at = models.DateTimeField(null=True)
    started_at = models.DateTimeField(null=True)
    succeeded_at = models.DateTimeField(null=True)
    lease_expiry = models.DateTimeField(null=True)
    interruptions = models.IntegerField(db_default=0)
    error = models.TextField(blank=True, db_default="")

    class Meta:
        db_table = "queues_due_work"
        required_db_vendor = "postgresql"
        default_permissions = ()


class PendingWakeup(models.Model):
    """Wake-ups that a poll has been sending since `first_sent_at`. The worker that receives one deletes the row."""

    name = models.TextField(primary_key=True)
    first_sent_at = models.DateTimeField(db_default=Now())
    resend_at = models.DateTimeField(db_default=Now())

    class Meta:
        db_table = "queues_pending_wakeups"
        required_db_vendor = "postgresql"
        default_permissions = ()
