"""Recovery policies, bulk recovery runs and deployed builds."""

from django.contrib.postgres.fields import ArrayField
from django.contrib.postgres.indexes import GinIndex
from django.db import models
from django.db.models import Q
from django.db.models.functions import Now
from django.db.models.lookups import Exact
from django.urls import reverse
from django.utils.functional import cached_property
from django.utils.translation import gettext_lazy

from deadletters.models.run_reasons import ItemReason, PauseReason, StopReason, format_reason
from queues.core.outcomes import Cause, FailureReason
from queues.models.fields import timestamps_in_range


class ExhaustedAction(models.TextChoices):
    """The action to take when a letter has used all its automatic recoveries."""

    HOLD = "hold", gettext_lazy("Hold")
    GIVE_UP = "give_up", gettext_lazy("Give up")


class RecoveryPolicy(models.Model):
    """The automatic recovery rule for the letters of a source, message type, error, cause and failure reason.

    An empty field matches every letter. `deadletters_evaluate_policy` in `policies.sql` chooses among the policies
    that match. The defaults are created once and can be edited in the admin.
    """

    SELECTORS = ("source", "message_type", "error_class", "error_code", "cause", "failure_reason")

    id = models.BigAutoField(primary_key=True)
    name = models.CharField(max_length=100)
    # A `source_table`. There is no foreign key, because most sources have no row.
    source = models.CharField(max_length=200, blank=True, default="", db_default="")
    # A pattern in which `*` is the only wildcard.
    message_type = models.CharField(max_length=500, blank=True, default="", db_default="")
    # Both must equal the letter's.
    error_class = models.CharField(max_length=200, blank=True, default="", db_default="")
    error_code = models.CharField(max_length=200, blank=True, default="", db_default="")
    cause = models.CharField(max_length=20, blank=True, choices=[(c.value, c.value.replace("_", " ")) for c in Cause])
    failure_reason = models.IntegerField(
        choices=[(r.value, r.name.replace("_", " ").lower()) for r in FailureReason], null=True, blank=True
    )
    is_automatic = models.BooleanField(db_default=True)
    waits_for_canary = models.BooleanField(default=False, db_default=False)  # See `recovery.probes`.
    # Declares that the task may run twice, even concurrently. Warnings of the class Repeat then allow automation.
    is_safe_to_repeat = models.BooleanField(default=False, db_default=False)
    max_recoveries = models.PositiveIntegerField(db_default=0)
    cooldown_seconds = models.PositiveIntegerField(db_default=3600)
    exhausted_action = models.TextField(choices=ExhaustedAction, db_default=ExhaustedAction.HOLD)

    class Meta:
        db_table = "deadletters_recovery_policies"
        required_db_vendor = "postgresql"
        verbose_name = "recovery policy"
        verbose_name_plural = "recovery policies"
        constraints = [
            models.UniqueConstraint(
                name="deadletters_recovery_policies_unique",
                fields=["cause", "failure_reason", "source", "message_type", "error_class", "error_code"],
                nulls_distinct=False,
            ),
            # Otherwise one policy would opt in terminal errors, messages that crash workers and imported letters.
            models.CheckConstraint(
                name="deadletters_recovery_policies_automatic_has_cause", condition=Q(is_automatic=False) | ~Q(cause="")
            ),
            models.CheckConstraint(
                name="deadletters_recovery_policies_declares_one_task",
                condition=Q(is_safe_to_repeat=False)
                | Q(is_automatic=True) & ~Q(source="") & ~Q(message_type="") & ~Q(message_type__contains="*"),
            ),
            models.CheckConstraint(
                name="deadletters_recovery_policies_action_valid",
                condition=Q(exhausted_action__in=ExhaustedAction.values),
            ),
        ]

    def __str__(self) -> str:
        return self.name

    @property
    def names_one_task(self) -> bool:
        return bool(self.source and self.message_type) and "*" not in self.message_type


