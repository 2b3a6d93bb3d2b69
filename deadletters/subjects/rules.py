"""Apply the subject rules that users have created.

`apply_rules` gives letters exactly the subjects that the current rules find. The search index calls it for each new or
changed letter, and after a change to any rule a scan calls it for every letter. So no move waits for these rules.
"""

import math
import time
from collections import defaultdict
from collections.abc import Mapping, Sequence
from itertools import takewhile
from typing import Any
from uuid import UUID

from django.db import connection, transaction
from django.db.models import Exists, F, QuerySet
from django.forms import model_to_dict

from deadletters.audit import log as audit_log
from deadletters.common.failures.failure import Subject
from deadletters.conf import conf
from deadletters.core import permissions
from deadletters.core.db import fetch_all
from deadletters.core.timeouts import statement_timeout
from deadletters.models import DeadLetter, DeadLetterSubject, LegalHold, LetterSearchEntry, SubjectRule, SubjectScan
from deadletters.models.search import PENDING
from deadletters.models.subjects import RULE_POSITION
from deadletters.payloads.letters import mask_letter, read_letters
from deadletters.subjects import erased
from deadletters.subjects.expressions import build_document, find_subjects
from queues.logs import get_logger

log = get_logger(__name__)

BATCH_SIZE = 200
MAX_PENDING = 1_000
"""How many letters `catch_up` takes on."""

# Without its subject, a letter would lose the protection of a legal hold on that subject.
_DELETE = """
DELETE FROM deadletters_subjects s USING unnest(%s::uuid[], %s::integer[]) AS d(dead_letter_id, position)
 WHERE s.dead_letter_id = d.dead_letter_id AND s.position = d.position AND NOT EXISTS (
       SELECT FROM deadletters_legal_holds h
        WHERE h.lifted_at IS NULL AND h.subject_type = s.type AND h.subject_id = s.id)
"""
_INSERT = """
INSERT INTO deadletters_subjects (dead_letter_id, position, type, id, subject_key)
SELECT *, deadletters_subject_key(s.type, s.id)
  FROM unnest(%s::uuid[], %s::integer[], %s::text[], %s::text[]) AS s(dead_letter_id, position, type, id)
"""


@transaction.atomic
def create_rule(rule: SubjectRule, *, user: Any) -> None:
    """Save a new rule, and have it applied to the existing letters.

    Raises:
        PermissionDenied: The user may not add rules for the rule's source.
        ValidationError: The rule is invalid or exists already.
    """
    actor = audit_log.authorize(user, permissions.ADD_SUBJECT_RULE, sources=rule.sources)
    with connection.cursor() as cursor:  # A second click must find the first one's rule.
        cursor.execute("LOCK TABLE deadletters_subject_rules IN SHARE ROW EXCLUSIVE MODE")
    rule.full_clean()
    rule.save()
    restart_scan()
    audit_log.record(actor=actor, action="subject_rule_added", after=model_to_dict(rule, exclude=["id"]))


def restart_scan() -> None:
    """Have every letter checked again. Call this in the transaction that changes a rule."""
    SubjectScan.objects.all().delete()
    SubjectScan.objects.create()


def continue_scan(seconds: float = 60) -> None:
    """Check further letters for about `seconds`. The scan waits at a locked letter until the next call."""
    deadline = time.monotonic() + seconds
    while scan := SubjectScan.objects.order_by("pk").first():
        this_scan = SubjectScan.objects.filter(pk=scan.pk, position=scan.position)  # Empty after a restart.
        if scan.total is None:
            this_scan.update(total=DeadLetter.objects.count())
        letters = DeadLetter.objects.filter(pk__lt=scan.position) if scan.position else DeadLetter.objects.all()
        letter_ids = list(letters.order_by("-pk").values_list("pk", flat=True)[:BATCH_SIZE])
        if not letter_ids:
            this_scan.delete()
            continue
        done = list(takewhile(apply_rules(letter_ids, get_rules(), deadline).__contains__, letter_ids))
        fetch_all("SELECT deadletters_roll_up_subjects(%s)", [10 * BATCH_SIZE])  # The counts follow the progress.
        if done:
            this_scan.update(position=done[-1], checked=F("checked") + len(done))
        if not done or time.monotonic() >= deadline:
            return


def select_rules_that_may_hold() -> QuerySet[SubjectRule]:
    """Return the rules with which a running scan may bring letters under a legal hold. No letter may be deleted yet."""
    held_types = LegalHold.objects.filter(lifted_at=None).values("subject_type")
    return SubjectRule.objects.filter(Exists(SubjectScan.objects.all()), subject_type__in=held_types)


