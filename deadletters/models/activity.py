"""User activity: notes, the audit log, legal holds and saved views."""

from datetime import datetime, timedelta
from typing import Any, Self

from django.db import models
from django.db.models import Exists, F, Func, OuterRef, Q
from django.db.models.functions import Coalesce, Left, Now

from deadletters.models.groups import FailureGroup
from deadletters.models.letters import DeadLetter
from deadletters.models.search import PENDING
from queues.models.names import NamedRow

NAME_PREFIX = 200
"""The number of leading characters of `OperatorAction.actor` and `action` that are indexed.

The whole text cannot be indexed, because PostgreSQL limits the size of an index entry.
"""

ERASED = "[erased]"
"""Replaces the ID of an erased subject in the audit log."""
RESUBMIT_WINDOW = timedelta(minutes=2)
"""A user who repeats their latest note within this time is assumed to have submitted the form twice."""


class NoteQuerySet(models.QuerySet["Note"]):
    def find_duplicates(self, text: str, author: str) -> Self:
        """Return the notes with this `text` that `author` has just written, to detect a form that was submitted twice.

        Each note is from within `RESUBMIT_WINDOW`, and is the author's latest note on its letter, group or subject. The
        caller must narrow the result to the letter, group or subject of the new note.
        """
        same_target = (
            Q(dead_letter=OuterRef("dead_letter")) | Q(group=OuterRef("group")) | Q(subject_key=OuterRef("subject_key"))
        )
        later = Note.objects.filter(same_target, author=author, pk__gt=OuterRef("pk"))
        return self.filter(~Exists(later), author=author, text=text, written_at__gt=Now() - RESUBMIT_WINDOW)


class Note(models.Model):
    """A note on a dead letter, a failure group or a subject. It can be deleted, but not edited.

    A subject is identified by `DeadLetterSubject.subject_key`. A subject's notes are deleted when the subject's last
    letter is purged, or when the subject is erased.

    Attributes:
        text: The note as it was written. It is not masked.
        stored_subject_type, stored_subject_id: The subject as the author named it, for when no letter names it. Both
            are None if a message masked an ID of this type then, or if an older version wrote the note.
        search_text, rules_version: The masked copy of `text` that searches read, and the version of the masking rules
            that produced it. See `letters.search_index`.
    """

    id = models.BigAutoField(primary_key=True)
    dead_letter = models.ForeignKey(DeadLetter, models.CASCADE, db_index=False, null=True, related_name="notes")
    group = models.ForeignKey(FailureGroup, models.CASCADE, db_index=False, null=True, related_name="notes")
    subject_key = models.UUIDField(null=True)
    stored_subject_type = models.TextField(null=True)
    stored_subject_id = models.TextField(null=True)
    text = models.TextField()
    author = models.TextField()
    written_at = models.DateTimeField(db_default=Now())
    search_text = models.TextField(null=True)
    rules_version = models.TextField(db_default=PENDING)

    objects = NoteQuerySet.as_manager()

    class Meta:
        db_table = "deadletters_notes"
        required_db_vendor = "postgresql"
        default_permissions = ("add",)
        constraints = [
            models.CheckConstraint(name="deadletters_notes_text_not_empty", condition=~Q(text="")),
            models.CheckConstraint(
                name="deadletters_notes_one_target",
                condition=Q(dead_letter__isnull=False, group=None, subject_key=None)
                | Q(dead_letter=None, group__isnull=False, subject_key=None)
                | Q(dead_letter=None, group=None, subject_key__isnull=False),
            ),
        ]
        indexes = [
            models.Index(name="deadletters_notes_newest", fields=["written_at"]),
            models.Index(name="deadletters_notes_version", fields=["rules_version"]),
            models.Index(name="deadletters_notes_letter", fields=["dead_letter", "written_at"]),
            models.Index(
                name="deadletters_notes_group", fields=["group", "written_at"], condition=Q(group__isnull=False)
            ),
            models.Index(
                name="deadletters_notes_subject",
                fields=["subject_key", "written_at"],
                condition=Q(subject_key__isnull=False),
            ),
        ]


class AuditText(models.Model):
    """The erasable part of an audit entry (`OperatorAction`): the user's comment, and the text in the changed values.

    Audit entries are immutable, but their text can name a subject, such as a customer, whose data must later be erased.
    That text is therefore stored in this table, where a trigger allows only one change: replacing parts of the text
    with `ERASED`. The entries of a bulk action can share a row.
    """

    id = models.BigAutoField(primary_key=True)
    before = models.JSONField(null=True)
    after = models.JSONField(null=True)
    reason = models.TextField(db_default="")
    erased_at = models.DateTimeField(null=True)

    class Meta:
        db_table = "deadletters_audit_texts"
        required_db_vendor = "postgresql"
        default_permissions = ()


class OperatorActionManager(models.Manager["OperatorAction"]):
    """A manager that joins the two parts of each audit entry: the immutable `fixed_*` fields and the `AuditText`.

    The combined values are available as the annotations `before`, `after` and `reason`. The annotation `erased_at` is
    copied from the `AuditText`.
    """

    def get_queryset(self) -> models.QuerySet[OperatorAction]:
        columns: dict[str, Any] = {
            "reason": Coalesce("text__reason", "fixed_reason"),
            "erased_at": F("text__erased_at"),
        }
        for name in ("before", "after"):
            # `||` merges two jsonb objects. The result is NULL if the entry has no erasable part.
            merged = Func(f"fixed_{name}", f"text__{name}", template="(%(expressions)s)", arg_joiner=" || ")
            columns[name] = Coalesce(merged, f"fixed_{name}")
        return super().get_queryset().annotate(**columns)


