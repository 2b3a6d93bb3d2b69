"""Failure groups, which collect the letters with the same error, and the counters behind lists and charts.

A letter has no foreign key to its group. It stores a fingerprint, and `GroupFingerprint` maps each fingerprint to a
`FailureGroup`.

When a letter changes, a trigger appends a `GroupDelta` instead of updating a shared counter row, so concurrent failures
never wait for each other. The roll-up (`groups.rollup`) adds these pending deltas to the counters. An exact
count is therefore a counter plus its pending deltas.

In these models, `version` is the version of the fingerprint algorithm, `n` is a number of letters, `occurrence_count`
is a number of failures, and `generation` is a build.
"""

from django.contrib.postgres.fields import ArrayField
from django.db import models
from django.db.models import Q
from django.db.models.functions import Left, Now
from django.urls import reverse
from django.utils.translation import gettext_lazy

from deadletters.models.letters import OWNER_PREFIX
from deadletters.models.search import PENDING
from deadletters.models.statuses import Disposition, RecoveryStatus
from queues.models import Source
from queues.models.names import NamedRow


class GroupState(models.TextChoices):
    """The triage state of a group. `REGRESSED` means that the error recurred after it was fixed or resolved."""

    NEW = "new", gettext_lazy("New")
    ONGOING = "ongoing", gettext_lazy("Ongoing")
    REGRESSED = "regressed", gettext_lazy("Regression")
    HELD = "held", gettext_lazy("Held")
    FIXED = "fixed", gettext_lazy("Resolved in a build")
    RESOLVED = "resolved", gettext_lazy("Resolved")


class FailureGroup(NamedRow):
    """Dead letters that failed with the same error, and their shared triage state.

    The periodic roll-up job creates a group when it first sees a fingerprint. The fields that describe the error are
    taken from one sample letter.

    Attributes:
        title: The exception type, or the masked message if the error has no type. Empty until the roll-up has read the
            sample letter.
        pattern: The error message with its variable parts replaced by placeholders.
        location: Where in the code the error was raised.
        message_type: The type of the sample letter. `groups.queries.group_types` finds the types of all letters.
        sample_message: The masked error message from which `pattern` was derived.
        letters, open_letters: The numbers of all letters and of open letters, excluding pending deltas. Used for
            sorting.
        is_finished: No letter is open, held or recovering. This also excludes pending deltas.
        held_sources, muted_sources: The sources to which the group's hold or mute applies. Normally NULL, which means
            every source. A user with permissions for only some sources holds or mutes only those.
        fixed_in_generation: In the state `FIXED`, only a failure on this build or a later one is a regression.
        held_with: The IDs of the groups from which this group has inherited its hold. A group inherits the hold of a
            group with nearly the same error, until that group is released. See `groups.shared_holds`.
        regressed_after: The failures after this time belong to the latest regression.
        row_version: A counter for optimistic locking.
        rules_version: The version of the masking rules with which the title, pattern, location and sample were masked.
            The rules may have changed, so show those fields only through `letters.descriptions.described`.
        search_text: The masked text that searches match, normalised for comparison. NULL until the group is indexed.
    """

    group_id = models.UUIDField(primary_key=True)
    title = models.TextField(db_default="")
    pattern = models.TextField(db_default="")
    location = models.TextField(db_default="")
    message_type = models.TextField(db_default="")
    sample_letter_id = models.UUIDField(null=True)
    sample_line = models.TextField(null=True)
    sample_message = models.TextField(db_default="")
    first_seen_at = models.DateTimeField(db_default=Now())
    last_seen_at = models.DateTimeField(db_default=Now())
    letters = models.BigIntegerField(db_default=0, editable=False)
    open_letters = models.BigIntegerField(db_default=0, editable=False)
    is_finished = models.BooleanField(db_default=False, editable=False)

    state = models.TextField(choices=GroupState, db_default=GroupState.NEW)
    state_at = models.DateTimeField(db_default=Now())
    owner = models.TextField(null=True, blank=True)
    muted_until = models.DateTimeField(null=True, blank=True)
    ticket = models.TextField(null=True, blank=True)
    runbook = models.TextField(null=True, blank=True)
    fixed_in_generation = models.TextField(null=True, blank=True)
    operator_disposition = models.IntegerField(choices=Disposition, db_default=Disposition.NONE)
    held_at = models.DateTimeField(null=True, editable=False)
    held_sources = ArrayField(models.TextField(), null=True, editable=False)
    muted_sources = ArrayField(models.TextField(), null=True, editable=False)
    held_with = ArrayField(models.UUIDField(), default=list, db_default=[], editable=False)
    regressed_after = models.DateTimeField(null=True, editable=False)
    row_version = models.IntegerField(db_default=1)
    rules_version = models.TextField(db_default=PENDING, editable=False)
    search_text = models.TextField(null=True, editable=False)

    class Meta:
        db_table = "deadletters_failure_groups"
        required_db_vendor = "postgresql"
        default_permissions = ()
        verbose_name = "failure group"
        constraints = [
            models.CheckConstraint(
                name="deadletters_failure_groups_fixed_has_build",
                condition=~Q(state=GroupState.FIXED) | Q(fixed_in_generation__isnull=False),
            ),
            models.CheckConstraint(
                name="deadletters_failure_groups_held_has_time",
                condition=Q(operator_disposition=Disposition.HOLD_INDEFINITELY, held_at__isnull=False)
                | Q(operator_disposition=Disposition.NONE, held_at=None),
            ),
        ]
        indexes = [
            # For the sort orders of the group list.
            models.Index(name="deadletters_groups_last_seen", fields=["-last_seen_at", "-group_id"]),
            models.Index(name="deadletters_groups_most_open", fields=["-open_letters", "-group_id"]),
            models.Index(
                Left("owner", OWNER_PREFIX), name="deadletters_groups_owner", condition=Q(owner__isnull=False)
            ),
            # For applying a group's hold to its new letters.
            models.Index(
                name="deadletters_groups_held",
                fields=["-last_seen_at"],
                condition=Q(operator_disposition=Disposition.HOLD_INDEFINITELY),
            ),
            # For replacing the samples of purged letters.
            models.Index(name="deadletters_groups_sample", fields=["sample_letter_id"]),
            # For groups that the roll-up has yet to give a title.
            models.Index(name="deadletters_groups_untitled", fields=["group_id"], condition=Q(title="")),
            models.Index(name="deadletters_groups_unindexed", fields=["group_id"], condition=Q(search_text=None)),
            models.Index(name="deadletters_groups_version", fields=["rules_version"]),
        ]

    def get_absolute_url(self) -> str:
        return reverse("deadletters:group_detail", args=[self.pk])

    @property
    def is_held(self) -> bool:
        return self.operator_disposition == Disposition.HOLD_INDEFINITELY

    @property
    def is_closed(self) -> bool:
        """True if the group is resolved, or marked as fixed in a build."""
        return self.state in (GroupState.FIXED, GroupState.RESOLVED)