def catch_up(subject_type: str, seconds: float) -> bool:
    """Apply the rules to the letters that are not indexed yet. Return False if a subject of the type may be missing."""
    if not SubjectRule.objects.filter(subject_type=subject_type).exists():
        return True
    pending = list(
        LetterSearchEntry.objects.filter(rules_version=PENDING).values_list("pk", flat=True)[: MAX_PENDING + 1]
    )
    if len(pending) > MAX_PENDING or SubjectScan.objects.exists():
        return False
    return apply_rules(pending, get_rules(), time.monotonic() + seconds).issuperset(pending)


def get_rules() -> list[SubjectRule]:
    return list(SubjectRule.objects.order_by("pk"))


def read_document(letter: DeadLetter) -> dict[str, Any]:
    """Return what expressions see of a letter that was loaded through `with_contents`."""
    view = mask_letter(letter)
    return build_document(view.payload.value, view.metadata.value, view.parameters)


def apply_rules(letter_ids: Sequence[UUID], rules: Sequence[SubjectRule], deadline: float = math.inf) -> set[UUID]:
    """Replace the subjects that rules have given to these letters, in order: at least one, and more until the deadline.

    Returns:
        The letters that are done. The others were not reached, are locked, or have changed meanwhile, as may `rules`.
    """
    letters = DeadLetter.objects.filter(pk__in=letter_ids)
    rows = letters.values_list("pk", "source_table", "message_type", "row_version", named=True)
    versions = {row.pk: row.row_version for row in rows}
    matching = {row.pk: [rule for rule in rules if rule.matches(row.source_table, row.message_type)] for row in rows}
    found: dict[UUID, list[Subject]] = {pk: [] for pk in versions if not matching[pk]}
    done = set(letter_ids) - versions.keys()
    for letter_id, letter in read_letters([pk for pk in letter_ids if matching.get(pk)]):
        try:
            if isinstance(letter, Exception):
                raise letter
            found[letter_id] = find_subjects(matching[letter_id], read_document(letter))
        except Exception as error:  # One letter must not stop the others. The error's message could quote it.
            log.error("subject_rules_failed", dead_letter_id=str(letter_id), error=type(error).__name__)
            done.add(letter_id)
        if time.monotonic() >= deadline:
            break

    with statement_timeout(conf().page_timeout_seconds), connection.cursor() as cursor:
        erased.lock_erasures(is_restoring=True)
        # A change to a rule either is seen here, or commits later and then starts a scan that sees these subjects.
        cursor.execute("LOCK TABLE deadletters_subject_rules IN SHARE MODE")
        if list(map(model_to_dict, get_rules())) != list(map(model_to_dict, rules)):
            return set()
        links = DeadLetterSubject.objects.filter(dead_letter__in=found, position__gte=RULE_POSITION)
        affected = {pk for pk in found if found[pk]} | set(links.values_list("dead_letter", flat=True))
        # The lock keeps a letter's status, under which its subjects are counted, from changing.
        locked = letters.filter(pk__in=affected).select_for_update(skip_locked=True, no_key=True)
        unchanged = {pk for pk, version in locked.values_list("pk", "row_version") if version == versions[pk]}
        _write_subjects({pk: found[pk] for pk in unchanged})
    return done | unchanged | (found.keys() - affected)


def _write_subjects(found: Mapping[UUID, Sequence[Subject]]) -> None:
    """Store the differences. The subjects that a failure has named stay as they are, and are not repeated."""
    positions: dict[UUID, dict[Subject, int]] = defaultdict(dict)
    for link in DeadLetterSubject.objects.filter(dead_letter__in=found):
        positions[link.dead_letter_id][Subject(link.type, link.id)] = link.position
    missing = {pk: [subject for subject in found[pk] if subject not in positions[pk]] for pk in found}
    deleted = [
        (pk, position)
        for pk in found
        for subject, position in positions[pk].items()
        if position >= RULE_POSITION and subject not in found[pk]
    ]
    inserted = [
        (pk, position, subject.type, subject.id)
        for pk, subjects in erased.exclude_erased(missing).items()
        for position, subject in enumerate(subjects, max([RULE_POSITION, *positions[pk].values()]) + 1)
    ]
    with connection.cursor() as cursor:
        for statement, rows in ((_DELETE, deleted), (_INSERT, inserted)):
            if rows:
                cursor.execute(statement, [list(column) for column in zip(*rows, strict=True)])
