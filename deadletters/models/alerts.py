"""Alert rules, and what they have notified about."""

from datetime import datetime, timedelta
from uuid import uuid4

from django.core.validators import MaxValueValidator, MinValueValidator
from django.db import models
from django.db.models.functions import Now
from django.utils.translation import gettext_lazy as _

from queues.masking.text import mask_text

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
    EMERGENCIES = "needs_person", _("Only emergencies")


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
    emergency_threshold = models.PositiveIntegerField(
        "emergency threshold (messages)",
        default=2,
        db_default=2,
        validators=[MinValueValidator(1), MaxValueValidator(100)],
        help_text=_("An incident is an emergency once this many messages of one type fail with an unexpected error."),
    )
    outage_minutes = models.PositiveIntegerField(
        "outage limit (minutes)",
        default=DEFAULT_OUTAGE_MINUTES,
        db_default=DEFAULT_OUTAGE_MINUTES,
        validators=[MinValueValidator(1), MaxValueValidator(525_600)],
        help_text=_("An incident is an emergency once an outage has lasted this long. Retries continue."),
    )
    channel_worked_at = models.DateTimeField(null=True, editable=False)  # When the channel last accepted an alert.
    is_enabled = models.BooleanField("enabled", default=True)
    created_at = models.DateTimeField(db_default=Now(), editable=False)

    class Meta:
        db_table = "deadletters_alert_rules"
        required_db_vendor = "postgresql"

    def __str__(self) -> str:
        return mask_text(self.name)

    @property
    def outage_time(self) -> timedelta:
        return timedelta(minutes=self.outage_minutes)


class Alert(models.Model):
    """Records that a rule has notified about `key`, such as a group, so that it does not do so again.

    The row is deleted once the condition has been false for a while, which rearms the rule. A rule about incidents
    has a row while beat is stopped, and one for each open page. It never updates their `last_seen_at`.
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

    @property
    def opened_at(self) -> datetime:
        """When the row was created, if it is a page."""
        return self.last_seen_at


class IncidentCategory(models.TextChoices):
    """The sort of problem, which decides when it becomes an emergency."""

    OUTAGE = "outage"  # A classifier blames a dependency, or a policy recovers the failure.
    TERMINAL = "terminal"  # The application has raised `Terminal`, or a classifier has declared the error permanent.
    ERROR = "error"  # Any other failure, which is usually a bug.
    NOT_DRAINED = "not_drained"  # No worker attempts a lane's due messages. Such an incident has no `IncidentMessage`.


class Severity(models.IntegerChoices):
    NONE = 0
    RETRYING = 1
    NEEDS_ATTENTION = 2
    EMERGENCY = 3


class Emergency(models.TextChoices):
    """Why an incident pages. `alerts.incidents.rules` has the conditions."""

    ERRORS = "errors"
    OUTAGE = "outage"
    NOT_DRAINED = "not_drained"
    TERMINAL_LETTERS = "terminal_letters"
    BLOCKED = "blocked"


class Incident(models.Model):
    """One wave of an error in one lane, and what a rule has said about it. See `alerts.incidents`.

    A finished incident is kept until the next wave replaces it, to tell that the error is not new.

    Attributes:
        source: The `source_table` of its letters.
        lane: The message type, task, destination or perspective. Not masked.
        fingerprint: The fingerprint of its first failure. Empty if the lane is unreachable or not drained.
        error_title: The name of a queued message's error, which may not have a group.
        last_failed_at: When its newest message began to fail. See also `has_own_failures`.
        is_new_error: The rule's source and task had never failed with this error.
        regressed_at: When the rule last noticed a regression of the error, in this or an earlier incident.
        recurrences: The number of announced incidents of the error that came before it without a quiet period.
        severity, emergency: The verdict of the last check. `emergency` is empty below `Severity.EMERGENCY`.
        page: The open page of an emergency. A rule for chat records pages too, but does not send them.
        notified_at: When chat last heard of the error in this lane, in this or an earlier incident.
        announced_size: The number of its messages at its last notification, or 0 if there has been none.
        has_successes: One of its messages has succeeded on a retry, or has been recovered.
        outcomes: The number of its finished letters, by `facts.Outcome`.
        due_at: When to read its messages again. None once the incident is finished.
    """

    id = models.UUIDField(primary_key=True, default=uuid4)
    rule = models.ForeignKey(AlertRule, models.CASCADE, db_index=False, related_name="incidents")
    source = models.TextField(default="")
    lane = models.TextField(default="")
    category = models.TextField(choices=IncidentCategory, default=IncidentCategory.ERROR)
    fingerprint = models.CharField(max_length=16, default="")
    error_title = models.TextField(default="")
    started_at = models.DateTimeField()
    last_failed_at = models.DateTimeField(null=True)
    is_new_error = models.BooleanField(default=False)
    regressed_at = models.DateTimeField(null=True)
    recurrences = models.IntegerField(default=0)
    severity = models.IntegerField(choices=Severity, default=Severity.NONE)
    emergency = models.TextField(choices=Emergency, default="")
    page = models.ForeignKey(Alert, models.SET_NULL, null=True, db_index=False, related_name="incidents")
    notified_at = models.DateTimeField(null=True)
    announced_size = models.BigIntegerField(default=0)
    has_successes = models.BooleanField(db_default=False, default=False)
    outcomes = models.JSONField(default=dict)
    due_at = models.DateTimeField(null=True)

    class Meta:
        db_table = "deadletters_incidents"
        required_db_vendor = "postgresql"
        default_permissions = ()
        indexes = [
            models.Index(name="deadletters_incidents_error", fields=["rule", "fingerprint"]),
            models.Index(name="deadletters_incidents_page", fields=["page"]),
        ]

    @property
    def has_own_failures(self) -> bool:
        """False if the incident only watches older letters, for example after a recovery of them has failed."""
        return self.last_failed_at is not None

    @property
    def is_announced(self) -> bool:
        return self.announced_size > 0

    @property
    def is_finished(self) -> bool:
        return self.due_at is None

    @property
    def is_regression(self) -> bool:
        return self.regressed_at is not None and self.regressed_at >= self.started_at


class IncidentMessage(models.Model):
    """A letter or a queued message of an incident. The check that finds the message finished deletes the row.

    For a letter, a trigger adds the row, and the next check of the rule sets `incident`.

    Attributes:
        message_id: Set if the message was still queued when it joined the incident.
        failed_at: When the letter arrived. None if it is no new failure: a recovery has failed, or it has been held.
        first_failed_at: When the message began to fail. For an imported or `Terminal` letter, this is its arrival.
    """

    id = models.BigAutoField(primary_key=True)
    rule = models.ForeignKey(
        AlertRule, models.DO_NOTHING, db_index=False, db_constraint=False, related_name="incident_messages"
    )
    incident = models.ForeignKey(
        Incident, models.DO_NOTHING, null=True, db_index=False, db_constraint=False, related_name="+"
    )
    dead_letter_id = models.UUIDField(null=True)
    message_id = models.UUIDField(null=True)
    failed_at = models.DateTimeField(null=True)
    first_failed_at = models.DateTimeField(db_default=Now())

    class Meta:
        db_table = "deadletters_incident_messages"
        required_db_vendor = "postgresql"
        default_permissions = ()
        indexes = [
            models.Index(name="deadletters_incident_members", fields=["rule", "incident", "id"]),
            models.Index(name="deadletters_incident_letter", fields=["dead_letter_id"]),
            models.Index(
                name="deadletters_incident_queued", fields=["message_id"], condition=models.Q(message_id__isnull=False)
            ),
        ]
