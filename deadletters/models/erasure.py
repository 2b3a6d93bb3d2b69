"""Erasures of subjects."""

from django.db import models
from django.db.models.functions import Now


class Erasure(models.Model):
    """One pass of erasing a subject: its progress, and afterwards the record that keeps it out of restored archives.

    The subject's ID is not stored, so the caller passes it again with each step.

    Attributes:
        digest: The keyed hash of the subject. See `deadletters.contents.subjects.erased`.
        key_id: Identifies the key of that hash, without revealing it.
        can_reveal: The user could reveal masked values, and so may learn where the ID still occurs.
        step, position: The name of the current step, and the last key that it has processed.
        batch_size: The rows in the step's next batch, if a larger batch has timed out.
        erased: The numbers of erased letters and copies, by step.
        mentions: `{table: {"count", "letters"}}` for the rows that still mention the ID.
    """

    id = models.BigAutoField(primary_key=True)
    digest = models.CharField(max_length=64)
    key_id = models.CharField(max_length=16)
    actor_id = models.TextField()
    can_reveal = models.BooleanField()
    started_at = models.DateTimeField(db_default=Now())
    advanced_at = models.DateTimeField(db_default=Now())
    finished_at = models.DateTimeField(null=True)
    step = models.TextField(default="")
    position = models.TextField(null=True)
    batch_size = models.IntegerField(null=True)
    erased = models.JSONField(default=dict)
    mentions = models.JSONField(default=dict)

    class Meta:
        db_table = "deadletters_erasures"
        required_db_vendor = "postgresql"
        default_permissions = ()
        indexes = [models.Index(name="deadletters_erasures_digest", fields=["digest"])]
