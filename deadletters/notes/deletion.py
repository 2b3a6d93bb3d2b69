"""Delete a note together with its copies.

A bulk action adds one note to many letters, and a group that is split passes its notes on to the new group. These
*copies* have the same author, time and text.

A note may hold letters. Deleting it ends that hold only if the user asks for it, because a policy may then send them.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any
from uuid import UUID

from django.core.exceptions import PermissionDenied, ValidationError
from django.db import transaction
from django.db.models import Exists, OuterRef, QuerySet
from django.utils.translation import gettext as _

from deadletters.audit import log
from deadletters.audit.log import Actor
from deadletters.base.permissions import ADD_NOTE, PURGE, RECOVER
from deadletters.base.source_permissions import get_allowed_sources, has_permission
from deadletters.letters.services import note_holds
from deadletters.letters.services.note_holds import NotesBehindHold
from deadletters.models import UNRESOLVED, DeadLetter, Disposition, HoldReason, Note, OperatorAction
from deadletters.models.letters import DeadLetterQuerySet
from deadletters.notes.services import authorize_subject_note, select_group_letters
from deadletters.subjects.holds import exclude_protected_notes
from deadletters.subjects.queries import get_subject_key, list_subject_queues, select_subject_letters
from queues.db import execute
from queues.masking.text import mask_text

Subject = tuple[str, str]
"""A subject's type and ID. A note may store only their hash, so the caller passes them for a note on a subject."""


@dataclass(frozen=True, kw_only=True)
class Deletion:
    """The effect of deleting a note.

    Attributes:
        actor: The user who deletes it.
        note_ids: The note and those of its copies that are deleted with it.
        held_count: The copies that stay because of a legal hold.
        forbidden_count: The copies that stay because the user's permissions do not cover their sources.
        holds: The letters that the deleted notes hold, by letter ID.
        undoable: Those whose hold the user may undo, because it has no other note and nothing has happened since.
        releasable_count: How many of those have no other hold either.
        erased_count: The notes' letters that an erasure holds. They are not in `holds`.
    """

    actor: Actor
    note_ids: Sequence[int]
    held_count: int
    forbidden_count: int
    holds: Mapping[UUID, NotesBehindHold]
    undoable: Mapping[UUID, NotesBehindHold]
    releasable_count: int
    erased_count: int

    @property
    def copy_count(self) -> int:
        return len(self.note_ids) - 1

    @property
    def unreleasable_count(self) -> int:
        return len(self.holds) - self.releasable_count


def plan_deletion(note: Note, user: Any, subject: Subject | None = None) -> Deletion:
    """Return what `delete_note` would do now, or raise the error that it would raise."""
    if note.subject_key != (get_subject_key(*subject) if subject else None):
        raise Note.DoesNotExist
    actor = _authorize(note, user, subject)
    copies = Note.objects.filter(author=note.author, written_at=note.written_at, text=note.text)
    permitted_ids = {note.pk}
    # A bulk note can have thousands of copies, so those on letters are checked with a query for each permission.
    for permission in (PURGE, ADD_NOTE) if note.author == actor.name else (PURGE,):
        sources = get_allowed_sources(user, permission)
        on_letters = copies.filter(dead_letter__in=DeadLetter.objects.filter(sources.as_filter()))
        permitted_ids.update(on_letters.values_list("pk", flat=True))
    for copy in copies.filter(group__isnull=False).exclude(pk=note.pk):
        with suppress(PermissionDenied):
            _authorize(copy, user, None)
            permitted_ids.add(copy.pk)

    note_ids = list(exclude_protected_notes(copies.filter(pk__in=permitted_ids)).values_list("pk", flat=True))
    if note.pk not in note_ids:
        if not copies.filter(pk=note.pk).exists():
            raise Note.DoesNotExist
        raise ValidationError(_("This note cannot be deleted while a legal hold may cover it."), code="legal_hold")
    letters = _select_letters(note, note_ids)
    # None stands for a note that the audit log does not identify, which may be one of these.
    deleted_ids = {*note_ids, None}
    holds = {pk: hold for pk, hold in note_holds.find_note_holds(letters).items() if hold.note_ids & deleted_ids}
    undoable = _select_undoable(holds, note_ids, user, is_author=note.author == actor.name)
    releasable = DeadLetter.objects.filter(
        pk__in=[pk for pk, hold in undoable.items() if not hold.reason_without_notes]
    )
    return Deletion(
        holds=holds,
        undoable=undoable,
        releasable_count=releasable.exclude(operator_disposition=Disposition.HOLD_INDEFINITELY).count(),
        erased_count=letters.filter(hold_reason=HoldReason.ERASED, recovery_status__in=UNRESOLVED).count(),
        actor=actor,
        note_ids=note_ids,
        held_count=len(permitted_ids) - len(note_ids),
        forbidden_count=copies.exclude(pk__in=permitted_ids).count(),
    )


