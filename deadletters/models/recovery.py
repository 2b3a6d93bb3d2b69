"""Recovery policies, recovery runs and deployed builds.

A `RecoveryPolicy` says which letters are recovered automatically, and a `PolicyUpdateJob` applies a changed policy to
existing letters. A `RecoveryRun` sends a set of letters, and has a `RecoveryItem` for each. A `Generation` is a build
of a service, whose deploy can start a run.
"""

from django.contrib.postgres.fields import ArrayField
from django.contrib.postgres.indexes import GinIndex
from django.db import models
from django.db.models import F, Q
from django.db.models.functions import MD5, Cast, Now
from django.db.models.lookups import Exact
from django.urls import reverse
from django.utils.functional import cached_property
from django.utils.translation import gettext_lazy

from deadletters.models.run_reasons import ItemReason, PauseReason, StopReason, format_item_reason, format_reason
from queues.core.outcomes import Cause, FailureReason
from queues.masking.text import mask_text
from queues.models.fields import timestamps_in_range

DEFAULT_LIMIT = 10
DEFAULT_FIRST_DELAY_SECONDS = 60
EXPIRED_CAUSE = "expired"
POLICY_CAUSES = (*map(str, Cause), EXPIRED_CAUSE)
"""The choices for `RecoveryPolicy.cause`. The SQL function `deadletters_get_cause` returns one for each letter."""


class PolicyMode(models.TextChoices):
    """The way in which a policy treats the letters that it matches."""

    MANUAL = "manual", gettext_lazy("Manual")
    RECOVER = "recover", gettext_lazy("Recover failures")
    REPEAT = "repeat", gettext_lazy("Also recover tasks that may have done their work")


class DeployRetry(models.TextChoices):
    """Whether a letter is retried automatically after the next deploy and, if not, why not."""

    OFF = "off", gettext_lazy("Not tried after a deploy")
    ON = "on", gettext_lazy("Tried once after each deploy")
    NO_BUILD = "no_build", gettext_lazy("Not tried after a deploy, because no build is named")
    TOO_OLD = "too_old", gettext_lazy("Not tried after a deploy, because the letter is too old")


