"""Alert rules, and what they have notified about."""

from datetime import timedelta
from uuid import uuid4

from django.contrib.postgres.fields import ArrayField
from django.core.validators import MaxValueValidator, MinValueValidator
from django.db import models
from django.db.models.functions import Now
from django.utils.translation import gettext_lazy as _

DEFAULT_OUTAGE_MINUTES = 60
ALERT_MESSAGE_TYPE = "deadletters.Alert"
"""The type of the outbox messages that carry notifications. Alert rules ignore the outbox's letters of this type."""


class AlertKind(models.TextChoices):
    INCIDENT = "incident", _("Incident")
    SPIKE = "spike", _("Spike")
    OLD_LETTER = "old_letter", _("Letter open for too long")
    RUN_STOPPED = "run_stopped", _("Recovery run stopped")
    WORKER_SILENT = "worker_silent", _("Workers silent")
    CONNECTOR_SILENT = "connector_silent", _("Source silent")


class IncidentScope(models.TextChoices):
    ALL = "all", _("All incidents")
    NEW = "new", _("Only new errors and regressions")
    NEEDS_PERSON = "needs_person", _("Only those that need a person")


class AlertRule(models.Model):
    """A condition, and the key in ALERT_CHANNELS to notify. The channel's URL is a secret, so it is not stored here."""

    id = models.BigAutoField(primary_key=True)
    name = models.CharField(max_length=100)
    kind = models.CharField("condition", max_length=20, choices=AlertKind, default=AlertKind.INCIDENT)
    scope = models.CharField(
        "incidents",
        max_length=20,
        choices=IncidentScope,
        default=IncidentScope.ALL,
        db_default=IncidentScope.ALL,
        help_text=_("Which incidents to notify about."),
    )
    channel = models.CharField(max_length=100)
    # The `source_table` of the letters that the rule is about. Empty for all sources.
    source = models.CharField(max_length=200, blank=True, default="")
    message_type = models.CharField(
        "task",
        max_length=200,
        blank=True,
        help_text=_("Only letters whose task starts with this text. Leave empty for all letters."),
    )
    minutes = models.PositiveIntegerField(
        default=10,
        validators=[MinValueValidator(1), MaxValueValidator(525_600)],
        help_text=_("The window of a spike, the age of a letter, or the length of a silence."),
    )
    threshold = models.PositiveIntegerField(
        default=100,
        validators=[MinValueValidator(1), MaxValueValidator(100_000)],
        help_text=_("For a spike, the number of letters of one group within the window."),
    )
    outage_minutes = models.PositiveIntegerField(
        "call a person after (minutes)",
        default=DEFAULT_OUTAGE_MINUTES,
        db_default=DEFAULT_OUTAGE_MINUTES,
        validators=[MinValueValidator(1), MaxValueValidator(525_600)],
        help_text=_("The minutes that an incident or an outage gets to clear by itself. Retries go on."),
    )
    channel_worked_at = models.DateTimeField(null=True, editable=False)  # When the channel last accepted an alert.
    is_enabled = models.BooleanField("enabled", default=True)
    created_at = models.DateTimeField(db_default=Now(), editable=False)

    class Meta:
        db_table = "deadletters_alert_rules"
        required_db_vendor = "postgresql"

    def __str__(self) -> str:
        return self.name

    @property
    def outage_time(self) -> timedelta:
        return timedelta(minutes=self.outage_minutes)


class Alert(models.Model):
    """Records that a rule has notified about `key`, such as a group, so that it does not do so again.

    The row is deleted once the condition has been false for a while, which rearms the rule. A rule about incidents
    has a row while beat is stopped, and one for each queue whose page is open. `last_seen_at` is then the row's start.
    """

    id = models.BigAutoField(primary_key=True)
    rule = models.ForeignKey(AlertRule, models.CASCADE, db_index=False, related_name="alerts")
    key = models.TextField()
    last_seen_at = models.DateTimeField()

    class Meta:
        db_table = "deadletters_alerts"
        required_db_vendor = "postgresql"
        default_permissions = ()
        constraints = [models.UniqueConstraint(name="deadletters_alerts_unique", fields=["rule", "key"])]