def _select_letters(note: Note, note_ids: Sequence[int]) -> DeadLetterQuerySet:
    """Return the letters that a note and its copies may hold."""
    # The audit entries also lead to the older letters of a scheduled call, which have no copy of the note.
    entries = log.select_entries(note_holds.AUDIT_ACTION).filter(at__gte=note.written_at)
    letter_ids = set(entries.filter(fixed_after__note_id__in=note_ids).values_list("dead_letter_id", flat=True))
    letter_ids.update(Note.objects.filter(pk__in=note_ids).values_list("dead_letter", flat=True))
    if note.subject_key:
        held = select_subject_letters(note.subject_key).filter(hold_reason__in=note_holds.NOTE_REASONS)
        letter_ids.update(held.values_list("pk", flat=True))
    return DeadLetter.objects.filter(pk__in=[pk for pk in letter_ids if pk])


def _select_undoable(
    holds: Mapping[UUID, NotesBehindHold], note_ids: Sequence[int], user: Any, *, is_author: bool
) -> dict[UUID, NotesBehindHold]:
    """Keep the holds that a user may undo. The author of a note needs only the permission with which they placed it."""
    deleted_ids = set(note_ids)
    undoable = {}
    for permission in (RECOVER, ADD_NOTE) if is_author else (RECOVER,):
        letters = DeadLetter.objects.filter(get_allowed_sources(user, permission).as_filter(), pk__in=holds)
        for letter_id in letters.values_list("pk", flat=True):
            hold = holds[letter_id]
            if hold.note_ids <= deleted_ids and hold.reason_without_notes not in note_holds.NOTE_REASONS:
                undoable[letter_id] = hold
    return undoable


@transaction.atomic
def delete_note(note: Note, user: Any, subject: Subject | None = None, *, release: bool = False) -> Deletion:
    """Delete a note, and those of its copies that the user may delete and no legal hold protects.

    With `release`, also undo the holds in `Deletion.undoable`.

    Raises:
        PermissionDenied: The user is not the author with permission to add a note there, and may not purge there.
        Note.DoesNotExist: The note has been deleted already, or is not about `subject`.
        ValidationError: A legal hold protects the note (code "legal_hold").
    """
    if note.group_id:  # Wait for any split of the group, which copies its notes. See `groups.regrouping`.
        execute("SELECT pg_advisory_xact_lock(hashtext('deadletters_roll_up_groups'))")
    execute("LOCK TABLE deadletters_legal_holds IN SHARE MODE")  # Block new holds until the commit.
    deletion = plan_deletion(note, user, subject)
    notes = Note.objects.filter(pk__in=deletion.note_ids)
    # Lock the letters before their notes, as a purge does.
    letter_ids = list(notes.exclude(dead_letter=None).values_list("dead_letter", flat=True))
    list(DeadLetter.objects.filter(pk__in=[*letter_ids, *deletion.holds]).locked().values_list("pk"))
    if deletion.holds:  # Another note may have held them while this transaction waited for the locks.
        deletion = plan_deletion(note, user, subject)
    locked = list(notes.order_by("pk").select_for_update().only("dead_letter", "group"))
    if note not in locked:
        raise Note.DoesNotExist

    _clear_operator_notes(notes, note.text)
    notes.delete()
    entries = [
        {
            "dead_letter_id": copy.dead_letter_id,
            "group_id": copy.group_id,
            "before": {"note_id": copy.pk, "author": note.author},
        }
        for copy in locked
    ]
    # `find_note_holds` needs an entry on each letter that the note holds, even if the note was written elsewhere.
    deleted_ids, noted_ids = set(deletion.note_ids), set(letter_ids)
    for letter_id, hold in deletion.holds.items():
        for note_id in () if letter_id in noted_ids else hold.note_ids & deleted_ids:
            entries.append({"dead_letter_id": letter_id, "before": {"note_id": note_id, "author": note.author}})
    log.record_many(entries, actor=deletion.actor, action="delete_note")
    if release:
        note_holds.undo_note_holds(deletion.undoable, deletion.actor)
    return deletion


