"""The search index: a copy of each letter's searchable text, with its secrets masked.

Searches read this copy instead of the letter, so that a user cannot find a secret by searching for it. Each entry
records the version of the masking rules that produced it (`rules_version`), and is rebuilt when the rules or the letter
change.
"""

from django.contrib.postgres.fields import ArrayField
from django.db import models
from django.db.models.functions import Now

PENDING = ""
"""The `rules_version` of a row that has yet to be masked, because it is new or its unmasked original has changed."""
OUTDATED = "0"
"""The `rules_version` of a row that must be rebuilt although its original is unchanged. `PENDING` rows go first."""


class LetterSearchEntry(models.Model):
    """The masked error and payload of one letter, for searches and lists.

    Use only the entries whose `rules_version` is the current version of the masking rules.

    This is a separate table so that creating a letter or changing its status does not have to update a trigram index.
    The triggers in `search.sql` create, reset and delete entries, and `letters.search_index` fills them in.

    Attributes:
        reset_at: When the letter's content last changed. If the letter changes while a worker is filling in the entry,
            this time reveals that the worker's result is outdated, and the result is discarded.
        error_line: The one-line summary of the error that lists show.
        has_secrets: The message may contain secrets, which the letter's error texts could quote.
        errors: A cache of the letter's error texts with the message's secrets hidden, used if `has_secrets` is True.
            The key is a hash of the original text. A text that quotes no secret is stored as None. If masking has
            failed, there is no cache, and the field is NULL. See `contents.payloads.page_errors`.
        text: The searchable text: the error lines, the message type, and the identifiers in the headers, such as a
            request ID. All are normalised for searching.
        payload: The payload as JSON text, normalised for searching.
        hidden_reason: Why all or part of the payload is hidden, or "" if `payload` is complete.
        attributes: The message's fields as strings for filtering, such as `payload.address.country=CH`. See
            `contents.payloads.attributes`.
        is_incomplete: Part of the payload or the headers is hidden, or they are too large for `attributes`.
        has_unnamed_arguments: The letter is a Celery task that may have positional arguments whose names are unknown.
            None until the entry is filled in. This caches `deadletters_has_unnamed_arguments`, and is unaffected by
            masking.
        subjects_version: Which subject rules last ran on the letter, and their outcome. See `subjects.versions`.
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
        default_permissions = ()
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
    """A version of the masking rules that a worker has used to rebuild the search index.

    Two workers can have different masking rules, for example during a deploy. They would keep overwriting each other's
    entries. To prevent that, these rows record when each version first appeared, and the newest version wins.
    """

    rules_version = models.TextField(primary_key=True)
    first_used_at = models.DateTimeField(db_default=Now())
    last_used_at = models.DateTimeField(db_default=Now())

    class Meta:
        db_table = "deadletters_index_versions"
        required_db_vendor = "postgresql"
        default_permissions = ()
