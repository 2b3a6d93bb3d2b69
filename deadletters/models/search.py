"""The search index for letters."""

from django.db import models


class LetterSearchEntry(models.Model):
    """A letter's searchable text, masked and in lower case. `text` is NULL until the letter is indexed.

    This is a separate table so that moves and status changes do not have to update a trigram index. That index and
    the triggers that create and delete entries are in `sql/search.sql`.
    """

    dead_letter_id = models.UUIDField(primary_key=True)
    text = models.TextField(null=True)

    class Meta:
        db_table = "deadletters_search_entries"
        required_db_vendor = "postgresql"
        verbose_name_plural = "letter search entries"
        indexes = [
            models.Index(name="deadletters_search_pending", fields=["dead_letter_id"], condition=models.Q(text=None))
        ]
