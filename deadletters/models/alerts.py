"""Alert rules and the alerts that they have raised."""

from django.core.validators import MaxValueValidator, MinValueValidator
from django.db import models
from django.db.models.functions import Now
from django.utils.translation import gettext_lazy as _

ALERT_MESSAGE_TYPE = "deadletters.Alert"
"""The type of the outbox messages that carry notifications. Alert rules ignore letters of this type."""


class AlertKind(models.TextChoices):
    NEW_GROUP = "new_group", _("New group")
    REGRESSION = "regression", _("Regression")
    SPIKE = "spike", _("Spike")
    OLD_LETTER = "old_letter", _("Letter open for too long")
    LETTERS_HELD = "letters_held", _("Letters held")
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
    channel_worked_at = models.DateTimeField(null=True, editable=False)  # It last accepted any notification.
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