def may_purge_subject_notes(user: Any, subject_type: str, subject_id: str) -> bool:
    """Return True if a user may delete anyone's note on a subject."""
    allowed = get_allowed_sources(user, PURGE)
    if not allowed.names:
        return allowed.is_all
    letters = select_subject_letters(get_subject_key(subject_type, subject_id))
    return allowed.covers(_list_sources(letters, (subject_type, subject_id)))


def _authorize(note: Note, user: Any, subject: Subject | None) -> Actor:
    """Check that a user may delete one note, as its author or with the purge permission."""
    if note.subject_key:
        letters = select_subject_letters(note.subject_key)
    elif note.group_id:
        letters = select_group_letters(note.group_id)
    else:
        letters = DeadLetter.objects.filter(pk__in=[note.dead_letter_id])  # type: ignore[misc]
    if note.author == user.get_username() and has_permission(user, ADD_NOTE):
        try:
            return (
                authorize_subject_note(user, *subject) if subject else log.authorize_selection(user, ADD_NOTE, letters)
            )
        except PermissionDenied:
            if not user.has_perm(PURGE):
                raise
    # Another user's note on a group or subject may matter to each of its sources, so all of them must be covered.
    is_limited = bool(get_allowed_sources(user, PURGE).names)
    return log.authorize(user, PURGE, sources=_list_sources(letters, subject) if is_limited else None)


def _list_sources(letters: QuerySet[DeadLetter], subject: Subject | None) -> set[str] | None:
    """Return the sources of the letters and of the subject's queued messages. Without any, return None, meaning all."""
    queues = list_subject_queues(*subject) if subject else []
    return {*queues, *letters.order_by().values_list("source_table", flat=True).distinct()} or None


def _clear_operator_notes(notes: QuerySet[Note], text: str) -> None:
    """Clear `operator_notes` on the letters of `notes`, unless a later note or comment has replaced it."""
    later_notes = Note.objects.filter(dead_letter=OuterRef("dead_letter"), pk__gt=OuterRef("pk"))
    entries: QuerySet[Any] = OperatorAction.objects.all()
    same_comments = entries.filter(
        dead_letter_id=OuterRef("dead_letter"),
        at__gt=OuterRef("written_at"),
        reason=OuterRef("dead_letter__operator_notes"),
    ).exclude(action="note")
    latest_notes = notes.filter(~Exists(later_notes), ~Exists(same_comments))
    letters = DeadLetter.objects.filter(pk__in=latest_notes.values("dead_letter")).exclude(operator_notes=None)
    # The column was masked when it was written. A rule that was added since may hide more, so mask it again.
    stored_texts = letters.order_by().values_list("operator_notes", flat=True).distinct()
    masked_text = mask_text(text)
    matches = [stored for stored in stored_texts if mask_text(stored or "") == masked_text]
    letters.filter(operator_notes__in=matches).update(operator_notes=None)
