"""Apply the subject rules to letters, and store the subjects that they find.

`apply_on_arrival` does this when a letter is stored, within a small time limit. `continue_scan` runs in the background
and handles the rest: letters that SQL functions created, letters on which the rules were slow or failed on arrival, and
all letters after a rule has changed.

The scan looks for the letters that the current rules have not seen (see `versions`), so it needs no stored position.
"""

import json
import re
import time
from collections.abc import Sequence
from uuid import UUID

from django.db import DatabaseError, transaction
from django.db.models import BooleanField, Q
from django.db.models.expressions import RawSQL

from deadletters.models import DeadLetter, LetterSearchEntry
from deadletters.models.search import OUTDATED
from deadletters.subjects import erased
from deadletters.subjects.finding import Finding, find_subjects
from deadletters.subjects.rules import describe_settings, load_rules, record_settings
from deadletters.subjects.versions import HAS_UNSEEN_SQL, Outcome, SubjectsVersion
from queues.db import fetch_all
from queues.drainer.database import is_connection_error
from queues.logs import get_logger
from queues.read_cache import read_once

log = get_logger(__name__)

BATCH_SIZE = 200
ARRIVAL_SECONDS = 1
ARRIVAL_COST = 1024 * 1024
"""A stricter limit than `finding.MAX_COST` on a rule's work, which applies while a letter is being stored."""

# True if the scan has work. It has none if this process's settings have the stored `digest`, and no letter is unseen.
_IS_NEEDED = f"""
NOT EXISTS (
    SELECT FROM deadletters_subject_settings s, deadletters_rules_version(s.digest, s.subject_types) AS version
     WHERE s.digest = %s AND {HAS_UNSEEN_SQL} IS NOT TRUE)
"""


def apply_on_arrival(letter_ids: Sequence[UUID], *, seconds: float | None = None) -> None:
    """Find and store the subjects of letters that the current transaction has created or changed.

    Letters that are not reached within `seconds` (by default ARRIVAL_SECONDS), or on which the rules fail, are left for
    the background scan.
    """
    rules, version = load_rules()
    if not rules:
        return
    try:
        with transaction.atomic():
            findings = find_subjects(letter_ids, rules, seconds=seconds or ARRIVAL_SECONDS, max_cost=ARRIVAL_COST)
            save_findings(findings, version, is_arrival=True)
    except DatabaseError as error:
        if is_connection_error(error):
            raise
        log.warning("subject_rules_failed", error=type(error).__name__)


def continue_scan(seconds: float = 60) -> bool:
    """Apply the current rules to the letters that still need them. Return True if `seconds` ran out first."""
    deadline = time.monotonic() + seconds
    record_settings()
    while True:
        rules, version = load_rules()
        letter_ids = list_unseen(version, BATCH_SIZE)
        findings = find_subjects(letter_ids, rules, seconds=deadline - time.monotonic())
        # Without findings, the scan is done. `letter_ids` can still list search entries whose letters are gone, if the
        # letters' table was truncated. Delete those entries, or they would stay unseen forever.
        if not findings:
            existing = DeadLetter.objects.filter(pk__in=letter_ids).values("pk")
            LetterSearchEntry.objects.filter(pk__in=letter_ids).exclude(pk__in=existing).delete()
            return False
        with transaction.atomic():
            erased.lock_erasures(is_shared=True)
            if not save_findings(findings, version):  # Every letter is locked or has changed.
                return False
        fetch_all("SELECT deadletters_roll_up_subjects(%s)", [10 * BATCH_SIZE])  # Keep the subject counts current.
        if time.monotonic() >= deadline:
            return True


@read_once
def list_unseen(version: str, limit: int) -> list[UUID]:
    """Return the ids of up to `limit` letters on which this `version` of the subject rules has not been tried."""
    # Query the versions below and above separately. Ordered ranges use the index regardless of planner statistics.
    below, above = SubjectsVersion(version).match_unseen()
    entries = LetterSearchEntry.objects.order_by("subjects_version").values_list("pk", flat=True)
    letter_ids = list(entries.filter(below)[:limit])
    return letter_ids + list(entries.filter(above)[: limit - len(letter_ids)])


def is_needed() -> Q:
    """Return an SQL condition that is true if the scan has work: the settings have changed, or letters are unseen."""
    return Q(RawSQL(_IS_NEEDED, [describe_settings()["digest"]], BooleanField()))  # noqa: S611 - a constant


def save_findings(findings: Sequence[Finding], version: str, *, is_arrival: bool = False) -> int:
    """Store the subjects in `findings`, record the rules' `version`, and return the number of letters updated.

    Letters that are locked, or have changed since they were read, are skipped. If the rules had a problem with a letter
    and `is_arrival` is true, the letter is left for the scan to try again.
    """
    erasures = erased.find_erasures(findings)
    subjects_version = SubjectsVersion(version)
    # `OUTDATED` is never the current version, so it leaves the letter unseen.
    failed_version = OUTDATED if is_arrival else subjects_version.encode(Outcome.FAILED)

    def get_version(finding: Finding) -> str:
        if finding.problem:
            return failed_version
        return subjects_version.encode(Outcome.MASKED if finding.masked_subjects else Outcome.COMPLETE)

    letters = {
        str(finding.letter_id): {
            "reset_at": finding.reset_at,
            "version": get_version(finding),
            "kept_types": _list_kept_types(finding, is_arrival=is_arrival),
            "subjects": [
                {"type": subject.type, "id": subject.id, "is_erased": (finding.letter_id, subject) in erasures}
                for subject in finding.subjects
            ],
        }
        for finding in findings
    }
    ((count,),) = fetch_all("SELECT deadletters_write_rule_subjects(%s)", [json.dumps(letters, default=str)])
    return int(count)


def _list_kept_types(finding: Finding, *, is_arrival: bool) -> list[str]:
    """Return the subject types for which a letter keeps its earlier subjects, even if the rules no longer find them.

    A rule's type is kept whenever the rule could have missed a subject that is still valid:

    - The rules had a problem with the letter.
    - A worker reported that it does not know the task. The positional arguments may be masked from then on.
    - The letter has failed again, and the new failure is just being stored (`is_arrival`).
    - The letter has failed again, and the rule reads headers or properties, which a new failure can replace.
    """
    return [
        rule.subject_type
        for rule in finding.rules
        if finding.problem
        or finding.was_unregistered
        or (finding.occurrence_count > 1 and (is_arrival or re.search("headers|properties", rule.expression)))
    ]
