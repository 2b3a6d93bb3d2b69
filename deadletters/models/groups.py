"""Failure groups: letters of one fingerprint, their triage, and their counts by append and fold."""

from django.db import models
from django.db.models import Q, Value
from django.db.models.functions import Concat, Now, Upper
from django.utils.translation import gettext_lazy

from deadletters.models.letters import Disposition, RecoveryStatus
from queues.models import Source


class GroupState(models.TextChoices):
    """Where the triage of a group stands. `regressed`: it died again after it was fixed or resolved."""

    NEW = "new", gettext_lazy("New")
    ONGOING = "ongoing", gettext_lazy("Ongoing")
    REGRESSED = "regressed", gettext_lazy("Regressed")
    HELD = "held", gettext_lazy("Held")
    FIXED = "fixed", gettext_lazy("Fixed in a build")
    RESOLVED = "resolved", gettext_lazy("Resolved")


def _lines(first: str, *others: str) -> Concat:
    return Concat(first, *(part for name in others for part in (Value("\n"), name)), output_field=models.TextField())


class FailureGroup(models.Model):
    """One fault: a sample of it and the triage by people.

    Made by the folder when it meets a fingerprint for the first time, never by a mover: two movers of one new
    fault would wait for each other. `title` is empty until the folder has read the sample. `letters` and
    `open_letters` are what its counts add up to, without the deltas still waiting: lists are put in order by them.
    `search_text` is what a text is looked for in, in capitals: to make it for each search was half of one.
    """

    group_id = models.UUIDField(primary_key=True)
    title = models.TextField(db_default="")
    template = models.TextField(db_default="")
    place = models.TextField(db_default="")
    message_type = models.TextField(db_default="")
    sample_letter_id = models.UUIDField(null=True)
    sample_line = models.TextField(null=True)
    first_seen_at = models.DateTimeField(db_default=Now())
    last_seen_at = models.DateTimeField(db_default=Now())
    letters = models.BigIntegerField(db_default=0, editable=False)
    open_letters = models.BigIntegerField(db_default=0, editable=False)

    state = models.TextField(choices=GroupState, db_default=GroupState.NEW)
    state_at = models.DateTimeField(db_default=Now())
    owner = models.TextField(null=True, blank=True)
    muted_until = models.DateTimeField(null=True, blank=True)
    muted_until_generation = models.TextField(null=True, blank=True)
    muted_until_count = models.IntegerField(null=True, blank=True)
    ticket = models.TextField(null=True, blank=True)
    runbook = models.TextField(null=True, blank=True)
    fixed_in_generation = models.TextField(null=True, blank=True)
    operator_disposition = models.IntegerField(choices=Disposition, db_default=Disposition.NONE)
    held_at = models.DateTimeField(null=True, editable=False)
    row_version = models.IntegerField(db_default=1)
    search_text = models.GeneratedField(
        expression=Upper(_lines("title", "template", "place", "message_type", "sample_line", "ticket")),
        output_field=models.TextField(),
        db_persist=True,
    )

    class Meta:
        db_table = "deadletters_failure_groups"
        verbose_name = "failure group"
        constraints = [
            models.CheckConstraint(
                name="deadletters_failure_groups_fixed_names_the_build",
                condition=~Q(state=GroupState.FIXED) | Q(fixed_in_generation__isnull=False),
            ),
            models.CheckConstraint(
                name="deadletters_failure_groups_held_has_time",
                condition=Q(operator_disposition=Disposition.HOLD_INDEFINITELY, held_at__isnull=False)
                | Q(operator_disposition=Disposition.NONE, held_at=None),
            ),
        ]
        indexes = [
            # The list of groups, the one that died last first.
            models.Index(name="deadletters_groups_last_seen", fields=["-last_seen_at", "-group_id"]),
            # The groups with most open letters; those with changes that are not folded yet are put among them.
            models.Index(name="deadletters_groups_most_open", fields=["-open_letters", "-group_id"]),
            # Held groups: new letters of theirs are held, too.
            models.Index(
                name="deadletters_groups_held",
                fields=["-last_seen_at"],
                condition=Q(operator_disposition=Disposition.HOLD_INDEFINITELY),
            ),
            # Groups that the folder has still to name.
            models.Index(name="deadletters_groups_untitled", fields=["group_id"], condition=Q(title="")),
        ]

    def __str__(self) -> str:
        return f"group {self.group_id}"


