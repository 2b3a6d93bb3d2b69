"""Run the subject rules on stored letters, and return the subjects that they find.

This module only reads; `subjects.scan` stores the results. An error that a rule or a letter causes is not raised, but
recorded in `Finding.problem`.
"""

import math
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from functools import cache
from itertools import chain
from types import SimpleNamespace
from typing import Any
from uuid import UUID

from deadletters.common.failures.failure import DEFAULT_LIMITS, Subject
from deadletters.contents.payloads.letters import LETTER_PAYLOAD, mask_letter, read_letters, select_payload
from deadletters.models import DeadLetterPayload, SubjectRule
from deadletters.models.subjects import estimate_growth
from deadletters.subjects import expressions
from queues.db import fetch_all, uuid_array
from queues.logs import get_logger

log = get_logger(__name__)

MAX_COST = 16 * 1024 * 1024
"""Limits a rule's estimated work: the letter's size times the `estimate_growth` of the rule's expression.

A running rule cannot be interrupted, so a rule that would exceed this limit is skipped.
"""
SMALL_LENGTH = 16 * 1024
"""Payloads and metadata below this length are read by the first query. Larger letters need further queries."""


@dataclass
class Finding:
    """A letter, and the subjects that were found in it.

    Attributes:
        precedes_erasure: An erasure, of any subject, has started since the letter last failed.
        occurrence_count: How many failures the letter has recorded.
        edited_version: The number of the payload's current version, or None if the payload was never edited.
        reset_at: When the letter's contents last changed. The finding is not saved if they have changed again since.
        rules: The rules that match the letter's source and type.
        masked_subjects: The (type, ID) pairs that masking keeps out of `subjects`. Only legal holds and erasures may
            use them.
        was_unregistered: A worker did not know the task, so its positional string arguments may be masked.
        problem: Why subjects may be missing, or "".
    """

    letter_id: UUID
    source: str
    message_type: str
    failed_at: datetime
    precedes_erasure: bool
    occurrence_count: int
    edited_version: int | None
    reset_at: datetime | None
    rules: Sequence[SubjectRule] = ()
    subjects: list[Subject] = field(default_factory=list)
    masked_subjects: set[tuple[str, str]] = field(default_factory=set, repr=False)
    was_unregistered: bool = False
    problem: str = ""


def find_subjects(
    letter_ids: Sequence[UUID], rules: Sequence[SubjectRule], *, seconds: float = math.inf, max_cost: int = MAX_COST
) -> list[Finding]:
    """Run `rules` on the letters, and return a `Finding` for each letter that was processed.

    Letters that do not exist are left out, and so are letters that were not reached within `seconds`. At least one
    letter is always processed. A rule is skipped for a letter if its estimated work exceeds `max_cost`.
    """

    @cache
    def match_rules(source: str, message_type: str) -> list[SubjectRule]:
        return [rule for rule in rules if rule.matches(source, message_type)]

    deadline = time.monotonic() + seconds
    findings: list[Finding] = []
    small: dict[UUID, Any] = {}
    # One query reads a row for every letter. The row includes the contents only if the letter is small.
    rows = fetch_all(
        "SELECT * FROM deadletters_read_for_rules(%s::uuid[], %s)",
        [uuid_array(letter_ids), SMALL_LENGTH if rules else 0],
    )
    for row in rows:
        finding = Finding(
            letter_id=row.letter_id,
            source=row.source,
            message_type=row.message_type,
            failed_at=row.failed_at,
            precedes_erasure=row.precedes_erasure,
            occurrence_count=row.occurrence_count,
            edited_version=row.edited_version,
            reset_at=row.reset_at,
        )
        finding.rules = match_rules(finding.source, finding.message_type)
        findings.append(finding)
        contents = (row.payload_start, row.metadata_start, row.worker_view or "")
        if finding.rules and row.payload_start and max(map(len, contents)) < SMALL_LENGTH:
            # A substitute for the `DeadLetter`, with the attributes that masking reads.
            small[finding.letter_id] = SimpleNamespace(
                pk=finding.letter_id,
                edited_version=finding.edited_version,
                source_table=finding.source,
                message_type=finding.message_type,
                payload_start=row.payload_start,
                metadata_start=row.metadata_start,
                parameters=row.parameters,
                worker_view=row.worker_view,
            )

    # Examine the small letters first. Any letter that is still in `unread` at the deadline is left out of the result.
    unread = {finding.letter_id: finding for finding in findings if finding.rules}
    large = [letter_id for letter_id in unread if letter_id not in small]
    large_letters = read_letters(large, smallest_first=True) if large else ()
    for letter_id, letter in chain(small.items(), large_letters):
        _examine_letter(unread.pop(letter_id), letter, max_cost)
        if time.monotonic() >= deadline:
            break
    return [finding for finding in findings if finding.letter_id not in unread]


def _examine_letter(finding: Finding, letter: Any, max_cost: int) -> None:
    """Run the rules on a letter, and record its subjects and any problem in `finding`.

    If the letter could not be read, `letter` is the exception that was raised.
    """
    if isinstance(letter, Exception):
        finding.problem = type(letter).__name__
    else:
        for version in _iter_versions(letter, finding):
            _run_rules(finding, version, max_cost)
    finding.subjects = list(dict.fromkeys(finding.subjects))
    finding.masked_subjects -= {(subject.type, subject.id) for subject in finding.subjects}
    if finding.problem:
        log.warning("subject_rules_failed", dead_letter_id=str(finding.letter_id), error=finding.problem)


def _iter_versions(letter: Any, finding: Finding) -> Iterator[Any]:
    """Yield `letter` once for each version of its payload, with `payload_start` set to that version.

    The rules run on every version, so that editing a payload does not remove any of the letter's subjects.
    """
    yield letter  # The current version. The earlier versions follow, starting with the original.
    for number in range(1, finding.edited_version or 1):
        versions = DeadLetterPayload.objects.filter(dead_letter=finding.letter_id, version=number)
        for payload in versions.values_list(select_payload(LETTER_PAYLOAD), flat=True):
            letter.payload_start = payload
            yield letter


def _run_rules(finding: Finding, letter: Any, max_cost: int) -> None:
    """Run the rules on one version of a letter's payload, and add the subjects and any problem to `finding`."""
    size = len(letter.worker_view or letter.payload_start) + len(letter.metadata_start)
    keys = expressions.list_keys(*(rule.expression for rule in finding.rules))
    view = mask_letter(letter, keys, is_shown=False)
    finding.was_unregistered = view.was_unregistered
    documents = None
    for rule in finding.rules:
        if size * estimate_growth(rule.expression) > max_cost:
            finding.problem = "too expensive"
            continue
        try:
            if documents is None:
                documents = expressions.read_document(view, keys), expressions.read_unmasked_document(view, keys)
            document, unmasked_document = documents
            # Ask for one extra subject, to detect that there are too many.
            subjects = expressions.evaluate(rule, document, limit=DEFAULT_LIMITS.subjects + 1)
            finding.subjects += subjects[: DEFAULT_LIMITS.subjects]
            if len(subjects) > DEFAULT_LIMITS.subjects:
                finding.problem = "too many subjects"
            all_ids = expressions.find_ids(rule, unmasked_document)
            finding.masked_subjects.update((rule.subject_type, subject_id) for subject_id in all_ids)
            # A payload that is hidden for another reason, such as an unknown format, does not count as a problem.
            if view.payload.has_decoder_error or view.payload.is_too_large:
                finding.problem = "payload not fully read"
        # Record only the class, because the exception's message could quote the letter's contents.
        except Exception as error:
            finding.problem = type(error).__name__
