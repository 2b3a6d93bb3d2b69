"""Alert rules, and the state that keeps a rule from sending the same notification twice.

An `AlertRule` says when and where to notify, and an `Alert` records a notification that a rule has sent. A rule of the
kind `INCIDENT` also tracks each wave of an error as an `Incident`, whose affected messages are `IncidentMessage` rows.
The code that checks the rules is in `deadletters.contrib.alerts`.
"""

from datetime import datetime, timedelta
from uuid import uuid4

from django.core.validators import MaxValueValidator, MinValueValidator
from django.db import models
from django.db.models.functions import Now
from django.utils.translation import gettext_lazy as _

from deadletters.lifecycle.rules import DEFAULT_OUTAGE_MINUTES
from queues.masking.text import mask_text

ALERT_PREFIX = "alert:"
"""A channel's outbox destination is its name with this prefix."""


class AlertKind(models.TextChoices):
    INCIDENT = "incident", _("Incident")
    SPIKE = "spike", _("Spike")
    OLD_LETTER = "old_letter", _("Letter open for too long")
    RUN_STOPPED = "run_stopped", _("Recovery run stopped")
    WORKER_SILENT = "worker_silent", _("Workers silent")
    CONNECTOR_SILENT = "connector_silent", _("Source silent")
    SCHEDULE_MISSED = "schedule_missed", _("Schedule missed")
    NO_WORKER = "no_worker", _("Celery queue without a worker")
    SUMMARY = "summary", _("Daily summary")


class IncidentScope(models.TextChoices):
    ALL = "all", _("All incidents")
    NEW = "new", _("Only new errors and regressions")
    EMERGENCIES = "needs_person", _("Only emergencies")


class AlertRule(models.Model):
    """A condition to watch for, and the channel to notify when the condition is met.

    `channel` is a key in the ALERT_CHANNELS setting. The channel's URL is a secret, so it is not stored here.
    """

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
        default_permissions = ("add", "change", "delete")

    def __str__(self) -> str:
        return mask_text(self.name)

    @property
    def outage_time(self) -> timedelta:
        return timedelta(minutes=self.outage_minutes)

    @property
    def pages_for_every_message(self) -> bool:
        """True if the rule says that every message of its task matters, even one that is `Terminal`.

        A threshold of 1 alone does not say that, because an upgrade once gave that threshold to every rule.
        """
        return self.emergency_threshold == 1 and bool(self.message_type)


class Alert(models.Model):
    """A record that a rule has sent a notification, which keeps the rule from repeating that notification.

    The row is deleted once the rule's condition has been false for a while. The rule can then notify again.

    Rules of the kind `INCIDENT` track most notifications in `Incident` rows instead. They create an `Alert` only when
    they page (call) the on-call operator, when Celery beat has stopped, and for a long pause.

    Attributes:
        key: Identifies what the notification was about, such as a group.
        last_seen_at: When a check last found the condition true. A rule of the kind `INCIDENT` never updates this time.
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
        """When the on-call operator was paged. Use this only for an alert that records a page.

        The `last_seen_at` of such an alert is never updated, so it is still the time at which the alert was created.
        """
        return self.last_seen_at


class IncidentCategory(models.TextChoices):
    """The type of problem behind an incident. Each category has its own conditions for becoming an emergency."""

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
    """The reason why an incident is an emergency. `alerts.incidents.rules` has the condition for each reason."""

    ERRORS = "errors"
    OUTAGE = "outage"
    NOT_DRAINED = "not_drained"
    TERMINAL_LETTERS = "terminal_letters"
    BLOCKED = "blocked"


class Incident(models.Model):
    """One wave of an error in one message type or task, and the notifications that an alert rule has sent about it.

    A finished incident is kept until the next wave replaces it, as evidence that the error is not new. See
    `alerts.incidents`.

    Attributes:
        source: The `source_table` of the incident's letters.
        lane: The lane that fails. Not masked.
        fingerprint: The fingerprint of the first failure. Empty if the lane is unreachable, or no worker processes it.
        error_title: The name of the error. It is stored here because a message that is still queued may have no group.
        last_failed_at: When the incident's newest message began to fail. None if all its messages were already letters
            before the incident started.
        is_new_error: This is the error's first appearance among the letters that the rule covers.
        regressed_at: When the rule last noticed a regression of the error, in this or an earlier incident.
        recurrences: How many earlier incidents of this error the rule has notified about. The count restarts once the
            error has been absent for a while.
        severity, emergency: The result of the rule's last check. `emergency` is empty below `Severity.EMERGENCY`.
        page: If the incident is an emergency, the `Alert` that records the call to the on-call operator. It is set even
            if the rule's channel is a chat, which receives no such calls.
        notified_at: When the last chat notification about this error and lane was sent, in this or an earlier incident.
        announced_size: The number of affected messages at the last notification, or 0 if there has been none.
        has_successes: One of the incident's messages has succeeded on a retry, or has been recovered.
        outcomes: The number of finished letters for each `alerts.incidents.facts.Outcome`.
        due_at: When the rule next reads the state of the incident's messages. None once the incident is finished.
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
        """True if the incident includes a message that has newly failed.

        False if the incident tracks only letters that existed already, such as letters whose recovery has failed.
        """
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
    """Links a letter, or a failing message that is still queued, to an incident.

    A letter joins an incident in two steps. First a trigger adds this row with an empty `incident`. Then the alert
    rule's next periodic check assigns the incident. A later check deletes the row once the message's work is finished.

    Attributes:
        message_id: Set if the message was still queued when it joined the incident.
        failed_at: When the message became a letter. None if the row was added for an existing letter, because that
            letter was held or its recovery failed.
        first_failed_at: When the message began to fail, which can be several retries before `failed_at`. For an
            imported letter, or one whose handler raised `Terminal`, this is when the letter arrived.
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
