"""Subjects: the business entities, such as order 42, that a failure is attributed to."""

from django.db import models
from django.db.models import Q
from django.db.models.functions import Now

from deadletters.models.letters import DeadLetter, RecoveryStatus
from deadletters.models.search import PENDING


class DeadLetterSubject(models.Model):
    """A subject of a letter, taken from the latest failure that named any.

    `subject_key` is a fixed-size hash of `type` and `id`, either of which can be too long to index.
    """

    pk = models.CompositePrimaryKey("dead_letter_id", "position")
    dead_letter = models.ForeignKey(
        DeadLetter, models.CASCADE, db_index=False, db_constraint=False, related_name="subjects"
    )
    position = models.IntegerField()
    type = models.TextField()
    id = models.TextField()
    subject_key = models.UUIDField()

    class Meta:
        db_table = "deadletters_subjects"
        required_db_vendor = "postgresql"
        indexes = [
            # For finding the letters of a subject.
            models.Index(name="deadletters_subjects_key", fields=["subject_key", "dead_letter"]),
        ]


class SubjectCount(models.Model):
    """The number of letters (`n`) with a given subject and status, excluding pending deltas."""

    pk = models.CompositePrimaryKey("subject_key", "recovery_status")
    subject_key = models.UUIDField()
    recovery_status = models.SmallIntegerField(choices=RecoveryStatus)
    type = models.TextField()
    id = models.TextField()
    masked_id = models.TextField(null=True)  # Searched instead of `id`, while `rules_version` is current.
    rules_version = models.TextField(db_default=PENDING)
    n = models.BigIntegerField(db_default=0)
    last_seen_at = models.DateTimeField(db_default=Now())

    class Meta:
        db_table = "deadletters_subject_counts"
        required_db_vendor = "postgresql"
        indexes = [
            models.Index(name="deadletters_subjects_version", fields=["rules_version"]),
            # For ranking subjects by letter count, overall and within a type.
            models.Index(name="deadletters_subjects_top", fields=["recovery_status", "-n"], condition=Q(n__gt=0)),
            models.Index(
                models.functions.Left("type", 100),
                models.F("recovery_status"),
                models.F("n").desc(),
                name="deadletters_subjects_top_type",
                condition=Q(n__gt=0),
            ),
        ]


class SubjectDelta(models.Model):
    """A pending change (`n`) to a `SubjectCount`. Appended by triggers and consumed by the roll-up task."""

    id = models.BigAutoField(primary_key=True)
    subject_key = models.UUIDField()
    subject_type = models.TextField()
    subject_id = models.TextField()
    recovery_status = models.SmallIntegerField(choices=RecoveryStatus)
    n = models.IntegerField()
    seen_at = models.DateTimeField(null=True)

    class Meta:
        db_table = "deadletters_subject_deltas"
        required_db_vendor = "postgresql"