class OperatorAction(models.Model):
    """An audit log entry, written by `audit.log` in the same transaction as the change that it describes.

    A trigger rejects UPDATE and DELETE. The user and the targets are not foreign keys, so the entry outlives them.

    Attributes:
        before, after, reason: The values before and after the change, and the user's comment. These are annotations,
            which `OperatorActionManager` builds from the `fixed_*` fields and `text`.
        erased_at: When a subject's ID was last erased from `text`. This is also an annotation.
        fixed_before, fixed_after, fixed_reason: The parts of `before`, `after` and `reason` that cannot be erased. If
            an older version or another program wrote the entry, these fields hold the complete values.
        text: The parts that can be erased, if there are any.
        ip_address: The client's address. None if the action came from a command or a worker.
        token_id, token_name: The API token that authenticated the request, as the command `tokens list` shows it.
    """

    before: Any
    after: Any
    reason: str
    erased_at: datetime | None

    id = models.BigAutoField(primary_key=True)
    at = models.DateTimeField(db_default=Now())
    actor = models.TextField()
    actor_id = models.TextField(db_default="")
    action = models.TextField()
    dead_letter_id = models.UUIDField(null=True)
    group_id = models.UUIDField(null=True)
    run_id = models.UUIDField(null=True)
    message_id = models.UUIDField(null=True)
    fixed_before = models.JSONField(null=True, db_column="before")
    fixed_after = models.JSONField(null=True, db_column="after")
    fixed_reason = models.TextField(db_default="", db_column="reason")
    text = models.ForeignKey(AuditText, models.DO_NOTHING, db_index=False, null=True, related_name="entries")
    ip_address = models.GenericIPAddressField(null=True)
    token_id = models.TextField(db_default="")
    token_name = models.TextField(db_default="")

    objects = OperatorActionManager()

    class Meta:
        db_table = "deadletters_operator_actions"
        required_db_vendor = "postgresql"
        default_permissions = ()
        verbose_name = "operator action"
        permissions = [("audit_accounts", "Can view the audit of accounts and the addresses of other users")]
        indexes = [
            # For the history of a letter, group, run or queued message.
            models.Index(name="deadletters_audit_letter", fields=["dead_letter_id", "at"]),
            models.Index(
                name="deadletters_audit_group", fields=["group_id", "at"], condition=Q(group_id__isnull=False)
            ),
            models.Index(name="deadletters_audit_run", fields=["run_id", "at"], condition=Q(run_id__isnull=False)),
            models.Index(
                name="deadletters_audit_message", fields=["message_id", "at"], condition=Q(message_id__isnull=False)
            ),
            # For the audit log and its filters.
            models.Index(name="deadletters_audit_newest", fields=["-at", "-id"]),
            models.Index(Left("actor", NAME_PREFIX), F("at").desc(), F("id").desc(), name="deadletters_audit_actor"),
            models.Index(Left("action", NAME_PREFIX), F("at").desc(), F("id").desc(), name="deadletters_audit_action"),
        ]


class LegalHold(NamedRow):
    """Prevents letters from being purged until the hold is lifted. It covers one letter, one group or one subject."""

    id = models.BigAutoField(primary_key=True)
    dead_letter_id = models.UUIDField(null=True, blank=True)
    group_id = models.UUIDField(null=True, blank=True)
    subject_type = models.TextField(null=True, blank=True)
    subject_id = models.TextField(null=True, blank=True)
    reason = models.TextField()
    placed_by = models.TextField()
    placed_at = models.DateTimeField(db_default=Now())
    lifted_by = models.TextField(null=True, blank=True)
    lifted_at = models.DateTimeField(null=True, blank=True)

    class Meta:
        db_table = "deadletters_legal_holds"
        required_db_vendor = "postgresql"
        default_permissions = ("add", "change", "delete")
        verbose_name = "legal hold"
        constraints = [
            models.CheckConstraint(
                name="deadletters_legal_holds_one_target",
                condition=Q(dead_letter_id__isnull=False, group_id=None, subject_type=None, subject_id=None)
                | Q(dead_letter_id=None, group_id__isnull=False, subject_type=None, subject_id=None)
                | Q(dead_letter_id=None, group_id=None, subject_type__isnull=False, subject_id__isnull=False),
            ),
            models.CheckConstraint(
                name="deadletters_legal_holds_lifted_has_actor",
                condition=Q(lifted_at=None, lifted_by=None) | Q(lifted_at__isnull=False, lifted_by__isnull=False),
            ),
        ]
        indexes = [
            models.Index(name="deadletters_legal_holds_active", fields=["placed_at"], condition=Q(lifted_at=None)),
        ]


class SavedView(models.Model):
    """A named list filter, either private or shared with all users. `query` is its URL query string."""

    id = models.BigAutoField(primary_key=True)
    owner_id = models.TextField()
    owner = models.TextField()
    page = models.CharField(max_length=20)
    name = models.CharField(max_length=100)
    query = models.CharField(max_length=2_000)
    is_shared = models.BooleanField(db_default=False)
    created_at = models.DateTimeField(db_default=Now())

    class Meta:
        db_table = "deadletters_saved_views"
        required_db_vendor = "postgresql"
        default_permissions = ()
        verbose_name = "saved view"
        constraints = [
            models.UniqueConstraint(name="deadletters_saved_views_unique", fields=["owner_id", "page", "name"]),
        ]
        indexes = [
            models.Index(name="deadletters_saved_views_shared", fields=["page", "name"], condition=Q(is_shared=True)),
        ]