class GroupFingerprint(models.Model):
    """Maps a fingerprint to its group.

    A group has several fingerprints after a merge, or after an upgrade of the fingerprint algorithm.

    Attributes:
        site: A coarser hash than `fingerprint`. It ignores the failing line of code, and so survives an edit of that
            line (`Fingerprint.site`). NULL until `groups.refingerprint` has checked the row, and always NULL for
            a fingerprint that SQL has computed.
        replaces: The older fingerprints from whose groups this fingerprint has inherited triage state, such as a hold.
    """

    pk = models.CompositePrimaryKey("fingerprint", "version")
    fingerprint = models.CharField(max_length=16)
    version = models.SmallIntegerField()
    group = models.ForeignKey(FailureGroup, models.CASCADE, db_index=False, related_name="fingerprints")
    site = models.CharField(max_length=16, null=True)
    replaces = ArrayField(models.TextField(), default=list, db_default=[])

    class Meta:
        db_table = "deadletters_group_fingerprints"
        required_db_vendor = "postgresql"
        default_permissions = ()
        indexes = [
            models.Index(name="deadletters_fingerprints_group", fields=["group"]),
            models.Index(name="deadletters_fingerprints_site", fields=["site", "version"]),
        ]


class GroupAlias(models.Model):
    """The id of a group that was merged into another, retained so that old links still work."""

    alias = models.UUIDField(primary_key=True)
    group = models.ForeignKey(FailureGroup, models.CASCADE, db_index=False, related_name="aliases")
    merged_by = models.TextField()
    merged_at = models.DateTimeField(db_default=Now())
    # The data needed to undo the merge (see `groups.snapshots`).
    # NULL if the groups were merged automatically, when their fingerprints were recomputed.
    snapshot = models.JSONField(null=True, editable=False)

    class Meta:
        db_table = "deadletters_group_aliases"
        required_db_vendor = "postgresql"
        default_permissions = ()
        verbose_name = "group alias"
        verbose_name_plural = "group aliases"
        indexes = [
            models.Index(name="deadletters_aliases_group", fields=["group"]),
        ]


class GroupCount(models.Model):
    """A counter of letters (`n`) for each combination of fingerprint, source, status, disposition and `is_scheduled`.

    `is_scheduled` is True for the letters that have a `next_recovery_at`.
    """

    pk = models.CompositePrimaryKey(
        "fingerprint", "version", "source_table", "recovery_status", "operator_disposition", "is_scheduled"
    )
    fingerprint = models.CharField(max_length=16)
    version = models.SmallIntegerField()
    source_table = models.TextField(choices=Source)
    recovery_status = models.SmallIntegerField(choices=RecoveryStatus)
    operator_disposition = models.SmallIntegerField(choices=Disposition)
    is_scheduled = models.BooleanField(db_default=False)
    n = models.BigIntegerField(db_default=0)

    class Meta:
        db_table = "deadletters_group_counts"
        required_db_vendor = "postgresql"
        default_permissions = ()


