"""Delete letters, except those that a legal hold covers or may cover. `purge.sql` decides which those are."""

from collections.abc import Mapping, Sequence
from datetime import datetime
from functools import partial
from uuid import UUID

from django.db.models import BooleanField, Func, Q, UUIDField

from deadletters.audit import log
from deadletters.contents.subjects import erased, scan
from deadletters.contents.subjects.finding import find_subjects
from deadletters.contents.subjects.rules import load_rules, record_settings
from deadletters.models import LegalHold, Occurrence
from queues.db import fetch_all
from queues.models import InboxMessage

RULE_SECONDS = 3
"""How long a purge applies the subject rules. It skips the letters that they have still not seen."""

# OFFSET forces a lookup by key. As a join, the view may be read in full for each letter.
_IS_IN_VIEW = "EXISTS (SELECT FROM %(view)s h WHERE h.dead_letter_id = %(expressions)s OFFSET 0)"
_is_in = partial(Func, "dead_letter_id", template=_IS_IN_VIEW, output_field=BooleanField())

# Conditions on the letter in a row's `dead_letter_id`.
IS_LEGALLY_HELD = _is_in(view="deadletters_legally_held")
IS_POSSIBLY_HELD = _is_in(view="deadletters_possibly_held")
IS_PROTECTED = Q(IS_LEGALLY_HELD) | Q(IS_POSSIBLY_HELD)


def purge_unless_held(letter_ids: Sequence[UUID], *, unblock_streams: bool = False) -> dict[UUID, str]:
    """Delete locked letters, and return the outcomes of `deadletters_purge`. The caller authorizes and audits."""
    record_settings()
    rules, version = load_rules()
    if LegalHold.objects.filter(lifted_at=None, subject_type__in=[rule.subject_type for rule in rules]).exists():
        # Also for letters that the rules have seen: a decoder may have failed then, or an erasure withheld a subject.
        scan.save_findings(find_subjects(letter_ids, rules, seconds=RULE_SECONDS), version)
    return dict(fetch_all("SELECT * FROM deadletters_purge(%s, %s)", [letter_ids, unblock_streams]))


def purge_erased(letter_ids: Sequence[UUID], sent_at: Mapping[UUID, datetime] | None = None) -> None:
    """Delete the newly imported letters that failed, or were sent, before one of their subjects was erased.

    The caller has called `lock_erasures`. A letter stays if it is held, or if the key of the erasure is missing.
    """
    matches = erased.find_erased_letters(letter_ids, sent_at)
    erasures = {pk: erasure for pk, erasure in matches.items() if erased.is_verifiable(erasure)}
    if not erasures:
        return
    occurrences = Occurrence.objects.filter(dead_letter__in=erasures)
    hook_id = Func("dead_letter_id", "number", function="deadletters_hook_id", output_field=UUIDField())
    hooks = list(occurrences.values_list("dead_letter_id", hook_id))
    purged = [pk for pk, outcome in purge_unless_held(list(erasures)).items() if outcome == "purged"]
    # Hook messages quote the failures.
    InboxMessage.objects.filter(pk__in=[message_id for pk, message_id in hooks if pk in purged]).delete()
    entries = ({"dead_letter_id": pk, "after": {"erasure": erasures[pk].pk}} for pk in purged)
    log.record_many(entries, actor=log.Actor(name="erasure"), action="purge")


def protects_occurrences(fingerprint: str) -> bool:
    """Return True if a fingerprint's group is under a legal hold, and some failure still has that fingerprint."""
    is_held = bool(fetch_all("SELECT 1 FROM deadletters_held_fingerprints WHERE fingerprint = %s", [fingerprint]))
    return is_held and Occurrence.objects.filter(error_fingerprint=fingerprint).exists()