class GroupFingerprint(models.Model):
    """A fingerprint of a group; several when groups were merged or a fault was fingerprinted anew."""

    pk = models.CompositePrimaryKey("fingerprint", "version")
    fingerprint = models.CharField(max_length=16)
    version = models.SmallIntegerField()
    group = models.ForeignKey(FailureGroup, models.CASCADE, db_index=False, related_name="fingerprints")

    class Meta:
        db_table = "deadletters_group_fingerprints"
        indexes = [
            # The fingerprints of one group, to find its letters and counts.
            models.Index(name="deadletters_fingerprints_group", fields=["group"]),
        ]


class GroupAlias(models.Model):
    """The id of a group that was merged into another: old links keep working."""

    alias = models.UUIDField(primary_key=True)
    group = models.ForeignKey(FailureGroup, models.CASCADE, db_index=False, related_name="aliases")
    merged_by = models.TextField()
    merged_at = models.DateTimeField(db_default=Now())

    class Meta:
        db_table = "deadletters_group_aliases"
        verbose_name = "group alias"
        verbose_name_plural = "group aliases"
        indexes = [
            # What was merged into one group.
            models.Index(name="deadletters_aliases_group", fields=["group"]),
        ]


class GroupCount(models.Model):
    """How many current letters have a fingerprint, source, status and disposition, as far as deltas are folded.

    The exact count is this one plus the deltas still waiting, read by one statement.
    """

    pk = models.CompositePrimaryKey("fingerprint", "version", "source_table", "recovery_status", "operator_disposition")
    fingerprint = models.CharField(max_length=16)
    version = models.SmallIntegerField()
    source_table = models.TextField(choices=Source)
    recovery_status = models.SmallIntegerField(choices=RecoveryStatus)
    operator_disposition = models.SmallIntegerField(choices=Disposition)
    n = models.BigIntegerField(db_default=0)

    class Meta:
        db_table = "deadletters_group_counts"


class SourceCount(models.Model):
    """What the counts of all groups add up to: ten thousand groups have fifty thousand of them.

    `changed_at`: when a change was folded into it last; the latest one of the open counts that are all 0 is since when
    nothing is open.
    """

    pk = models.CompositePrimaryKey("source_table", "recovery_status", "operator_disposition")
    source_table = models.TextField(choices=Source)
    recovery_status = models.SmallIntegerField(choices=RecoveryStatus)
    operator_disposition = models.SmallIntegerField(choices=Disposition)
    n = models.BigIntegerField(db_default=0)
    changed_at = models.DateTimeField(db_default=Now())

    class Meta:
        db_table = "deadletters_source_counts"


class GroupDelta(models.Model):
    """A change of a group's counts: appended by triggers in the mover's transaction, eaten by the folder.

    `deaths` counts deaths of `hour` on `generation`; 0 where letters only changed their state.
    """

    id = models.BigAutoField(primary_key=True)
    fingerprint = models.CharField(max_length=16)
    version = models.SmallIntegerField()
    source_table = models.TextField(choices=Source)
    recovery_status = models.SmallIntegerField(choices=RecoveryStatus)
    operator_disposition = models.SmallIntegerField(choices=Disposition)
    n = models.IntegerField()
    deaths = models.IntegerField(db_default=0)
    hour = models.DateTimeField(null=True)
    generation = models.TextField(db_default="")
    seen_at = models.DateTimeField(null=True)

    class Meta:
        db_table = "deadletters_group_deltas"


class GroupHour(models.Model):
    """Deaths of one fingerprint in one hour on one build: the trend of a group."""

    pk = models.CompositePrimaryKey("fingerprint", "version", "hour", "generation")
    fingerprint = models.CharField(max_length=16)
    version = models.SmallIntegerField()
    hour = models.DateTimeField()
    generation = models.TextField()
    deaths = models.IntegerField(db_default=0)

    class Meta:
        db_table = "deadletters_group_hours"
        indexes = [
            # Hours that are older than the trend goes back.
            models.Index(name="deadletters_group_hours_hour", fields=["hour"]),
        ]


class HourlyTotal(models.Model):
    """Deaths of all groups in one hour on one build."""

    pk = models.CompositePrimaryKey("hour", "generation")
    hour = models.DateTimeField()
    generation = models.TextField()
    deaths = models.IntegerField(db_default=0)

    class Meta:
        db_table = "deadletters_hourly_totals"