class PolicyUpdateJob(models.Model):
    """A background job that applies a changed policy or group to existing letters, newest first.

    The job is created in the same transaction as the change and deleted on completion. `cursor_at` and `cursor_id`
    identify the last letter processed, and are None until the job starts. A policy's job has the policy's `source`,
    `message_type`, `cause` and `failure_reason`.
    """

    id = models.BigAutoField(primary_key=True)
    source = models.TextField(default="", db_default="")
    message_type = models.TextField(default="", db_default="")
    cause = models.TextField(null=True)
    failure_reason = models.IntegerField(null=True)
    group_id = models.UUIDField(null=True)
    requested_at = models.DateTimeField(db_default=Now())
    cursor_at = models.DateTimeField(null=True)
    cursor_id = models.UUIDField(null=True)

    class Meta:
        db_table = "deadletters_policy_update_jobs"
        required_db_vendor = "postgresql"
        verbose_name = "policy update job"
        constraints = [
            models.CheckConstraint(
                name="deadletters_policy_update_jobs_one_target",
                condition=Q(cause__isnull=False, group_id=None)
                | Q(cause=None, failure_reason=None, group_id__isnull=False),
            ),
            models.CheckConstraint(
                name="deadletters_policy_update_jobs_cursor_complete",
                condition=Q(cursor_at=None, cursor_id=None) | Q(cursor_at__isnull=False, cursor_id__isnull=False),
            ),
        ]


class RunKind(models.TextChoices):
    """The trigger of a recovery run."""

    MANUAL = "manual", gettext_lazy("Manual")
    SCHEDULE = "schedule", gettext_lazy("Scheduled")
    BUILD_RETRY = "build_retry", gettext_lazy("Build retry")


class RunState(models.TextChoices):
    """The state of a recovery run."""

    PREPARING = "preparing", gettext_lazy("Preparing")
    READY = "ready", gettext_lazy("Ready")
    RUNNING = "running", gettext_lazy("Running")
    PAUSED = "paused", gettext_lazy("Paused")
    STOPPED = "stopped", gettext_lazy("Stopped")
    FINISHED = "finished", gettext_lazy("Finished")


def _is_object(column: str) -> Q:
    kind = models.Func(models.F(column), function="jsonb_typeof", output_field=models.TextField())
    return Q(Exact(kind, models.Value("object")))


