"""The record of erasing a subject's data, such as all data about one customer. `deadletters.erasure` does the work."""

from django.db import models
from django.db.models.functions import Now


class Erasure(models.Model):
    """The progress of erasing one subject, such as a customer, and afterwards the record that it was erased.

    An erasure works in steps, each of which processes rows in batches. The row is kept when the erasure has finished,
    so that restoring an archive does not bring the subject back.

    The subject's ID is itself data to erase, so only its hash is stored. To continue an interrupted erasure, the caller
    must pass the ID again.

    Attributes:
        digest: The keyed hash of the subject. See `deadletters.subjects.erased`.
        key_id: Identifies the secret key of `digest`, without revealing that key.
        can_reveal: The user who started the erasure may reveal masked values, and so may be told where the ID still
            occurs.
        advanced_at: When the erasure last made progress.
        step, position: The name of the current step, and the key of the last row that the step has processed.
        batch_size: The reduced number of rows for the next batch, if a larger batch has timed out.
        erased: Maps each step's name to the number of letters, or copies of their data, that the step has erased.
        mentions: The rows that still mention the ID, as `{table: {"count": ..., "letters": ...}}`. See
            `erasure.steps` for the other keys.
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
