"""The project's own entries in Celery beat. See `deadletters.monitoring.schedules`."""

from django.db import models


class Schedule(models.Model):
    """A beat entry, and the time from which its job is expected to succeed. The entry's arguments are not stored.

    Attributes:
        name, task: Not masked.
        message_type: The type that the entry sends, if its task is `queues.send`.
        timing: The fields of a `monitoring.schedules.timing.Timing`.
        source: The `TaskCount.source` of the job's outcomes. Empty until a capturing worker has registered the task.
        queue: The Celery queue to which beat sends the task. Empty for the task's route, and None if it is unknown.
        is_reported: Beat has reported the entry. Otherwise it is a row of django-celery-beat.
        counts_from: When the entry was added, enabled, changed or restored, or began to be watched.
    """

    id = models.BigAutoField(primary_key=True)
    name = models.TextField(unique=True)
    task = models.TextField()
    message_type = models.TextField(default="")
    timing = models.JSONField()
    source = models.TextField(default="")
    queue = models.TextField(null=True, default="")
    is_enabled = models.BooleanField(default=True)
    is_reported = models.BooleanField(default=False)
    counts_from = models.DateTimeField()

    class Meta:
        db_table = "deadletters_schedules"
        required_db_vendor = "postgresql"
        default_permissions = ()
