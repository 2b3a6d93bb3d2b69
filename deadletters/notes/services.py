"""Add operators' notes to letters, groups and subjects (such as an order or a customer).

A form that is submitted twice must not add two notes. Each service therefore locks the note's target, and then
looks for an identical note with `NoteQuerySet.find_duplicates`.

An operator's note also holds the letters that it is about, unless they choose "Note only". A program's note does not.
"""

from itertools import batched
from typing import Any
from uuid import UUID

from django.core.exceptions import ValidationError
from django.db import transaction
from django.db.models import QuerySet
from django.utils.translation import gettext as _

from deadletters.audit import log
from deadletters.audit.log import Actor, authorize_ignoring_limits, authorize_letter, authorize_selection
from deadletters.base.fields import clean_note
from deadletters.base.source_permissions import (
    SourceDenied,
    explain_refusal,
    explain_selection_refusal,
    get_allowed_sources,
)
from deadletters.letters.actions import ACTIONS
from deadletters.letters.search_index import get_note_index
from deadletters.letters.services import bulk
from deadletters.letters.services.inspection import NoteHold, hold_for_note, record_note_hold
from deadletters.models import UNRESOLVED, DeadLetter, DeadLetterSubject, FailureGroup, GroupFingerprint, Note
from deadletters.subjects.queries import (
    as_stored,
    get_subject_key,
    has_masked_ids,
    list_subject_queues,
    select_links,
    select_subject_letters,
)
from queues.db import execute


@transaction.atomic
def add_note(*, text: str, user: Any, dead_letter_id: UUID | None = None, group_id: UUID | None = None) -> Note:
    """Add a note to either a letter or a group. A repeated submission returns the existing note.

    Raises:
        PermissionDenied: The user may not add notes for the letter's source, or for any source of the group.
        ObjectDoesNotExist: There is no such letter or group.
        ValidationError: The text is blank or too long.
    """
    # A user who may add a note to any letter of a group may add one to that group.
    letters = select_group_letters(group_id) if group_id else DeadLetter.objects.filter(pk__in=[dead_letter_id])  # type: ignore[misc]
    actor = authorize_selection(user, ACTIONS["note"].permission, letters)
    text = clean_note(text)
    # Lock the letter or group, so that the second of two concurrent submissions sees the first as a duplicate.
    if dead_letter_id and not group_id:
        letter = DeadLetter.objects.select_for_update(no_key=True).only("recovery_status").get(pk=dead_letter_id)
        ACTIONS["note"].check_status(letter)
    elif group_id and not dead_letter_id:
        FailureGroup.objects.select_for_update(no_key=True).only("pk").get(pk=group_id)
    else:
        raise TypeError("Pass exactly one of dead_letter_id and group_id.")

    notes = Note.objects.filter(dead_letter_id=dead_letter_id, group_id=group_id)
    duplicate = notes.find_duplicates(text, actor.name).first()
    if duplicate:
        return duplicate
    note = Note.objects.create(
        dead_letter_id=dead_letter_id, group_id=group_id, text=text, author=actor.name, **get_note_index(text)
    )
    if dead_letter_id:
        DeadLetter.objects.filter(pk=dead_letter_id).record_operator(actor.name, text)
    log.record(actor=actor, action="note", dead_letter_id=dead_letter_id, group_id=group_id, after={"note_id": note.pk})
    return note


@transaction.atomic
def add_subject_note(*, subject_type: str, subject_id: str, text: str, user: Any) -> Note:
    """Add a note to a subject, even if it has no letters. A repeated submission returns the existing note.

    Raises:
        PermissionDenied: See `authorize_subject_note`.
        ValidationError: The text is blank or too long.
    """
    actor = authorize_subject_note(user, subject_type, subject_id)
    text = clean_note(text)
    key = get_subject_key(subject_type, subject_id)
    # A subject has no row of its own, so an advisory lock makes the second of two concurrent submissions see the first.
    execute("SELECT pg_advisory_xact_lock(hashtext('deadletters.subject_note'), hashtext(%s))", [key.hex])
    # Lock one of the rows that link the subject to its letters. A concurrent purge of the subject's last letter then
    # waits for this transaction, and sees the new note.
    links = DeadLetterSubject.objects.filter(subject_key=key).order_by("dead_letter_id")
    links.select_for_update().only("subject_key").first()

    duplicate = Note.objects.find_duplicates(text, actor.name).filter(subject_key=key).first()
    if duplicate:
        return duplicate
    note = Note(subject_key=key, text=text, author=actor.name, **get_note_index(text))
    if not has_masked_ids(subject_type):
        note.stored_subject_type, note.stored_subject_id = subject_type, as_stored(subject_id)
    note.save()
    # The audit entry outlives a purge of the subject's letters, so it does not name the subject.
    log.record(actor=actor, action="subject_note", after={"note_id": note.pk, "subject_type": subject_type[:200]})
    return note


