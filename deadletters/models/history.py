"""The history of a dead letter: each of its failures, and each version of its payload."""

from django.db import models
from django.db.models import Q
from django.db.models.functions import Now
from django.utils.translation import gettext_lazy

from deadletters.models.letters import DeadLetter
from queues.models.fields import JSONTextField, timestamps_in_range


class DeadLetterPayload(models.Model):
    """One version of an edited letter's payload.

    The first edit saves the original payload as version 1. The highest version is current. An edited payload is sent
    under a new `message_id`, so that consumers do not discard it as a duplicate of the original.
    """

    pk = models.CompositePrimaryKey("dead_letter_id", "version")
    dead_letter = models.ForeignKey(DeadLetter, models.CASCADE, db_index=False, related_name="payloads")
    version = models.IntegerField()
    envelope = JSONTextField()
    envelope_raw = models.BinaryField(null=True)
    envelope_bytes = models.IntegerField(null=True)
    message_id = models.UUIDField()
    edited_by = models.TextField(null=True)
    reason = models.TextField(db_default="")
    at = models.DateTimeField(db_default=Now())

    class Meta:
        db_table = "deadletters_payload_versions"
        required_db_vendor = "postgresql"
        default_permissions = ()
        constraints = [
            models.CheckConstraint(
                name="deadletters_payload_versions_edits_have_an_editor",
                condition=Q(version=1) | Q(edited_by__isnull=False),
            ),
        ]


class RecoveryOutcome(models.TextChoices):
    """How a recovery ended."""

    RECOVERED = "recovered", gettext_lazy("Recovered")
    REDELIVERED = "redelivered", gettext_lazy("Unconfirmed")
    FAILED_AGAIN = "failed_again", gettext_lazy("Failed again")
    FAILED_DIFFERENTLY = "failed_differently", gettext_lazy("Failed differently")
    TIMED_OUT = "timed_out", gettext_lazy("Timed out")
    SKIPPED = "skipped", gettext_lazy("Skipped")
    REFUSED = "refused", gettext_lazy("Not completed")
    WITHDRAWN = "withdrawn", gettext_lazy("Cancelled")


class Occurrence(models.Model):
    """One dead-lettering of a message, and the outcome of the recovery that followed it.

    A letter shows only its latest failure. Occurrences, numbered from 1, preserve the history.

    Attributes:
        is_recovery_counted: The recovery counts towards the number of recoveries that the letter's policy allows.
        recovery_policy_id: The policy that sent the recovery, on its schedule or after a deploy. The policy may
            have been deleted since.
        import_key: For an imported failure, the hash by which a repeated import recognises the failure.
        replaced_fingerprint: The fingerprint that the failure had before its error was replaced. This happens when a
            broker reports a failure first, and a worker then reports the same failure with its own error. Legal holds
            on the group of the old fingerprint still protect the letter.
    """

    id = models.BigAutoField(primary_key=True)
    dead_letter = models.ForeignKey(
        DeadLetter, models.CASCADE, db_index=False, db_constraint=False, related_name="occurrences"
    )
    number = models.IntegerField()
    dead_lettered_at = models.DateTimeField(db_default=Now())
    dead_lettered_by = models.UUIDField(null=True)
    generation = models.TextField()
    cycle = models.IntegerField(db_default=1)
    cause = models.TextField()
    failure_reason = models.IntegerField()
    error_text = models.TextField(null=True)
    last_reported_error = models.TextField(null=True)
    failure_detail = models.JSONField(null=True)
    error_fingerprint = models.CharField(max_length=16, null=True)
    error_fingerprint_version = models.SmallIntegerField(null=True)
    attempts = models.IntegerField()
    delays = models.IntegerField(db_default=0)
    recovery_item_id = models.UUIDField(null=True)
    recovery_sent_at = models.DateTimeField(null=True)
    recovery_actor = models.TextField(null=True)
    is_recovery_counted = models.BooleanField(db_default=False, editable=False)
    recovery_policy_id = models.BigIntegerField(null=True, editable=False)
    outcome = models.TextField(choices=RecoveryOutcome, null=True)
    skip_reason = models.TextField(null=True)
    recovery_ended_at = models.DateTimeField(null=True)
    replaced_fingerprint = models.CharField(max_length=16, null=True, editable=False)
    import_key = models.UUIDField(null=True, editable=False)
    source_reason = models.TextField(null=True, editable=False)

    class Meta:
        db_table = "deadletters_occurrences"
        required_db_vendor = "postgresql"
        default_permissions = ()
        required_db_features = ["supports_covering_indexes"]
        constraints = [
            models.UniqueConstraint(name="deadletters_occurrences_numbered", fields=["dead_letter", "number"]),
            models.CheckConstraint(
                name="deadletters_occurrences_outcome_follows_recovery",
                condition=Q(outcome=None, recovery_ended_at=None)
                | Q(outcome__isnull=False, recovery_ended_at__isnull=False, recovery_sent_at__isnull=False),
            ),
            models.CheckConstraint(
                name="deadletters_occurrences_timestamps_in_range",
                condition=timestamps_in_range("dead_lettered_at", "recovery_sent_at", "recovery_ended_at"),
            ),
        ]
        indexes = [
            # For the recently recovered letters on the overview.
            models.Index(
                name="deadletters_occurrences_ended",
                fields=["-recovery_ended_at"],
                include=["outcome"],
                condition=Q(recovery_ended_at__isnull=False),
            ),
            # For the recoveries whose task may still be running. Every step of a run looks them up.
            models.Index(
                name="deadletters_occurrences_unsure",
                fields=["recovery_ended_at"],
                condition=Q(outcome__in=["timed_out", "refused", "withdrawn"]),
            ),
            # For the recent sends on the Policies page.
            models.Index(
                name="deadletters_occurrences_policy",
                fields=["recovery_policy_id", "-recovery_sent_at"],
                condition=Q(recovery_policy_id__isnull=False),
            ),
        ]