class RecoveryPolicy(models.Model):
    """A rule that decides whether the matching letters are recovered automatically, and how often.

    Policies form an ordered list, and the first policy that matches a letter applies. See `policies.sql`.

    The fields in `SELECTORS` choose the letters, and an empty selector matches every letter. There is one exception: if
    an automatic policy (any `mode` but `MANUAL`) has an empty `cause`, it matches only ordinary failures. These are:

    - messages that have used all their attempts, and
    - imported failures, apart from terminal and expired ones.

    Attributes:
        position: The place in the list. The default policies come after all other policies.
        is_default: The policy was created with the database. Its mode, limit and delay may have been edited since.
        max_recoveries: The maximum number of times that the policy sends one letter.
        first_delay_seconds: The time from a failure or its import to the first send. Later delays double.
        retries_after_deploy: Also send a letter once after each deploy of a build on which it has not failed yet. This
            works in every mode, and does not count towards `max_recoveries`. Empty selectors are narrower for this
            option: an empty `source` covers only the built-in queues, and an empty `cause` only ordinary failures.
    """

    SELECTORS = ("source", "message_type", "error_class", "error_code", "cause", "failure_reason")

    id = models.BigAutoField(primary_key=True)
    name = models.CharField(max_length=100)
    position = models.IntegerField(default=0, db_default=0)
    is_default = models.BooleanField(default=False, db_default=False)
    # A `source_table`. There is no foreign key, because most sources have no row.
    source = models.CharField(max_length=200, blank=True, default="", db_default="")
    # A pattern in which `*` is the only wildcard.
    message_type = models.CharField(max_length=500, blank=True, default="", db_default="")
    # These two are compared exactly with the letter's fields of the same names. An empty value matches any error.
    error_class = models.CharField(max_length=200, blank=True, default="", db_default="")
    error_code = models.CharField(max_length=200, blank=True, default="", db_default="")
    cause = models.CharField(max_length=20, blank=True, choices=[(c, c.replace("_", " ")) for c in POLICY_CAUSES])
    failure_reason = models.IntegerField(
        choices=[(r.value, r.name.replace("_", " ").lower()) for r in FailureReason], null=True, blank=True
    )
    mode = models.TextField(choices=PolicyMode, default=PolicyMode.RECOVER, db_default=PolicyMode.RECOVER)
    max_recoveries = models.PositiveIntegerField(default=DEFAULT_LIMIT, db_default=DEFAULT_LIMIT)
    first_delay_seconds = models.PositiveIntegerField(
        default=DEFAULT_FIRST_DELAY_SECONDS, db_default=DEFAULT_FIRST_DELAY_SECONDS
    )
    retries_after_deploy = models.BooleanField("retry after a deploy", default=False, db_default=False)

    class Meta:
        db_table = "deadletters_recovery_policies"
        required_db_vendor = "postgresql"
        default_permissions = ("add", "change", "delete")
        required_db_features = ["supports_nulls_distinct_unique_constraints"]
        verbose_name = "recovery policy"
        verbose_name_plural = "recovery policies"
        ordering = ["is_default", "position", "id"]
        constraints = [
            models.UniqueConstraint(
                name="deadletters_recovery_policies_unique",
                fields=["cause", "failure_reason", "source", "message_type", "error_class", "error_code"],
                nulls_distinct=False,
            ),
            models.CheckConstraint(
                name="deadletters_recovery_policies_mode_valid", condition=Q(mode__in=PolicyMode.values)
            ),
            # A policy in the mode `REPEAT` must name one source and one message type, without a wildcard.
            models.CheckConstraint(
                name="deadletters_recovery_policies_repeats_one_task",
                condition=~Q(mode=PolicyMode.REPEAT)
                | ~Q(source="") & ~Q(message_type="") & ~Q(message_type__contains="*"),
            ),
        ]

    def __str__(self) -> str:
        return mask_text(self.name)

    def get_absolute_url(self) -> str:
        return reverse("deadletters:policy_list", fragment=f"policy-{self.pk}")

    @property
    def is_automatic(self) -> bool:
        return self.mode != PolicyMode.MANUAL

    @property
    def can_send(self) -> bool:
        return self.is_automatic or self.retries_after_deploy

    @property
    def names_one_task(self) -> bool:
        return bool(self.source and self.message_type) and "*" not in self.message_type


