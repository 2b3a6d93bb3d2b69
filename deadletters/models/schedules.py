"""The project's own entries in Celery beat. See `deadletters.monitoring.schedules`."""

from django.db import models


class RunProgress(models.TextChoices):
    """The progress of a run that has started. A run never returns to an earlier state."""

    RUNNING = "running"
    RETRYING = "retrying"
    """An attempt has failed, or has raised `Delay`. Later attempts keep this state."""
    ENDED = "ended"


class Schedule(models.Model):
    """A beat entry, and the facts about its runs. The entry's arguments are not stored.

    A *run* is one send of the entry, with its retries and recoveries. The fields that end in `sent_at` identify a run
    by its original send, and an outcome covers the due times up to that time. `lifecycle.schedules.record` writes the
    facts. They are cleared when the entry gets another task or message type.

    Attributes:
        app: The name of the Celery app whose beat has reported the entry, or "" for a row of django-celery-beat.
        name, task, message_type: Results of `scheduled_runs.clean_name`. Not masked. `message_type` is the type that
            the entry sends, if its task is `queues.send`.
        timing: The fields of a `monitoring.schedules.timing.Timing`.
        source: The source of the job's letters. Empty until a capturing worker has registered the task.
        queue: The Celery queue to which beat sends the task. Empty for the task's route, and None if it is unknown.
        is_reported: Beat has reported the entry. Otherwise it is a row of django-celery-beat.
        is_placeholder: A run has named an entry that is not stored yet, or a report has left the entry out. The row
            keeps its facts for a few minutes, in case a beat reports it. It is not an entry, and is never listed.
        reported_at: When beat last reported the entry. A running beat repeats its report every few minutes.
        digest: A keyed digest of a reported entry's call, or "". See `monitoring.schedules.calls`.
        has_current_beat: Beat's version names the entry in its tasks.
        has_current_workers: The workers are not known to be too old to record runs.
        counts_from: When the entry was added, enabled, changed or restored, or began to be watched.
        sent_at, sent_queue: The newest run, whoever has sent it, and its Celery queue or "" if that is unknown.
        beat_sent_at: When beat itself last sent the entry, or tried to.
        queued_sent_at: The newest run for which the task `queues.send` has stored its message.
        started_at: When the task last started. For `queues.send`, when the handler of its message last started.
        run_sent_at, run_state, run_state_since: The newest run that has started or ended, its `RunProgress`, and when
            it reached that state. If `sent_at` is later, the newest run waits in the broker or in the inbox.
        earlier_sent_at, earlier_state, earlier_state_since: The same for one earlier run that has overlapped a later
            run. It keeps this place until it ends, or until a later run has an outcome.
        succeeded_at, success_sent_at: The latest success, and the newest run that has succeeded.
        failed_at, failure_sent_at: The failure of the newest run that has failed. The success outweighs it, unless
            `failure_sent_at` is later than `success_sent_at`.
        failure_letter_id: That failure's letter, if it has one. The letter may have been purged since.
        failure_error: The masked error of a failure without a letter. Otherwise only the exception's name, so that no
            copy of the error outlives its letter. `monitoring.schedules.letters.load_errors` has the text to show.
        is_send_failure: The failure is that beat could not send the task.
    """

    id = models.BigAutoField(primary_key=True)
    app = models.TextField(default="", db_default="")
    name = models.TextField()
    task = models.TextField()
    message_type = models.TextField(default="")
    timing = models.JSONField()
    source = models.TextField(default="")
    queue = models.TextField(null=True, default="")
    is_enabled = models.BooleanField(default=True)
    is_reported = models.BooleanField(default=False)
    is_placeholder = models.BooleanField(default=False, db_default=False)
    reported_at = models.DateTimeField(null=True)
    digest = models.TextField(default="", db_default="")
    has_current_beat = models.BooleanField(default=False, db_default=False)
    has_current_workers = models.BooleanField(default=False, db_default=False)
    counts_from = models.DateTimeField()

    sent_at = models.DateTimeField(null=True)
    sent_queue = models.TextField(default="", db_default="")
    beat_sent_at = models.DateTimeField(null=True)
    queued_sent_at = models.DateTimeField(null=True)
    started_at = models.DateTimeField(null=True)
    run_sent_at = models.DateTimeField(null=True)
    run_state = models.TextField(choices=RunProgress, null=True)
    run_state_since = models.DateTimeField(null=True)
    earlier_sent_at = models.DateTimeField(null=True)
    earlier_state = models.TextField(choices=RunProgress, null=True)
    earlier_state_since = models.DateTimeField(null=True)
    succeeded_at = models.DateTimeField(null=True)
    success_sent_at = models.DateTimeField(null=True)
    failed_at = models.DateTimeField(null=True)
    failure_sent_at = models.DateTimeField(null=True)
    failure_letter_id = models.UUIDField(null=True)
    failure_error = models.TextField(default="", db_default="")
    is_send_failure = models.BooleanField(default=False, db_default=False)

    class Meta:
        db_table = "deadletters_schedules"
        required_db_vendor = "postgresql"
        default_permissions = ()
        constraints = [models.UniqueConstraint(name="deadletters_schedules_entry", fields=["name", "app"])]

    def list_patterns(self) -> list[list[dict[str, str]]]:
        """Return the JSON values of which `letters.SCHEDULED_RUNS` contains one, if a letter belongs to this entry.

        An entry of `queues.send` has letters of its message, and letters of the task itself, which have no type.
        """
        entry = {"app": self.app, "name": self.name, "task": self.task}
        return [[{**entry, "message_type": message_type}] for message_type in sorted({"", self.message_type})]
