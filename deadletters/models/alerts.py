"""Alert rules, and what they have notified about."""

from uuid import uuid4

from django.contrib.postgres.fields import ArrayField
from django.core.validators import MaxValueValidator, MinValueValidator
from django.db import models
from django.db.models.functions import Now
from django.utils.translation import gettext_lazy as _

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
    channel_worked_at = models.DateTimeField(null=True, editable=False)  # When the channel last accepted an alert.
    is_enabled = models.BooleanField("enabled", default=True)
    created_at = models.DateTimeField(db_default=Now(), editable=False)

    class Meta:
        db_table = "deadletters_alert_rules"
        required_db_vendor = "postgresql"

    def __str__(self) -> str:
        return self.name


class Alert(models.Model):
    """Records that a rule has notified about `key`, such as a group, so that it does not do so again.

    The row is deleted once the condition has been false for a while, which rearms the rule.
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
    due_at = models.DateTimeField(null=True)

    class Meta:
        db_table = "deadletters_incidents"
        required_db_vendor = "postgresql"
        default_permissions = ()
        indexes = [models.Index(name="deadletters_incidents_group", fields=["rule", "group_id", "started_at"])]


class IncidentLetter(models.Model):
    """A letter of an incident. A trigger adds the row, and the next check of the rule sets `incident`.

    The row outlives its letter, so that the end of the incident can account for a deleted one.

    Attributes:
        failed_at: When a new failure arrived. None if a recovery has failed, or the system has held the letter.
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

    class Meta:
        db_table = "deadletters_incident_letters"
        required_db_vendor = "postgresql"
        default_permissions = ()
        indexes = [
            models.Index(name="deadletters_incident_members", fields=["rule", "incident", "id"]),
            models.Index(name="deadletters_incident_letter", fields=["dead_letter_id"]),
        ]
