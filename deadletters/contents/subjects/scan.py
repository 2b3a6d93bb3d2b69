"""Give letters the subjects that the rules find: on arrival, and in a scan of the letters that they have not seen.

Each letter records the version of the rules that saw it (see `subjects.sql`), so the scan has no state of its own.
It covers changed rules, letters that SQL has moved, and letters on which the rules were slow or failed on arrival.
"""

import json
import re
import time
from collections.abc import Sequence
from uuid import UUID

from django.db import DatabaseError, transaction
from django.db.models import BooleanField, Q
from django.db.models.expressions import RawSQL

from deadletters.contents.subjects import erased
from deadletters.contents.subjects.finding import Finding, find_subjects
from deadletters.contents.subjects.rules import describe_settings, load_rules, record_settings
from deadletters.models import DeadLetter, LetterSearchEntry
from deadletters.models.search import OUTDATED
from queues.db import fetch_all
from queues.drainer.database import is_connection_error
from queues.logs import get_logger

log = get_logger(__name__)

BATCH_SIZE = 200
ARRIVAL_SECONDS = 1
ARRIVAL_COST = 1024 * 1024
"""See `finding.MAX_COST`."""
FAILED = "!"
"""Appended to the version if the rules have failed on a letter. It sorts before any character of a version."""

# Reads only the two ends of an index.
_IS_NEEDED = """
NOT EXISTS (
    SELECT FROM deadletters_subject_settings s, deadletters_rules_version(s.digest, s.subject_types) AS version,
           (SELECT min(subjects_version), max(subjects_version) FROM deadletters_search_entries) e
     WHERE s.digest = %s AND (e.min < version OR e.max > version || %s) IS NOT TRUE)
"""


def apply_on_arrival(letter_ids: Sequence[UUID]) -> None:
    """Add subjects to letters that this transaction has created or changed. The scan redoes slow or failed work."""
    rules, version = load_rules()
    if not rules:
        return
    try:
        with transaction.atomic():
            findings = find_subjects(letter_ids, rules, seconds=ARRIVAL_SECONDS, max_cost=ARRIVAL_COST)
            save_findings(findings, version, is_arrival=True)
    except DatabaseError as error:
        if is_connection_error(error):
            raise
        log.warning("subject_rules_failed", error=type(error).__name__)


def continue_scan(seconds: float = 60) -> bool:
    """Apply the rules to unseen letters for about `seconds`. Return True if the time ran out first."""
    deadline = time.monotonic() + seconds
    record_settings()
    while True:
        rules, version = load_rules()
        letter_ids = list_unseen(version, BATCH_SIZE)
        findings = find_subjects(letter_ids, rules, seconds=deadline - time.monotonic())
        if not findings:  # Any unseen entries were left behind by a TRUNCATE of the letters.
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


def list_unseen(version: str, limit: int) -> list[UUID]:
    """Return letters on which this version of the rules has not been tried."""
    # Two ordered ranges use the index, whatever the statistics say.
    entries = LetterSearchEntry.objects.order_by("subjects_version").values_list("pk", flat=True)
    letter_ids = list(entries.filter(subjects_version__lt=version)[:limit])
    return letter_ids + list(entries.filter(subjects_version__gt=version + FAILED)[: limit - len(letter_ids)])


def is_needed() -> Q:
    """Return the condition that the settings have changed, or that there are unseen letters."""
    return Q(RawSQL(_IS_NEEDED, [describe_settings()["digest"], FAILED], BooleanField()))  # noqa: S611 - a constant


def save_findings(findings: Sequence[Finding], version: str, *, is_arrival: bool = False) -> int:
    """Store findings, except for letters that are locked or have changed. Return the number stored."""
    erasures = erased.find_erasures(findings)
    failed_version = OUTDATED if is_arrival else version + FAILED
    letters = {
        str(finding.letter_id): {
            "reset_at": finding.reset_at,
            "version": failed_version if finding.problem else version,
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
    """Return the types of subjects that stay although the rules have not found them again.

    Subjects stay if a rule has failed, or if the letter has just failed again. A new failure can replace the headers
    and properties, so the subjects that came from those also stay in later scans. So do those of an unregistered task,
    which may have been found before its arguments were masked.
    """
    return [
        rule.subject_type
        for rule in finding.rules
        if finding.problem
        or finding.was_unregistered
        or (finding.occurrence_count > 1 and (is_arrival or re.search("headers|properties", rule.expression)))
    ]