class SourceCount(models.Model):
    """`GroupCount` summed over all fingerprints, so that the overview reads only a few rows."""

    pk = models.CompositePrimaryKey("source_table", "recovery_status", "operator_disposition")
    source_table = models.TextField(choices=Source)
    recovery_status = models.SmallIntegerField(choices=RecoveryStatus)
    operator_disposition = models.SmallIntegerField(choices=Disposition)
    n = models.BigIntegerField(db_default=0)

    class Meta:
        db_table = "deadletters_source_counts"
        required_db_vendor = "postgresql"
        default_permissions = ()


class FingerprintSource(models.Model):
    """The times at which one source first and last failed with one fingerprint, as of the latest roll-up.

    Attributes:
        created_at: When the roll-up counted the first failure. For an imported letter, `first_seen_at` can be much
            earlier.
        regressed_at: When the source first failed after the group had regressed. A time before the group's `state_at`
            is left over from an earlier regression.
    """

    pk = models.CompositePrimaryKey("source_table", "fingerprint", "version")
    source_table = models.TextField()
    fingerprint = models.CharField(max_length=16)
    version = models.SmallIntegerField()
    first_seen_at = models.DateTimeField()
    last_seen_at = models.DateTimeField()
    created_at = models.DateTimeField(db_default=Now())
    regressed_at = models.DateTimeField(null=True)

    class Meta:
        db_table = "deadletters_fingerprint_sources"
        required_db_vendor = "postgresql"
        default_permissions = ()


class GroupDelta(models.Model):
    """A change to the group counters that a trigger has recorded, and that the periodic roll-up has yet to apply.

    Attributes:
        n: The change in the number of letters.
        occurrence_count: The number of failures during `minute` on the build `generation`. It is 0 if letters have only
            changed their status.
    """

    id = models.BigAutoField(primary_key=True)
    fingerprint = models.CharField(max_length=16)
    version = models.SmallIntegerField()
    source_table = models.TextField(choices=Source)
    recovery_status = models.SmallIntegerField(choices=RecoveryStatus)
    operator_disposition = models.SmallIntegerField(choices=Disposition)
    is_scheduled = models.BooleanField(db_default=False)
    n = models.IntegerField()
    occurrence_count = models.IntegerField(db_default=0)
    minute = models.DateTimeField(null=True)
    generation = models.TextField(db_default="")
    seen_at = models.DateTimeField(null=True)

    class Meta:
        db_table = "deadletters_group_deltas"
        required_db_vendor = "postgresql"
        default_permissions = ()


class GroupHour(models.Model):
    """The number of failures by fingerprint, hour, generation (build) and source, for trend charts.

    `source_table` is empty if the source is unknown. This affects only counts from releases of Deadletters that did not
    count by source, and only if their letters were purged before the upgrade.
    """

    pk = models.CompositePrimaryKey("fingerprint", "version", "hour", "generation", "source_table")
    fingerprint = models.CharField(max_length=16)
    version = models.SmallIntegerField()
    hour = models.DateTimeField()
    generation = models.TextField()
    source_table = models.TextField(db_default="")
    occurrence_count = models.IntegerField(db_default=0)

    class Meta:
        db_table = "deadletters_group_hours"
        required_db_vendor = "postgresql"
        default_permissions = ()
        indexes = [
            # For deleting expired rows.
            models.Index(name="deadletters_group_hours_hour", fields=["hour"]),
        ]


class HourlyTotal(models.Model):
    """`GroupHour` summed over all fingerprints."""

    pk = models.CompositePrimaryKey("hour", "generation", "source_table")
    hour = models.DateTimeField()
    generation = models.TextField()
    source_table = models.TextField(db_default="")
    occurrence_count = models.IntegerField(db_default=0)

    class Meta:
        db_table = "deadletters_hourly_totals"
        required_db_vendor = "postgresql"
        default_permissions = ()


class GroupMinute(models.Model):
    """The number of failures by fingerprint, minute, generation (build) and source. Rows are kept for 25 hours."""

    pk = models.CompositePrimaryKey("fingerprint", "version", "minute", "generation", "source_table")
    fingerprint = models.CharField(max_length=16)
    version = models.SmallIntegerField()
    minute = models.DateTimeField()
    generation = models.TextField()
    source_table = models.TextField()
    occurrence_count = models.IntegerField()

    class Meta:
        db_table = "deadletters_group_minutes"
        required_db_vendor = "postgresql"
        default_permissions = ()


class MinuteTotal(models.Model):
    """`GroupMinute` summed over all fingerprints."""

    pk = models.CompositePrimaryKey("minute", "generation", "source_table")
    minute = models.DateTimeField()
    generation = models.TextField()
    source_table = models.TextField(db_default="")
    occurrence_count = models.IntegerField(db_default=0)

    class Meta:
        db_table = "deadletters_minute_totals"
        required_db_vendor = "postgresql"
        default_permissions = ()
