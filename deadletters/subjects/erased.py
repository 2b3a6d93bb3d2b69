"""Recognize subjects that have been erased, so that their data does not come back.

A restored archive, a late failure report or a new subject rule could otherwise bring back an erased subject. An
`Erasure` row must not contain the subject's ID, so it stores a keyed hash (HMAC), called the digest. The key is in the
settings and never in the database, so a copy of the database is not enough to confirm a guess at an ID.
"""

import json
import math
from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from datetime import datetime
from typing import NamedTuple
from uuid import UUID

from django.conf import settings
from django.db.models import Q, QuerySet
from django.utils.crypto import salted_hmac

from deadletters.audit.log import Actor
from deadletters.common.failures.failure import Subject, shorten_id
from deadletters.conf import conf
from deadletters.models import DeadLetter, DeadLetterSubject, Erasure, SubjectRule
from deadletters.subjects.finding import Finding, find_subjects
from deadletters.subjects.queries import list_stored_ids
from deadletters.subjects.rules import load_rules
from queues.db import fetch_all

ACTOR = Actor(name="erasure")
"""Who deletes or holds a late report of an erased subject, according to the audit log."""


class ErasedLetter(NamedTuple):
    """The erasure of a letter's subject. `is_shared`: another subject of that type has not been erased."""

    erasure: Erasure
    is_shared: bool


def get_keys() -> Sequence[str | bytes]:
    """Return the secret keys with which an erased subject may have been hashed. New erasures use the first key."""
    return [*conf().erasure_keys, settings.SECRET_KEY, *settings.SECRET_KEY_FALLBACKS]


def get_key_id(key: str | bytes) -> str:
    """Return a hash that identifies a secret key without revealing it."""
    return salted_hmac("deadletters.erasure.key", "", secret=key, algorithm="sha256").hexdigest()[:16]


def get_digests(subject_type: str, subject_id: str) -> list[str]:
    """Return the hash of a subject under each of `get_keys()`."""
    value = json.dumps([subject_type, shorten_id(subject_id)])
    return [salted_hmac("deadletters.erasure", value, secret=key, algorithm="sha256").hexdigest() for key in get_keys()]


def lock_erasures(*, is_shared: bool) -> None:
    """Take the advisory lock that serializes the start of an erasure with the linking of letters to subjects.

    An erasure takes the lock exclusively. Code that links letters which may have failed before an erasure, such as the
    scan, passes `is_shared=True`. The lock is held until the transaction ends.

    The lock prevents this race: a scan checks for erasures and finds none. Then an erasure starts, and deletes the
    subject's letters. Finally the scan links another letter to the subject, and the erasure has missed that letter.
    """
    function = "pg_advisory_xact_lock_shared" if is_shared else "pg_advisory_xact_lock"
    fetch_all(f"SELECT {function}(hashtext('deadletters_erasures'))", [])


def select_unverifiable() -> QuerySet[Erasure]:
    """Return the erasures whose subject can no longer be recognized.

    An erasure stores only a keyed hash of its subject. That hash is useless once the key is removed from the settings.
    """
    return Erasure.objects.exclude(key_id__in=map(get_key_id, get_keys()))


def is_verifiable(erasure: Erasure) -> bool:
    """Return True if the key with which the erasure hashed its subject is still in the settings."""
    return erasure.key_id in map(get_key_id, get_keys())


def find_erasures(findings: Sequence[Finding]) -> dict[tuple[UUID, Subject], Erasure]:
    """Return the subjects that were erased after their letter last failed, as `{(letter id, subject): erasure}`.

    Each of `findings` lists the subjects of one letter. An erasure whose key is no longer in the settings matches every
    subject, because its real subject cannot be recognized.
    """
    # Only a letter that failed before the latest erasure (`precedes_erasure`) can match any erasure.
    findings = [finding for finding in findings if finding.subjects and finding.precedes_erasure]
    if not findings:
        return {}
    later = Erasure.objects.filter(started_at__gte=min(finding.failed_at for finding in findings))
    digests = {subject: get_digests(subject.type, subject.id) for finding in findings for subject in finding.subjects}
    unverifiable = list(later & select_unverifiable())
    matching = list(later.filter(digest__in=[digest for group in digests.values() for digest in group]))
    result: dict[tuple[UUID, Subject], Erasure] = {}
    for finding in findings:
        # Some sources, such as RabbitMQ, round times down to whole seconds. Use the end of such a second, so that a
        # failure just after an erasure is not mistaken for a failure before it.
        failed_at = finding.failed_at.replace(microsecond=finding.failed_at.microsecond or 999_999)
        for subject in finding.subjects:
            subject_erasures = [erasure for erasure in matching if erasure.digest in digests[subject]]
            for erasure in [*unverifiable, *subject_erasures]:
                if failed_at <= erasure.started_at:
                    result[finding.letter_id, subject] = erasure
    return result