class PolicyUpdateJob(models.Model):
    """A background job that applies a changed policy, or a changed hold of a group, to existing letters.

    The job is created in the same transaction as the change, processes the newest letters first, and is deleted on
    completion. See `lifecycle.policy_updates`.

    Attributes:
        source, message_type, cause, failure_reason: For a changed policy, the selectors that choose the letters to
            update.
        group_id: For a changed group, its ID.
        cursor_at, cursor_id: The `dead_lettered_at` and ID of the last letter processed. None until the job starts.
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
        default_permissions = ()
        verbose_name = "policy update job"
        constraints = [
            # A job is either for a policy, and has a `cause`, or for a group, and has a `group_id`.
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
    SCHEDULE = "schedule", gettext_lazy("Automatic")
    BUILD_RETRY = "build_retry", gettext_lazy("After a deploy")


class RunState(models.TextChoices):
    """The state of a recovery run."""

    PREPARING = "preparing", gettext_lazy("Preparing")
    READY = "ready", gettext_lazy("Ready")
    RUNNING = "running", gettext_lazy("Running")
    PAUSED = "paused", gettext_lazy("Paused")
    STOPPED = "stopped", gettext_lazy("Stopped")
    FINISHED = "finished", gettext_lazy("Finished")


def _is_object(column: str) -> Q:
    json_type = models.Func(models.F(column), function="jsonb_typeof", output_field=models.TextField())
    return Q(Exact(json_type, models.Value("object")))


class RecoveryRun(models.Model):
    """The recovery of a set of letters, started by an operator, a policy or a deploy.

    Before a run starts, its selection is saved as a snapshot of `RecoveryItem` rows. The exception is a policy's run,
    which gains items as letters become due.

    Attributes:
        scope: The requested filter or list of letter ids. `scope_label` describes it.
        plan: The options that control how fast the run sends and when it stops. See `deadletters.recovery.plan`.
        patch: A JSON Patch that is applied to each letter as it is sent, and cleared when the run ends. Stored as
            text to keep numbers exact.
        confirmed_at: When a user confirmed the run.
        starts_at: When the run is due to start. This can be later than `confirmed_at`.
        started_at: When the dispatcher actually started the run.
        dispatched_at: When the dispatcher last took a step of the run.
        has_gate: True for a policy's run. See `deadletters.recovery.gate`.
        waiting_since: When the gate closed. None while it is open, or if there is no gate. See `is_gate_closed`.
        next_canary_at: When the run may send its next canary while the gate is closed.
        canary_count: The total number of canaries that the run has sent through its closed gate.
        opened_at: When a success last opened the gate. The run's speed and its failure limit are based only on the
            items after this time.
        interrupted_at: When the run was last paused, or found automatic recovery switched off. A letter is held after
            waiting for `lifecycle.rules.MAX_WAIT`, and that period restarts at this time.
        fingerprints: The most frequent fingerprints, if the run is not limited to one group.
        sources: The sources whose letters the run can send, or NULL for every source. At first these are the sources
            that the run's user may recover. The snapshot then narrows them to the sources of the selected letters.
        warnings: The distinct warnings of the letters in the snapshot, most frequent first. They are only for display.
            A letter that gains a warning later gets a new `row_version`, which keeps the run from sending it.
        warned_count: The number of letters in the snapshot with a warning that an operator must acknowledge.
        rate_tokens: The balance of the rate limiter's token bucket at `rate_refilled_at`.
        failing_since: When the dispatcher began to get errors for this run, if it has had no success since.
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
    patcher_can_reveal = models.BooleanField(db_default=False)  # That user could reveal masked values at the time.
    destination = models.TextField(db_default="")  # If set, each letter gets this destination as it is sent.
    group_id = models.UUIDField(null=True)
    generation = models.TextField(null=True)
    generation_source = models.TextField(db_default="")  # For a build retry, the build's `Generation.source`.
    actor = models.TextField()
    actor_id = models.TextField(db_default="")
    reason = models.TextField(db_default="")
    created_at = models.DateTimeField(db_default=Now())
    confirmed_at = models.DateTimeField(null=True)
    starts_at = models.DateTimeField(null=True)
    snapshot_at = models.DateTimeField(null=True)
    # The number of letters to send, without those that the run is expected to skip. Starting the run counts them again.
    snapshot_size = models.IntegerField(null=True)
    fingerprints = ArrayField(models.TextField(), db_default=models.Value([], ArrayField(models.TextField())))
    sources = ArrayField(models.TextField(), null=True)
    warnings = ArrayField(models.TextField(), db_default=models.Value([], ArrayField(models.TextField())))
    warned_count = models.IntegerField(db_default=0)
    started_at = models.DateTimeField(null=True)
    finished_at = models.DateTimeField(null=True)
    has_passed_canary = models.BooleanField(db_default=False)
    has_gate = models.BooleanField(default=False, db_default=False)
    waiting_since = models.DateTimeField(null=True)
    next_canary_at = models.DateTimeField(null=True)
    canary_count = models.IntegerField(db_default=0)
    opened_at = models.DateTimeField(null=True)
    interrupted_at = models.DateTimeField(null=True)
    rate_tokens = models.FloatField(db_default=0)
    rate_refilled_at = models.DateTimeField(null=True)
    stop_reason = models.TextField(db_default="")  # A StopReason code.
    stop_params = models.JSONField(null=True)
    pause_reason = models.TextField(db_default="")  # A PauseReason code. Empty if a user has paused the run.
    dispatched_at = models.DateTimeField(null=True)
    failing_since = models.DateTimeField(null=True)
    row_version = models.IntegerField(db_default=1)

    class Meta:
        db_table = "deadletters_recovery_runs"
        required_db_vendor = "postgresql"
        default_permissions = ()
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
            # Keeps concurrent workers from starting two retries for the same group, build and source.
            models.UniqueConstraint(
                name="deadletters_recovery_runs_one_build_retry",
                fields=["group_id", "generation", "generation_source"],
                condition=Q(kind=RunKind.BUILD_RETRY, finished_at=None),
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
            # For the group page, which polls for the current and past runs of policies.
            models.Index(name="deadletters_runs_gates", fields=["finished_at"], condition=Q(has_gate=True)),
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
        """The source of all the run's letters, or an empty string if there may be several sources."""
        return self.sources[0] if self.sources and len(self.sources) == 1 else ""

    @property
    def awaits_start(self) -> bool:
        """True if the letters have been selected and no user has started the run yet."""
        return self.state == RunState.READY and self.starts_at is None

    @property
    def has_ended(self) -> bool:
        return self.state in (RunState.STOPPED, RunState.FINISHED)

    @property
    def is_gate_closed(self) -> bool:
        """True while a policy's run holds back its letters, and sends only trials (canaries) until a trial succeeds."""
        return self.waiting_since is not None

    @property
    def is_waiting_for_canary(self) -> bool:
        return self.is_gate_closed and not self.stop_reason and not self.has_ended

    @property
    def has_opened(self) -> bool:
        """True if the gate was opened by a success in this run, rather than in a previous run.

        A policy's run inherits `opened_at` from the previous run, so a time before `started_at` does not count.
        """
        if self.opened_at is None:
            return False
        return self.started_at is None or self.opened_at >= self.started_at

    @property
    def is_by_policy(self) -> bool:
        """True if the run sends letters for recovery policies. The API and exports use this alias of `has_gate`."""
        return self.has_gate

    @property
    def is_build_retry(self) -> bool:
        """True for the run that retries the letters of one group after a deploy or a rollback."""
        return self.kind == RunKind.BUILD_RETRY

    @property
    def is_automatic(self) -> bool:
        """True if a policy or a deploy started the run. Such a run sends only while automatic recovery is enabled."""
        return self.has_gate or self.is_build_retry

    @property
    def offers_policy(self) -> bool:
        """True if the user should be advised to add a recovery policy.

        This is the case when a manual run has stopped because its trial letters (canaries) failed. Unlike that run, a
        policy would keep trying.
        """
        return self.kind == RunKind.MANUAL and self.stop_reason == StopReason.CANARY_FAILED

    @cached_property
    def last_canary(self) -> RecoveryItem | None:
        """The latest trial item (canary) sent since the run's gate closed. None while the gate is open."""
        return self.get_canaries().order_by("-sent_at").first() if self.is_gate_closed else None

    def get_canaries(self) -> models.QuerySet[RecoveryItem]:
        """Return the trial items (canaries) that the run has sent since its gate closed.

        Call this only while `is_gate_closed` is True.
        """
        return self.items.filter(NOT_RETURNED_TO_SCHEDULER, sent_at__gte=self.waiting_since)

    @property
    def selects_held_letters(self) -> bool:
        """True if the run's filter asks for held letters, so that it would send nothing without `include_held`."""
        return bool(self.scope.get("filter", {}).get("status") == "held")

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
    """The state of one letter in a run.

    `REDELIVERED` means that another system has accepted the message, but has not reported a result. That state and
    `TIMED_OUT` can still change, if the result arrives late.
    """

    WAITING = "waiting", gettext_lazy("Waiting")
    SENT = "sent", gettext_lazy("Recovering")
    RECOVERED = "recovered", gettext_lazy("Recovered")
    REDELIVERED = "redelivered", gettext_lazy("Unconfirmed")
    FAILED_AGAIN = "failed_again", gettext_lazy("Failed again")
    FAILED_DIFFERENTLY = "failed_differently", gettext_lazy("Failed differently")
    SKIPPED = "skipped", gettext_lazy("Skipped")
    TIMED_OUT = "timed_out", gettext_lazy("Timed out")


TRIED_POSITION = 2**40
"""Added to the `position` of an item that has failed and waits again, so that it sorts after all untried items."""
RANDOM_ORDER = MD5(Cast("item_id", models.TextField()))
"""A pseudo-random order for the items of a run. Unlike `random()`, a hash of the ID can be indexed."""
HAS_FAILED = Q(stop_reason__in=[StopReason.CANARY_FAILED, StopReason.TOO_MANY_FAILURES])
"""Matches a run that has stopped because a canary failed, or because too many of its letters failed."""
IS_UNTRIED = Q(state=ItemState.SKIPPED, reason=ItemReason.RUN_STOPPED)
"""Matches a `RecoveryItem` that was not sent because its run had stopped."""
NOT_RETURNED_TO_SCHEDULER = Q(sends_left__isnull=False)
"""Matches the items that still belong to a policy's run.

When such a run skips a letter and leaves it for the scheduler to check again, it clears the item's `sends_left`.
"""


class RecoveryItem(models.Model):
    """One letter in one recovery run, with the state of its recovery.

    There is no foreign key to the letter, so the run's report survives when the letter is deleted.

    Attributes:
        cycle, row_version: The letter's values when it was selected. If they have changed since, the run skips the
            letter. This check does not apply to letters that the scheduler selected.
        position: The order in which the items are sent, after the canaries.
        call_id: A hash that is equal for identical calls, in any run. It depends on secrets, so it is never shown.
        is_canary: In a run without a gate, the letter is one of those that are sent first, as a trial.
        sends_left: In a policy's run, how many more sends the policy allowed when the letter last became due. The run
            prefers letters with more sends left as canaries. None in other runs; see also `NOT_RETURNED_TO_SCHEDULER`.
        reason: Why the letter was not recovered: an `ItemReason`, or the `Decision` that kept it from being sent.
            `reason_params` has the values for the placeholders in the reason's label.
        delayed_until: When the message is due, if it has an ETA, its handler raised `Delay`, or it is retrying.
        is_retrying: An attempt has failed since the item was sent, and another attempt will follow.
    """

    item_id = models.UUIDField(primary_key=True)
    run = models.ForeignKey(RecoveryRun, models.CASCADE, db_index=False, related_name="items")
    dead_letter_id = models.UUIDField()
    position = models.BigIntegerField()
    stream_id = models.UUIDField(null=True)
    call_id = models.UUIDField(null=True, editable=False)
    state = models.TextField(choices=ItemState, db_default=ItemState.WAITING)
    is_canary = models.BooleanField(db_default=False)
    sends_left = models.IntegerField(null=True)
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
        default_permissions = ()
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
            # For choosing a gate's canary: at random, among the letters that have the most sends left.
            models.Index(
                F("run"),
                F("state"),
                F("sends_left").desc(),
                RANDOM_ORDER,
                name="deadletters_items_canaries",
                condition=Q(sends_left__isnull=False),
            ),
            # For the latest outcomes, which open and close a gate.
            models.Index(
                name="deadletters_items_latest",
                fields=["run", "-sent_at"],
                condition=Q(sends_left__isnull=False, sent_at__isnull=False),
            ),
            # For timing out items that have no outcome.
            models.Index(name="deadletters_items_overdue", fields=["deadline_at"], condition=Q(state=ItemState.SENT)),
        ]

    @property
    def reason_message(self) -> str:
        """The translated reason, or an empty string."""
        return format_item_reason(self.reason, self.reason_params)


class Generation(models.Model):
    """A build of a service, with the message types and perspectives that it handles.

    Attributes:
        source: The source that has reported the build, or "" for a build of this project's own queue workers.
        service: The name of the service. It equals `source` if that is set.
        deployed_at: When all live workers first reported this build or a later one. For a source without workers, it is
            when a failure first named the build. None while the build does not count as deployed.
        next_scan_at: After a deploy, a periodic job searches for letters to retry on this build. If a search was slow,
            the job postpones the next search until this time.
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
    next_scan_at = models.DateTimeField(null=True)

    class Meta:
        db_table = "deadletters_generations"
        required_db_vendor = "postgresql"
        default_permissions = ()
        constraints = [
            models.UniqueConstraint(name="deadletters_generations_unique", fields=["service", "build", "source"]),
        ]
        indexes = [
            # For the list of recent builds.
            models.Index(name="deadletters_generations_newest", fields=["-first_seen_at"]),
            models.Index(name="deadletters_generations_source", fields=["source", "-last_seen_at"]),
        ]
