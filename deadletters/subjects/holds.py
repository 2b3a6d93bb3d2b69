"""Delete letters without violating a legal hold, which protects a letter, a group or a subject from deletion.

A letter is *legally held* if a hold covers it. It is *possibly held* if a hold may turn out to cover it, because its
subjects or its final group are not known yet. The SQL function `deadletters_purge` skips both kinds.

Masked subjects are not stored, so SQL counts every letter that has one as possibly held. `purge_unless_held` reads such
a letter again, and compares those subjects with the holds.
"""

import math
from collections.abc import Mapping, Sequence
from dataclasses import replace
from datetime import datetime
from difflib import get_close_matches
from functools import partial
from uuid import UUID

from django.contrib.auth.base_user import AbstractBaseUser
from django.contrib.auth.models import AnonymousUser
from django.db import transaction
from django.db.models import BooleanField, Exists, Func, OuterRef, Q, QuerySet, TextField, UUIDField
from django.db.models.expressions import RawSQL
from django.db.models.functions import Coalesce
from django.utils.translation import gettext as _

from deadletters.audit import log
from deadletters.base.permissions import ADD_LEGAL_HOLD, REVEAL
from deadletters.base.source_permissions import get_allowed_sources, has_permission
from deadletters.common.failures.failure import shorten_id
from deadletters.models import (
    UNRESOLVED,
    DeadLetter,
    DeadLetterSubject,
    GroupAlias,
    LegalHold,
    LetterSearchEntry,
    Note,
    Occurrence,
    SubjectDelta,
)
from deadletters.subjects import erased, scan
from deadletters.subjects.finding import Finding, find_subjects
from deadletters.subjects.listing import MAX_TYPES, list_filter_types
from deadletters.subjects.queries import list_stored_ids, list_subject_queues, select_links
from deadletters.subjects.rules import load_rules, record_settings
from deadletters.subjects.versions import SubjectsVersion
from queues.db import execute, fetch_all, uuid_array
from queues.masking.text import mask_subject, mask_text
from queues.models import InboxMessage

MAX_LISTED_HOLDS = 5
RULE_SECONDS = 3
"""How long a purge spends on applying subject rules. Letters that remain possibly held after that are skipped."""

# OFFSET 0 forces PostgreSQL to look up each letter by key. With a join, it may read the whole view for each letter.
_IS_IN_VIEW = "EXISTS (SELECT FROM %(view)s h WHERE h.dead_letter_id = %(expressions)s OFFSET 0)"
_is_in = partial(Func, "dead_letter_id", template=_IS_IN_VIEW, output_field=BooleanField())

_HOLD_IDS_SQL = """
SELECT h.hold_id FROM unnest(%s::uuid[]) AS letter(id),
       LATERAL (SELECT * FROM deadletters_letter_holds WHERE dead_letter_id = letter.id OFFSET 0) h
 WHERE %s OR NOT h.is_secret
"""

# Query conditions for any model that has a `dead_letter_id` column.
IS_LEGALLY_HELD = _is_in(view="deadletters_legally_held")
IS_POSSIBLY_HELD = _is_in(view="deadletters_possibly_held")
IS_PROTECTED = Q(IS_LEGALLY_HELD) | Q(IS_POSSIBLY_HELD)
LACKS_SUBJECTS = _is_in(view="deadletters_lacking_subjects")

# The `shorten_id` of a legal hold's subject.
_SHORTENED_ID = Coalesce(
    Func("subject_id", template="(deadletters_list_stored_ids(%(expressions)s))[2]", output_field=TextField()),
    "subject_id",
)


@transaction.atomic(savepoint=False)
def purge_unless_held(letter_ids: Sequence[UUID], *, unblock_streams: bool = False) -> dict[UUID, str]:
    """Delete letters, except those that must be kept, for example because of a legal hold.

    The caller must lock the letters, check permissions and write the audit entries. A letter that blocks a stream is
    deleted only with `unblock_streams`.

    Returns:
        The outcome for each letter id: "purged", or the reason for skipping the letter, which is "recovering",
        "legal_hold", "rules_pending" (possibly held), "blocks_stream" or "gone".
    """
    record_settings()
    rules, version = load_rules()
    findings: list[Finding] = []
    if LegalHold.objects.filter(lifted_at=None, subject_type__in=[rule.subject_type for rule in rules]).exists():
        # A rule could find a held subject in these letters, so run the rules now, even where they have run before. The
        # earlier run may have missed that subject, because a decoder failed or because the subject had been erased.
        findings = find_subjects(letter_ids, rules, seconds=RULE_SECONDS)
    held_ids = _find_held_by_masked_subject(findings)
    # Without their masked subjects, the other letters stop being possibly held.
    not_held = [replace(finding, masked_subjects=set()) for finding in findings if finding.letter_id not in held_ids]
    if not_held:
        scan.save_findings(not_held, version)
    other_ids = [letter_id for letter_id in letter_ids if letter_id not in held_ids]
    outcomes = dict(fetch_all("SELECT * FROM deadletters_purge(%s, %s)", [other_ids, unblock_streams]))
    outcomes |= dict.fromkeys(held_ids, "legal_hold")
    # A later hold may cover a letter that remains, so record again that it has masked subjects.
    remaining = [finding for finding in findings if finding.masked_subjects and outcomes[finding.letter_id] != "purged"]
    if remaining:
        scan.save_findings(remaining, version)
    return outcomes