class RecoveryRun(models.Model):
    """A bulk recovery. Its selection is fixed as a snapshot of `RecoveryItem` rows before it starts.

    Attributes:
        scope: The requested filter or list of letter ids. `scope_label` describes it.
        plan: Canary size, window growth, rate limit, stop rule and timing. See `deadletters.recovery.plan`.
        patch: A JSON Patch that is applied to each letter as it is sent, and cleared when the run ends. Stored as
            text to keep numbers exact.
        confirmed_at: When a user started the run. `starts_at` can be later.
        restarted_at: If set, the window and the stop rule count only the items that were sent since then.
        wait_ends_at: The deadline of a run that waits for its canary (see `recovery.probes`), once it has started.
        waiting_since: The start of its current wait, or None if it is not waiting.
        last_probe_id: The item of the latest probe since then. `probe_count` counts the probes of all its waits.
        cleared_at: When a probe ended the latest wait.
        fingerprints: The most frequent fingerprints, if the run is not limited to one group.
        sources: The sources whose letters the run can send, or NULL for every source. At first these are the sources
            that its user may recover. The snapshot narrows them to those of its letters.
        warnings: The distinct warnings of the letters in the snapshot, most frequent first. `warned_count` is the
            number of letters with more than a notice. The texts are only displayed: a letter that gains a warning
            later gets a new version, and so is not sent.
        rate_tokens: The balance of the rate limiter's token bucket at `rate_refilled_at`.
        failing_since: When the dispatcher began to get errors for this run, if it has had no success since.
        recent_failure_count: For a scheduled run, the number of letters that failed since the last scan.
        row_version: A counter for optimistic locking.
    """

    run_id = models.UUIDField(primary_key=True)
    kind = models.TextField(choices=RunKind)
    state = models.TextField(choices=RunState, db_default=RunState.PREPARING)
    scope = models.JSONField()
    scope_label = models.TextField(db_default="")
    plan = models.JSONField()
    patch = models.TextField(db_default="")
    patched_by = models.TextField(db_default="")
    destination = models.TextField(db_default="")  # An operator's choice, which each letter gets as it is sent.
    group_id = models.UUIDField(null=True)
    generation = models.TextField(null=True)
    generation_source = models.TextField(db_default="")  # The `Generation.source` of a retry's build.
    actor = models.TextField()
    actor_id = models.TextField(db_default="")
    reason = models.TextField(db_default="")
    created_at = models.DateTimeField(db_default=Now())
    confirmed_at = models.DateTimeField(null=True)
    starts_at = models.DateTimeField(null=True)
    snapshot_at = models.DateTimeField(null=True)
    snapshot_size = models.IntegerField(null=True)
    fingerprints = ArrayField(models.TextField(), db_default=models.Value([], ArrayField(models.TextField())))
    sources = ArrayField(models.TextField(), null=True)
    warnings = ArrayField(models.TextField(), db_default=models.Value([], ArrayField(models.TextField())))
    warned_count = models.IntegerField(db_default=0)
    started_at = models.DateTimeField(null=True)
    finished_at = models.DateTimeField(null=True)
    has_passed_canary = models.BooleanField(db_default=False)
    restarted_at = models.DateTimeField(null=True)
    wait_ends_at = models.DateTimeField(null=True)
    waiting_since = models.DateTimeField(null=True)
    next_probe_at = models.DateTimeField(null=True)
    last_probe_id = models.UUIDField(null=True)
    probe_count = models.IntegerField(db_default=0)
    cleared_at = models.DateTimeField(null=True)
    rate_tokens = models.FloatField(db_default=0)
    rate_refilled_at = models.DateTimeField(null=True)
    stop_reason = models.TextField(db_default="")  # A StopReason code.
    stop_params = models.JSONField(null=True)
    pause_reason = models.TextField(db_default="")  # A PauseReason code. Empty if a user has paused the run.
    dispatched_at = models.DateTimeField(null=True)
    failing_since = models.DateTimeField(null=True)
    recent_failure_count = models.IntegerField(null=True)
    row_version = models.IntegerField(db_default=1)

    class Meta:
        db_table = "deadletters_recovery_runs"
        required_db_vendor = "postgresql"
        verbose_name = "recovery run"
        constraints = [
            models.CheckConstraint(
                name="deadletters_recovery_runs_snapshot_has_size",
                condition=Q(snapshot_at=None, snapshot_size=None) | Q(snapshot_at__isnull=False, snapshot_size__gte=0),
            ),
            models.CheckConstraint(
                name="deadletters_recovery_runs_ended_has_time",
                condition=~Q(state__in=[RunState.STOPPED, RunState.FINISHED]) | Q(finished_at__isnull=False),
            ),
            models.CheckConstraint(
                name="deadletters_recovery_runs_state_and_kind_valid",
                condition=Q(state__in=RunState.values, kind__in=RunKind.values),
            ),
            models.CheckConstraint(
                name="deadletters_recovery_runs_timestamps_in_range",
                condition=timestamps_in_range(
                    "created_at",
                    "starts_at",
                    "snapshot_at",
                    "started_at",
                    "finished_at",
                    "dispatched_at",
                    "rate_refilled_at",
                ),
            ),
            models.CheckConstraint(
                name="deadletters_recovery_runs_json_objects",
                condition=_is_object("scope") & _is_object("plan"),
            ),
            # A group is retried once per build of a source, even if several workers report that build.
            models.UniqueConstraint(
                name="deadletters_recovery_runs_one_build_retry",
                fields=["group_id", "generation", "generation_source"],
                condition=Q(kind=RunKind.BUILD_RETRY),
            ),
        ]
        indexes = [
            models.Index(name="deadletters_runs_newest", fields=["-created_at", "-run_id"]),
            # For the dispatcher.
            models.Index(
                name="deadletters_runs_active",
                fields=["starts_at", "run_id"],
                condition=Q(state__in=[RunState.PREPARING, RunState.READY, RunState.RUNNING]),
            ),
            # For the overview.
            models.Index(
                name="deadletters_runs_unfinished",
                fields=["-created_at", "-run_id"],
                condition=Q(state__in=[RunState.PREPARING, RunState.READY, RunState.RUNNING, RunState.PAUSED]),
            ),
            # For the recovery history of a group, including runs that covered several groups.
            models.Index(name="deadletters_runs_group", fields=["group_id", "-created_at"]),
            GinIndex(name="deadletters_runs_fingerprints", fields=["fingerprints"]),
            # For the group page, which polls for runs that wait or have waited.
            models.Index(
                name="deadletters_runs_waits", fields=["finished_at"], condition=Q(wait_ends_at__isnull=False)
            ),
            # For listing the retries of a build.
            models.Index(
                name="deadletters_runs_generation", fields=["generation"], condition=Q(kind=RunKind.BUILD_RETRY)
            ),
        ]

    def __str__(self) -> str:
        return f"run {self.run_id}"

    def get_absolute_url(self) -> str:
        return reverse("deadletters:run_detail", args=[self.pk])

    @property
    def only_source(self) -> str:
        """The source of all its letters, or an empty string if there may be several."""
        return self.sources[0] if self.sources and len(self.sources) == 1 else ""

    @property
    def awaits_start(self) -> bool:
        """True if the letters have been selected and no user has started the run yet."""
        return self.state == RunState.READY and self.starts_at is None

    @property
    def has_ended(self) -> bool:
        return self.state in (RunState.STOPPED, RunState.FINISHED)

    @property
    def is_waiting_for_canary(self) -> bool:
        return self.waiting_since is not None and not self.stop_reason

    @cached_property
    def last_probe(self) -> "RecoveryItem | None":
        return self.items.filter(pk=self.last_probe_id).first() if self.last_probe_id else None

    @property
    def stop_message(self) -> str:
        """The translated stop reason, or an empty string."""
        return format_reason(StopReason, self.stop_reason, self.stop_params)

    @property
    def pause_message(self) -> str:
        """The translated reason for which the run has paused itself, or an empty string."""
        return format_reason(PauseReason, self.pause_reason, None)

    def count_closed_duplicates(self) -> int:
        return self.items.filter(state=ItemState.SKIPPED, reason=ItemReason.DUPLICATE_CLOSED).count()


