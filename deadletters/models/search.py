"""The stored, masked view of each letter, which searches read instead of the original."""

from django.contrib.postgres.fields import ArrayField
from django.db import models
from django.db.models.functions import Now

PENDING = ""
"""The `rules_version` of a row that has not been masked since it was created or its original changed."""
OUTDATED = "0"
"""The `rules_version` of a row that is to be rebuilt, after the pending rows, although its original is unchanged."""


class LetterSearchEntry(models.Model):
    """What queries need from a letter's masked view. Only rows with the current `rules_version` may be used.

    This is a separate table so that moves and status changes do not have to update a trigram index. The triggers that
    create, reset and delete entries are in `search.sql`, and `letters.search` fills them in.

    Attributes:
        reset_at: When the original last changed. An entry that was built from an earlier original is not saved.
        error_line: The line by which lists show the error.
        has_secrets: False if the message has no masked value that an error could quote.
        errors: Otherwise, the letter's errors without those values, or None for each that quotes none. The keys are
            hashes; see `payloads.page_errors`. The field is None if masking has failed.
        text: The error lines and the message type, folded for searching, and a word for each identifier in the headers.
        payload: The payload as JSON text, folded for searching.
        hidden_reason: Why all or part of the payload is hidden, or "" if `payload` is complete.
        attributes: See `payloads.attributes`.
        is_incomplete: The payload or the headers are hidden in any part, or too large for `attributes`.
        has_unnamed_arguments: The result of `deadletters_has_unnamed_arguments`, or None. Masking does not affect it.
        subjects_version: The version of the subject rules that has seen the letter. See `subjects.sql`.
    """

    dead_letter_id = models.UUIDField(primary_key=True)
    rules_version = models.TextField(db_default=PENDING)
    reset_at = models.DateTimeField(db_default=Now())
    error_line = models.TextField(null=True)
    has_secrets = models.BooleanField(db_default=True)
    errors = models.JSONField(null=True)
    text = models.TextField(null=True)
    payload = models.TextField(null=True)
    hidden_reason = models.TextField(db_default="")
    attributes = ArrayField(models.TextField(), null=True)
    is_incomplete = models.BooleanField(db_default=False)
    has_unnamed_arguments = models.BooleanField(null=True)
    subjects_version = models.TextField(db_default="", db_collation="C")

    class Meta:
        db_table = "deadletters_search_entries"
        required_db_vendor = "postgresql"
        verbose_name_plural = "letter search entries"
        indexes = [
            models.Index(name="deadletters_search_version", fields=["rules_version"]),
            models.Index(name="deadletters_search_subjects", fields=["subjects_version"]),
            # For reporting the letters that a search has skipped.
            models.Index(
                name="deadletters_search_incomplete",
                fields=["dead_letter_id"],
                condition=models.Q(is_incomplete=True),
            ),
        ]


class IndexVersion(models.Model):
    """A version of the masking rules with which a worker has rebuilt entries.

    Workers with different rules would undo each other's work, so the version that appeared last takes precedence.
    """

    rules_version = models.TextField(primary_key=True)
    first_used_at = models.DateTimeField(db_default=Now())
    last_used_at = models.DateTimeField(db_default=Now())

    class Meta:
        db_table = "deadletters_index_versions"
        required_db_vendor = "postgresql"
        default_permissions = ()