@transaction.atomic
def add_note_and_hold(*, text: str, user: Any, dead_letter_id: UUID) -> tuple[Note, NoteHold]:
    """Add a note to a letter like `add_note`, and hold the letter for inspection if it is unresolved.

    The permission to add notes is enough, because a hold delays work and cannot lose it.
    """
    actor = authorize_letter(user, ACTIONS["note"].permission, dead_letter_id)
    hold = hold_for_note([dead_letter_id])
    note = add_note(text=text, user=user, dead_letter_id=dead_letter_id)
    record_note_hold(hold, {dead_letter_id: note.pk}, actor)
    return note, hold


@transaction.atomic
def add_subject_note_and_hold(*, subject_type: str, subject_id: str, text: str, user: Any) -> tuple[Note, NoteHold]:
    """Add a note to a subject like `add_subject_note`, and hold its unresolved letters of the user's sources.

    Raises:
        ValidationError: The text is invalid, or there are more than `bulk.MAX_LETTERS` letters to hold.
    """
    actor = authorize_subject_note(user, subject_type, subject_id)
    # Letters that mask the ID are held too. That can confirm a guess, but otherwise a refunded order could still run.
    links = select_links(subject_type, subject_id, with_secret=True)
    letters = DeadLetter.objects.filter(pk__in=links.values("dead_letter"), recovery_status__in=UNRESOLVED)
    sources = get_allowed_sources(user, ACTIONS["note"].permission)
    permitted = letters.filter(sources.as_filter()).order_by()
    letter_ids = sorted(permitted.values_list("pk", flat=True)[: bulk.MAX_LETTERS + 1])
    if len(letter_ids) > bulk.MAX_LETTERS:
        message = _("A note can hold at most %(limit)s letters. Press “Note only”, and hold their groups.")
        raise ValidationError(message % {"limit": f"{bulk.MAX_LETTERS:,}"}, code="too_many")
    hold = NoteHold(forbidden=0 if sources.is_all else letters.exclude(sources.as_filter()).count())
    # Hold first: a purge also locks a letter before the row that links it to the subject.
    for batch in batched(letter_ids, bulk.BATCH_ROWS):
        hold += hold_for_note(batch)
    note = add_subject_note(subject_type=subject_type, subject_id=subject_id, text=text, user=user)
    record_note_hold(hold, dict.fromkeys(letter_ids, note.pk), actor)
    return note, hold


def authorize_subject_note(user: Any, subject_type: str, subject_id: str) -> Actor:
    """Check that a user may add a note to a subject, and return the actor for the audit log.

    Raises:
        PermissionDenied: The user lacks the permission, or has it for none of the subject's sources.
    """
    actor = authorize_ignoring_limits(user, ACTIONS["note"].permission)
    refusal = explain_subject_refusal(user, subject_type, subject_id)
    if refusal:
        raise SourceDenied(refusal)
    return actor


def explain_subject_refusal(user: Any, subject_type: str, subject_id: str) -> str:
    """Return the reason why a user may not add a note to a subject, or "" if they may.

    A user's permission can be limited to some sources. The subject must then have at least one letter or queued
    message in one of those sources.
    """
    permission = ACTIONS["note"].permission
    allowed = get_allowed_sources(user, permission)
    if allowed.is_all:
        return ""
    queues = list_subject_queues(subject_type, subject_id)
    if any(source in allowed for source in queues):
        return ""
    letters = select_subject_letters(get_subject_key(subject_type, subject_id))
    if letters.exists():
        return explain_selection_refusal(user, permission, letters)
    return explain_refusal(user, permission, queues)


def select_group_letters(group_id: UUID) -> QuerySet[DeadLetter]:
    """Return the letters of a failure group."""
    fingerprints = GroupFingerprint.objects.filter(group=group_id)
    return DeadLetter.objects.filter(error_fingerprint__in=fingerprints.values("fingerprint"))