class ItemState(models.TextChoices):
    """The state of one letter in a run. A late outcome can replace `REDELIVERED` and `TIMED_OUT`."""

    WAITING = "waiting", gettext_lazy("Waiting")
    SENT = "sent", gettext_lazy("Sent")
    RECOVERED = "recovered", gettext_lazy("Recovered")
    REDELIVERED = "redelivered", gettext_lazy("Redelivered (unconfirmed)")
    FAILED_AGAIN = "failed_again", gettext_lazy("Failed again")
    FAILED_DIFFERENTLY = "failed_differently", gettext_lazy("Failed differently")
    SKIPPED = "skipped", gettext_lazy("Skipped")
    TIMED_OUT = "timed_out", gettext_lazy("Timed out")


class RecoveryItem(models.Model):
    """A letter in the snapshot of a run.

    The letter is sent only if its `cycle` and `row_version` are unchanged. There is no foreign key to the letter, so
    the run's report survives a purge.

    Attributes:
        position: The order in which the items are sent, after the canaries.
        call_id: The same for identical calls, in any run. It depends on secrets, so it is never shown.
        is_canary: The letter is one of those that the run tries first.
        is_probe: The letter is a canary that was sent to find out whether its error has cleared.
        return_count: How often the letter failed after a probe had succeeded, and then waited again.
        reason: An `ItemReason` code. `reason_params` holds the parameters of its label.
        delayed_until: When the message is due, if it has an ETA, its handler raised `Delay`, or it is retrying.
        is_retrying: An attempt has failed since the item was sent, and was not the last.
    """

    item_id = models.UUIDField(primary_key=True)
    run = models.ForeignKey(RecoveryRun, models.CASCADE, db_index=False, related_name="items")
    dead_letter_id = models.UUIDField()
    position = models.BigIntegerField()
    stream_id = models.UUIDField(null=True)
    call_id = models.UUIDField(null=True, editable=False)
    state = models.TextField(choices=ItemState, db_default=ItemState.WAITING)
    is_canary = models.BooleanField(db_default=False)
    is_probe = models.BooleanField(db_default=False)
    return_count = models.IntegerField(db_default=0)
    cycle = models.IntegerField()
    row_version = models.IntegerField()
    fingerprint = models.CharField(max_length=16, null=True)
    fingerprint_version = models.SmallIntegerField(null=True)
    created_at = models.DateTimeField(db_default=Now())
    sent_at = models.DateTimeField(null=True)
    deadline_at = models.DateTimeField(null=True)
    delayed_until = models.DateTimeField(null=True)
    is_retrying = models.BooleanField(db_default=False)
    ended_at = models.DateTimeField(null=True)
    reason = models.TextField(db_default="")
    reason_params = models.JSONField(null=True)

    class Meta:
        db_table = "deadletters_recovery_items"
        required_db_vendor = "postgresql"
        verbose_name = "recovery item"
        constraints = [
            # Also used to list the runs that included a letter.
            models.UniqueConstraint(name="deadletters_recovery_items_unique", fields=["dead_letter_id", "run"]),
            # A letter is in flight for one run at most.
            models.UniqueConstraint(
                name="deadletters_recovery_items_one_in_flight",
                fields=["dead_letter_id"],
                condition=Q(state=ItemState.SENT),
            ),
            models.CheckConstraint(
                name="deadletters_recovery_items_state_valid", condition=Q(state__in=ItemState.values)
            ),
            models.CheckConstraint(
                name="deadletters_recovery_items_timestamps_in_range",
                condition=timestamps_in_range("sent_at", "deadline_at", "delayed_until", "ended_at"),
            ),
            models.CheckConstraint(
                name="deadletters_recovery_items_sent_has_times",
                condition=~Q(state=ItemState.SENT) | Q(sent_at__isnull=False, deadline_at__isnull=False),
            ),
        ]
        indexes = [
            # For the totals and the item list of a run.
            models.Index(name="deadletters_items_state", fields=["run", "state", "position"]),
            # For the dispatcher, which sends canaries first.
            models.Index(
                name="deadletters_items_next",
                fields=["run", "-is_canary", "position"],
                condition=Q(state=ItemState.WAITING),
            ),
            # For skipping the rest of a stream after a timeout.
            models.Index(
                name="deadletters_items_stream",
                fields=["run", "stream_id", "position"],
                condition=Q(state=ItemState.WAITING, stream_id__isnull=False),
            ),
            # For timing out items that have no outcome.
            models.Index(name="deadletters_items_overdue", fields=["deadline_at"], condition=Q(state=ItemState.SENT)),
        ]

    @property
    def reason_message(self) -> str:
        """The translated reason, or an empty string."""
        return format_reason(ItemReason, self.reason, self.reason_params)


