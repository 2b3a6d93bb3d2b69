"""Remember erased subjects by a keyed hash, so that neither a restored archive nor a subject rule brings them back.

The key is in the settings and never in the database, so a copy of the database cannot confirm a guess at an ID.
"""

import json
from collections.abc import Mapping, Sequence
from uuid import UUID

from django.conf import settings
from django.core.exceptions import ValidationError
from django.db.models import Min, Q, QuerySet
from django.utils.crypto import salted_hmac

from deadletters.common.failures.failure import Subject
from deadletters.conf import conf
from deadletters.core.db import fetch_all
from deadletters.models import DeadLetter, Erasure


def get_keys() -> Sequence[str | bytes]:
    """Return the keys that an erasure may have used. New erasures use the first."""
    return [*conf().erasure_keys, settings.SECRET_KEY, *settings.SECRET_KEY_FALLBACKS]


def get_key_id(key: str | bytes) -> str:
    return salted_hmac("deadletters.erasure.key", "", secret=key, algorithm="sha256").hexdigest()[:16]


def get_digests(subject_type: str, subject_id: str) -> list[str]:
    """Return the hash of a subject under each of `get_keys()`."""
    value = json.dumps([subject_type, subject_id])
    return [salted_hmac("deadletters.erasure", value, secret=key, algorithm="sha256").hexdigest() for key in get_keys()]


def lock_erasures(*, is_restoring: bool) -> None:
    """Keep an erasure from starting while an archive or a rule adds subjects, because neither would see the other."""
    function = "pg_advisory_xact_lock_shared" if is_restoring else "pg_advisory_xact_lock"
    fetch_all(f"SELECT {function}(hashtext('deadletters_erasures'))", [])


def select_unverifiable() -> QuerySet[Erasure]:
    """Return the erasures whose key is no longer in the settings. Any subject could be theirs."""
    return Erasure.objects.exclude(key_id__in=map(get_key_id, get_keys()))


def exclude_erased(found: Mapping[UUID, list[Subject]]) -> dict[UUID, list[Subject]]:
    """Return the subjects of each letter, without those that were, or may have been, erased after it first failed."""
    result = dict(found)
    if not any(found.values()) or not Erasure.objects.exists():
        return result
    digests = {subject: get_digests(subject.type, subject.id) for subjects in found.values() for subject in subjects}
    unverifiable = list(select_unverifiable())
    erasures = [*unverifiable, *Erasure.objects.filter(digest__in=[d for group in digests.values() for d in group])]
    letters = DeadLetter.objects.filter(pk__in=found if erasures else ())
    for pk, source, first_id in letters.values_list("pk", "source_table").annotate(n=Min("occurrences__id", default=0)):
        later = [e for e in erasures if e.last_occurrence_id >= first_id and (e.sources is None or source in e.sources)]
        if any(erasure in unverifiable for erasure in later):
            result[pk] = []
        else:
            result[pk] = [subject for subject in found[pk] if not any(e.digest in digests[subject] for e in later)]
    return result


def was_erased(line: str) -> bool:
    """Return True if the letter in a line of an archive has a subject that was erased after the letter failed.

    Raises:
        ValidationError: That is unknown, because the key of an erasure is no longer in the settings.
    """
    ((source, archived_at, occurrence_id, types, ids),) = fetch_all(
        "SELECT * FROM deadletters_describe_archived(%s)", [line]
    )
    if not types:
        return False
    erasures = Erasure.objects.filter(Q(sources=None) | Q(sources__contains=[source]))
    if archived_at:  # Otherwise a release without erasures wrote the archive.
        erasures = erasures.filter(Q(started_at__gte=archived_at) | Q(last_occurrence_id__gte=occurrence_id))
    digests = [digest for subject in zip(types, ids, strict=True) for digest in get_digests(*subject)]
    if erasures.filter(digest__in=digests).exists():
        return True
    if erasure := (erasures & select_unverifiable()).first():
        message = (
            f"The archive may contain a subject that was erased on {erasure.started_at:%Y-%m-%d}, and the key of that"
            f" erasure ({erasure.key_id}) is no longer in the settings. Add the SECRET_KEY or erasure key of that time"
            " to ERASURE_KEYS. Nothing was restored."
        )
        raise ValidationError(message, code="missing_erasure_key")
    return False