def _find_held_by_masked_subject(findings: Sequence[Finding]) -> set[UUID]:
    """Return the letters that have a masked subject under a legal hold, and block new holds until the commit."""
    if not any(finding.masked_subjects for finding in findings):
        return set()
    execute("LOCK TABLE deadletters_legal_holds IN SHARE MODE")
    subject_holds = LegalHold.objects.filter(lifted_at=None, subject_type__isnull=False)
    held_subjects = {(hold.subject_type, shorten_id(hold.subject_id or "")) for hold in subject_holds}
    return {finding.letter_id for finding in findings if finding.masked_subjects & held_subjects}


def purge_erased(letter_ids: Sequence[UUID], sent_at: Mapping[UUID, datetime] | None = None) -> list[UUID]:
    """Delete the newly imported letters that would bring back an erased subject.

    These are the letters that failed before one of their subjects was erased. Such a letter is still kept if it is
    under a legal hold, or if the key that hashed the erased subject is no longer in the settings.

    The caller must have called `erased.lock_erasures`. `sent_at` says when each message was sent, by letter id. That
    time is used for the letters whose real failure time is unknown. See `erased.find_erased_letters`.

    Returns:
        The unresolved letters that were kept for another subject's work. The caller must hold them.
    """
    matches = erased.find_erased_letters(letter_ids, sent_at)
    erasures = {pk: match.erasure for pk, match in matches.items() if erased.is_verifiable(match.erasure)}
    if not erasures:
        return []
    shared = DeadLetter.objects.filter(pk__in=[pk for pk in erasures if matches[pk].is_shared])
    shared_ids = list(shared.filter(recovery_status__in=UNRESOLVED).values_list("pk", flat=True))
    for pk in shared_ids:
        del erasures[pk]
    # Each occurrence may have queued a hook message. That message quotes the failure, so it must be deleted too. Get
    # the messages' ids while the occurrences still exist.
    occurrences = Occurrence.objects.filter(dead_letter__in=erasures)
    hook_id = Func("dead_letter_id", "number", function="deadletters_hook_id", output_field=UUIDField())
    hooks = list(occurrences.values_list("dead_letter_id", hook_id))
    purged = [pk for pk, outcome in purge_unless_held(list(erasures)).items() if outcome == "purged"]
    InboxMessage.objects.filter(pk__in=[message_id for pk, message_id in hooks if pk in purged]).delete()
    entries = ({"dead_letter_id": pk, "after": {"erasure": erasures[pk].pk}} for pk in purged)
    log.record_many(entries, actor=erased.ACTOR, action="purge")
    return shared_ids


def list_holds(
    user: AbstractBaseUser | AnonymousUser, letter_ids: Sequence[UUID], subject: tuple[str, str] | None = None
) -> list[LegalHold]:
    """Return the first legal holds that cover any of the letters, or that name `subject`, a type and an ID.

    Nobody can use the result to confirm a guess at a masked ID. A masked `subject` is ignored, and a user who may place
    holds needs the reveal permission to see that a hold on a masked ID covers a letter.

    Each hold has the attribute `is_identifiable`. If it is False, a page may only say that some hold exists, because
    the hold's own page shows an ID that the letter masks.
    """
    can_reveal = get_allowed_sources(user, REVEAL).is_all
    may_guess = has_permission(user, ADD_LEGAL_HOLD) and not can_reveal
    names_subject = Q()
    if subject and mask_subject(*subject) == subject[1]:
        subject_type, subject_id = subject
        names_subject = Q(subject_type=subject_type, subject_id__in=[subject_id, *list_stored_ids(subject_id)])
    holds = LegalHold.objects.filter(names_subject | _covers(letter_ids, with_secret=not may_guess), lifted_at=None)
    holds = holds.annotate(is_identifiable=names_subject | _covers(letter_ids, with_secret=can_reveal))
    return [hold for hold in holds.order_by("pk")[:MAX_LISTED_HOLDS] if not (may_guess and has_masked_subject(hold))]


def _covers(letter_ids: Sequence[UUID], *, with_secret: bool) -> Q:
    """Return the condition that a hold covers any of the letters. `with_secret` includes holds on masked IDs."""
    return Q(pk__in=RawSQL(_HOLD_IDS_SQL, [uuid_array(letter_ids), with_secret]))  # noqa: S611 - a constant