class Generation(models.Model):
    """A build of a service, with the message types and perspectives that it handles.

    `deployed_at` is when all live workers first reported this build or a later one. For a source without workers, it is
    when a failure first named the build. Whatever waits for a build waits for this.

    A new build retries open letters in case it fixes them. If there was nothing to retry, `retries_ended_at` is set
    without `retries_started_at`.

    `source` is "" for a build of this project's queue workers. Otherwise the workers or the failures of that source
    have named the build, `service` has the same value, and only groups that are marked as fixed in it are retried.
    """

    id = models.BigAutoField(primary_key=True)
    source = models.TextField(db_default="")
    service = models.CharField(max_length=200)
    build = models.CharField(max_length=200)
    types = ArrayField(models.TextField(), db_default=models.Value([], ArrayField(models.TextField())))
    perspectives = ArrayField(models.TextField(), db_default=models.Value([], ArrayField(models.TextField())))
    first_seen_at = models.DateTimeField(db_default=Now())
    last_seen_at = models.DateTimeField(db_default=Now())
    deployed_at = models.DateTimeField(null=True)
    retries_started_at = models.DateTimeField(null=True)
    retries_ended_at = models.DateTimeField(null=True)

    class Meta:
        db_table = "deadletters_generations"
        required_db_vendor = "postgresql"
        constraints = [
            models.UniqueConstraint(name="deadletters_generations_unique", fields=["service", "build", "source"]),
        ]
        indexes = [
            # For the list of recent builds.
            models.Index(name="deadletters_generations_newest", fields=["-first_seen_at"]),
            models.Index(name="deadletters_generations_source", fields=["source", "-last_seen_at"]),
        ]