def find_erased_letters(
    letter_ids: Sequence[UUID], sent_at: Mapping[UUID, datetime] | None = None
) -> dict[UUID, ErasedLetter]:
    """Return the letters that failed before one of their subjects was erased, by letter id.

    Args:
        letter_ids: Letters that were stored late, for example by an import, so that an erasure could have missed them.
        sent_at: When each message was sent, by letter id. Pass this if the real failure time is unknown, and a letter
            has the time of its import instead. The letter then counts as having failed when it was sent.
    """
    latest = Erasure.objects.order_by("pk").values_list("started_at", flat=True).last()
    if latest is None:
        return {}
    # Only the letters that failed, or were sent, before the `latest` erasure started can match any erasure.
    sent_before = {pk: time for pk, time in (sent_at or {}).items() if time <= latest}
    is_earlier = Q(dead_lettered_at__lte=latest) | Q(pk__in=sent_before)
    earlier = DeadLetter.objects.filter(is_earlier, pk__in=letter_ids).values_list("pk", flat=True)
    findings = _find_all_subjects(list(earlier), load_rules().rules)
    # Treat the letters in `sent_before` as having failed when they were sent.
    for pk in sent_before.keys() & findings.keys():
        findings[pk].failed_at = min(sent_before[pk], findings[pk].failed_at)
        findings[pk].precedes_erasure = True
    erasures = find_erasures(list(findings.values()))
    matches = defaultdict(list)
    for (letter_id, subject), erasure in erasures.items():
        is_shared = _has_other_subject(findings[letter_id], subject.type, [subject.id], erasures)
        matches[letter_id].append(ErasedLetter(erasure, is_shared))
    # Of several erasures, prefer one whose key is still known, and then one that would have deleted the letter.
    return {
        letter_id: max(letter_matches, key=lambda match: (is_verifiable(match.erasure), not match.is_shared))
        for letter_id, letter_matches in matches.items()
    }


def find_shared_letters(
    letter_ids: Sequence[UUID], subject_type: str, subject_id: str, *, seconds: float = math.inf
) -> dict[UUID, bool]:
    """Return whether each of a subject's unresolved letters is *shared*, by letter id.

    A shared letter has another subject of the same type, which has not been erased. Deleting the letter would give up
    that subject's work. Letters that were not read within `seconds` are left out.
    """
    if not letter_ids:
        return {}
    rules = [rule for rule in load_rules().rules if rule.subject_type == subject_type]
    findings = _find_all_subjects(letter_ids, rules, seconds)
    erasures = find_erasures(list(findings.values()))
    own_ids = [subject_id, *list_stored_ids(subject_id)]
    return {pk: _has_other_subject(finding, subject_type, own_ids, erasures) for pk, finding in findings.items()}


def _find_all_subjects(
    letter_ids: Sequence[UUID], rules: Sequence[SubjectRule], seconds: float = math.inf
) -> dict[UUID, Finding]:
    """Return a finding for each letter, whose `subjects` include the stored and the masked ones. Never save it."""
    findings = {finding.letter_id: finding for finding in find_subjects(letter_ids, rules, seconds=seconds)}
    for link in DeadLetterSubject.objects.filter(dead_letter__in=findings):
        findings[link.dead_letter_id].subjects.append(Subject(link.type, link.real_id))
    for finding in findings.values():
        finding.subjects += [Subject(*subject) for subject in finding.masked_subjects]
    return findings


def _has_other_subject(
    finding: Finding, subject_type: str, own_ids: Collection[str], erasures: Mapping[tuple[UUID, Subject], Erasure]
) -> bool:
    """Return True if a letter has a subject of this type that is neither in `own_ids` nor known to be erased."""
    for subject in finding.subjects:
        if subject.type == subject_type and subject.id not in own_ids:
            erasure = erasures.get((finding.letter_id, subject))
            if erasure is None or not is_verifiable(erasure):
                return True
    return False
