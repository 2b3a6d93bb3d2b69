"""Alert rules and the alerts that they have raised."""

from django.core.validators import MaxValueValidator, MinValueValidator
from django.db import models
from django.db.models.functions import Now
from django.utils.translation import gettext_lazy as _

ALERT_MESSAGE_TYPE = "deadletters.Alert"
"""The type of the outbox messages that carry notifications. Alert rules ignore letters of this type."""


class AlertKind(models.TextChoices):
    EPISODE = "episode", _("Episode")
    NEEDS_PERSON = "needs_person", _("Needs a person")
    NEW_GROUP = "new_group", _("New group")
    REGRESSION = "regression", _("Regression")
    SPIKE = "spike", _("Spike")
    OLD_LETTER = "old_letter", _("Letter open for too long")
    RUN_STOPPED = "run_stopped", _("Recovery run stopped")
    WORKER_SILENT = "worker_silent", _("Workers silent")
    CONNECTOR_SILENT = "connector_silent", _("Source silent")


class AlertRule(models.Model):
    """A condition, and the key in ALERT_CHANNELS to notify. The channel's URL is a secret, so it is not stored here."""

    id = models.BigAutoField(primary_key=True)
    name = models.CharField(max_length=100)
    kind = models.CharField("condition", max_length=20, choices=AlertKind)
    channel = models.CharField(max_length=100)
    # The `source_table` of the letters that the rule is about. Empty for all sources.
    source = models.CharField(max_length=200, blank=True, default="")
    message_type = models.CharField(
        max_length=200,
        blank=True,
        help_text=_("Only letters whose message type starts with this text. Leave empty for all letters."),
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

    The row is deleted once the condition has been false for a while, which rearms the rule. A rule about episodes
    instead keeps one row for each group, and only such rows use the nullable fields. See `alerts.episodes`.

    Attributes:
        read_until: The last failure or recovery attempt of the episodes that have ended.
        group_changed_at: The group's `changed_at` when it was last read, which was at `last_seen_at`.
        due_at: While an episode is open, when to read it again although the group has not changed.
        announced_at: When the start of an episode was last announced.
        started_at: The start of the open episode, once anything about it has been announced.
        failed_at: Its last failure, once its start has been announced.
        needed_person_at: When it was announced that it needs a person.
        letters: The most letters that it has had, which shows whether some have left the group.
    """

    id = models.BigAutoField(primary_key=True)
    rule = models.ForeignKey(AlertRule, models.CASCADE, db_index=False, related_name="alerts")
    key = models.TextField()
    last_seen_at = models.DateTimeField()
    read_until = models.DateTimeField(null=True)
    group_changed_at = models.DateTimeField(null=True)
    due_at = models.DateTimeField(null=True)
    announced_at = models.DateTimeField(null=True)
    started_at = models.DateTimeField(null=True)
    failed_at = models.DateTimeField(null=True)
    needed_person_at = models.DateTimeField(null=True)
    letters = models.IntegerField(null=True)

    class Meta:
        db_table = "deadletters_alerts"
        required_db_vendor = "postgresql"
        default_permissions = ()
        constraints = [models.UniqueConstraint(name="deadletters_alerts_unique", fields=["rule", "key"])]