def has_masked_subject(hold: LegalHold) -> bool:
    subject_id = hold.subject_id or ""
    return mask_subject(hold.subject_type or "", subject_id) != subject_id


def relies_on_rules(subject_type: str) -> bool:
    """Return True if a legal hold on a subject of this type needs the rules to recognize its letters.

    That is the case while some letter's subjects are not all stored, because they are masked or not known yet.
    """
    if not LegalHold.objects.filter(lifted_at=None, subject_type=subject_type).exists():
        return False
    return LetterSearchEntry.objects.filter(SubjectsVersion(load_rules().version).match_incomplete()).exists()


def select_masked_entries(subject_type: str) -> QuerySet[LetterSearchEntry]:
    """Return the search entries of the letters in which a rule could find a subject of this type that is not stored."""
    rules, version = load_rules()
    if not any(rule.subject_type == subject_type for rule in rules):
        return LetterSearchEntry.objects.none()
    return LetterSearchEntry.objects.filter(SubjectsVersion(version).match_incomplete())


def count_masked_letters(subject_type: str) -> int:
    """Count the letters that could have a subject of this type without showing it. The count reveals no ID."""
    secret_links = DeadLetterSubject.objects.filter(type=subject_type, secret_id__isnull=False)
    return secret_links.values("dead_letter_id").union(select_masked_entries(subject_type).values("pk")).count()


def find_masked_letters(
    letter_ids: Sequence[UUID], subject_type: str, subject_id: str, *, seconds: float = math.inf
) -> list[UUID]:
    """Return those of the letters in which a rule finds the subject only in the original, unmasked values."""
    rules = [rule for rule in load_rules().rules if rule.subject_type == subject_type]
    subject = (subject_type, shorten_id(subject_id))
    findings = find_subjects(letter_ids, rules, seconds=seconds)
    return [finding.letter_id for finding in findings if subject in finding.masked_subjects]


def explain_unmatched(subject_type: str, subject_id: str) -> str:
    """Return why a legal hold on a subject may protect nothing, or "" if the subject has letters or queued messages.

    The result never depends on a masked value, and never suggests an ID. Either would help a user to guess one.
    """
    is_masked = mask_subject(subject_type, subject_id) != subject_id
    if not is_masked and (
        select_links(subject_type, subject_id).exists() or list_subject_queues(subject_type, subject_id)
    ):
        return ""
    sentences = [_("No letter was found for this subject.")]
    new_types = SubjectDelta.objects.values_list("subject_type", flat=True).distinct()[:MAX_TYPES]
    types = {*list_filter_types(), *new_types, *(rule.subject_type for rule in load_rules().rules)}
    by_folded = {name.casefold(): name for name in sorted(types - {subject_type}) if mask_text(name) == name}
    for folded in get_close_matches(subject_type.casefold(), by_folded, n=1, cutoff=0.75):
        sentences.append(_("Did you mean the type “%(type)s”?") % {"type": by_folded[folded]})
    if is_masked or count_masked_letters(subject_type):
        sentences.append(_("Subjects that are masked were not counted, but the hold covers them."))
    return " ".join(sentences)


def protects_occurrences(fingerprint: str) -> bool:
    """Return True if a fingerprint's group is under a legal hold, and some failure still has that fingerprint."""
    is_held = bool(fetch_all("SELECT 1 FROM deadletters_held_fingerprints WHERE fingerprint = %s", [fingerprint]))
    return is_held and Occurrence.objects.filter(error_fingerprint=fingerprint).exists()


def exclude_protected_notes(notes: QuerySet[Note]) -> QuerySet[Note]:
    """Leave out the notes that must be neither changed nor deleted, because a legal hold covers or may cover them."""
    held_links = DeadLetterSubject.objects.filter(IS_PROTECTED, subject_key=OuterRef("subject_key"))
    subject_holds = LegalHold.objects.filter(lifted_at=None, subject_type__isnull=False).alias(
        key=Func("subject_type", _SHORTENED_ID, function="deadletters_subject_key", output_field=UUIDField())
    )
    return (
        notes.exclude(IS_PROTECTED)  # The note is about a protected letter.
        .exclude(is_group_held("group"))
        .exclude(Exists(held_links))  # The note is about a subject that has a protected letter.
        .exclude(Exists(subject_holds.filter(key=OuterRef("subject_key"))))  # A held subject may have no letters.
    )


def is_group_held(field: str) -> Exists:
    """Return the condition that the group in `field`, or a group that was merged into it, is under a legal hold."""
    merged_ids = GroupAlias.objects.filter(group=OuterRef(OuterRef(field))).values("alias")
    return Exists(LegalHold.objects.filter(Q(group_id=OuterRef(field)) | Q(group_id__in=merged_ids), lifted_at=None))