class Incident(models.Model):
    """One outage of a group, among the letters of a rule's source and task. See `alerts.incidents`.

    Attributes:
        last_failed_at: When its last new failure arrived. None if it is no outage, and only watches older letters.
        is_new_error: The rule's source and task had never failed in the group.
        regressed_at: The time of the group's latest regression that the rule has seen.
        named_tasks: The tasks that have been named as needing a person, and still do. Not masked.
        overdue_tasks: Those for which a person has been called, although automation has their letters.
        called_groups: The groups that those letters are in. The overview lists them as needing a person.
        paged_queue: If a person has been called through the page of a stall, its source. See `alerts.stalls`.
        announced_letters: The number of its letters when its start or its growth was last announced.
        due_at: When to read its letters again. None once it has ended and all of them are finished.
    """

    id = models.UUIDField(primary_key=True, default=uuid4)
    rule = models.ForeignKey(AlertRule, models.CASCADE, db_index=False, related_name="incidents")
    group_id = models.UUIDField()
    started_at = models.DateTimeField()
    last_failed_at = models.DateTimeField(null=True)
    is_new_error = models.BooleanField(default=False)
    regressed_at = models.DateTimeField(null=True)
    is_announced = models.BooleanField(default=False)
    has_ended = models.BooleanField(default=False)
    named_tasks = ArrayField(models.TextField(), default=list)
    overdue_tasks = ArrayField(models.TextField(), default=list)
    called_groups = ArrayField(models.UUIDField(), default=list, db_default=[])
    paged_queue = models.TextField(default="")
    announced_letters = models.BigIntegerField(default=0)
    due_at = models.DateTimeField(null=True)

    class Meta:
        db_table = "deadletters_incidents"
        required_db_vendor = "postgresql"
        default_permissions = ()
        indexes = [models.Index(name="deadletters_incidents_group", fields=["rule", "group_id", "started_at"])]

    @property
    def has_called(self) -> bool:
        """True if a person has been called, and is still needed."""
        return bool(self.named_tasks or self.overdue_tasks)


class IncidentLetter(models.Model):
    """A letter of an incident. A trigger adds the row, and the next check of the rule sets `incident`.

    The row outlives its letter, so that the end of the incident can account for a deleted one.

    Attributes:
        failed_at: When a new failure arrived. None if a recovery has failed, or the system has held the letter.
        first_failed_at: When we first saw it fail. In the built-in queues, that is its message's first failed attempt.
    """

    id = models.BigAutoField(primary_key=True)
    rule = models.ForeignKey(
        AlertRule, models.DO_NOTHING, db_index=False, db_constraint=False, related_name="incident_letters"
    )
    incident = models.ForeignKey(
        Incident, models.DO_NOTHING, null=True, db_index=False, db_constraint=False, related_name="+"
    )
    dead_letter_id = models.UUIDField()
    failed_at = models.DateTimeField(null=True)
    first_failed_at = models.DateTimeField(db_default=Now())

    class Meta:
        db_table = "deadletters_incident_letters"
        required_db_vendor = "postgresql"
        default_permissions = ()
        indexes = [
            models.Index(name="deadletters_incident_members", fields=["rule", "incident", "id"]),
            models.Index(name="deadletters_incident_letter", fields=["dead_letter_id"]),
        ]


class Stall(models.Model):
    """A lane of a built-in queue that has failing or overdue work and no success, as one rule sees it.

    The row is created as soon as a check sees such work, and is announced after five minutes. See `alerts.stalls`.

    Attributes:
        lane: The message type, destination or perspective. Not masked.
        started_at: When its work began to fail or wait, or else its last success or the rule's start, if later.
        is_partial: Other messages of the lane succeed, but some have been failing for the rule's `outage_minutes`, or
            are left from a stall that has called a person.
        first_seen_at: When a check first saw it.
        called_at: When the rule said that it needs a person.
        called_groups: From then on, the groups of its unfinished letters. The overview lists them as needing a person.
        has_ended: It has had a success, or has no work left. The same check deletes the row.
    """

    id = models.BigAutoField(primary_key=True)
    rule = models.ForeignKey(AlertRule, models.CASCADE, db_index=False, related_name="stalls")
    source = models.TextField()
    lane = models.TextField()
    started_at = models.DateTimeField()
    is_partial = models.BooleanField(default=False)
    first_seen_at = models.DateTimeField()
    is_announced = models.BooleanField(default=False)
    called_at = models.DateTimeField(null=True)
    called_groups = ArrayField(models.UUIDField(), default=list, db_default=[])
    has_ended = models.BooleanField(default=False)

    class Meta:
        db_table = "deadletters_stalls"
        required_db_vendor = "postgresql"
        default_permissions = ()
        indexes = [models.Index(name="deadletters_stalls_queue", fields=["rule", "source"])]
