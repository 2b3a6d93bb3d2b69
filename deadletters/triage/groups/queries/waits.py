"""Count why the unfinished letters of groups wait, for the group page and alerts.

A group can have a million letters, so not all are examined. An index sorts them into kinds by `WAIT_KEY_SQL`. The
newest and the oldest letters of every kind are examined, so that one letter which automation has left is found among
any number that it has not.
"""

from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime
from uuid import UUID

from django.utils import timezone

from deadletters.lifecycle.policies.decisions import LetterDecision, decide
from deadletters.models import Decision, DecisionKind
from deadletters.triage.groups.queries.message_types import MAX_TYPE_LENGTH
from deadletters.triage.letters.queries.sentences import describe_waits
from queues.db import fetch_all, uuid_array

SAMPLE_SIZE = 200
"""The letters that one call examines. The kinds share them, but each gets at least two."""
MAX_KINDS = 1_000
"""The kinds that are read for each fingerprint."""

_SAMPLE_SQL = """
SELECT * FROM deadletters_sample_waits(
       %(group_ids)s::uuid[], %(source)s, %(prefix)s, %(sample_size)s, %(max_kinds)s, %(max_type_length)s)
"""


@dataclass(frozen=True, kw_only=True)
class GroupWait:
    """The letters of one group, source and type that wait for the same reason.

    Attributes:
        sentence: Why the letters wait and, if they need a person, what to do. Masked plain text.
        message_type: Not masked.
        is_lower_bound: There may be more than `letters`, because not all were examined.
        until: The earliest known end of a wait. In a run, this is its start or its next canary.
        letter_id: The letter that failed last, at `last_failed_at`. `run_id` is a run in which some of them wait.
    """

    decision: Decision
    kind: DecisionKind
    sentence: str
    source: str
    message_type: str
    letters: int
    is_lower_bound: bool
    until: datetime | None
    letter_id: UUID
    last_failed_at: datetime
    run_id: UUID | None

    @property
    def needs_person(self) -> bool:
        return self.kind is DecisionKind.NEEDS_PERSON

    @property
    def is_automatic(self) -> bool:
        return self.kind is DecisionKind.AUTOMATIC


def count_waits(
    group_ids: Iterable[UUID],
    *,
    source: str | None = None,
    prefix: str = "",
    now: datetime | None = None,
    sample_size: int = SAMPLE_SIZE,
) -> dict[UUID, list[GroupWait]]:
    """Return the waits of each group: first those that need a person, and then the largest.

    Makes two queries and those of `describe_waits`, and may also read the schedule.

    Args:
        group_ids: The groups. One that has no open, held or recovering letter gets an empty list.
        source: The stored name of the only source to count.
        prefix: Count only the message types that start with this.
        now: The time at which mutes and delays are checked.
        sample_size: See `SAMPLE_SIZE`. Pass 0 if the numbers of letters do not matter.
    """
    by_group: dict[UUID, list[GroupWait]] = {group_id: [] for group_id in group_ids}
    if not by_group:
        return by_group
    params = {
        "group_ids": uuid_array(by_group),
        "source": source or "",
        "prefix": prefix,
        "sample_size": sample_size,
        "max_kinds": MAX_KINDS,
        "max_type_length": MAX_TYPE_LENGTH,
    }
    letters = {row.dead_letter_id: row for row in fetch_all(_SAMPLE_SQL, params)}
    alike = defaultdict(list)
    decisions = list(decide(list(letters), now=now or timezone.now()).values())
    sentences = describe_waits(decisions)
    for wait in decisions:
        letter = letters[wait.letter_id]
        reason = (wait.decision, wait.kind, sentences[wait.letter_id])
        alike[letter.group_id, letter.source, letter.message_type, reason].append(wait)

    for waits in sorted(alike.values(), key=lambda waits: (not waits[0].needs_person, -len(waits), waits[0].decision)):
        newest = max(waits, key=lambda wait: letters[wait.letter_id].dead_lettered_at)
        letter = letters[newest.letter_id]
        by_group[letter.group_id].append(
            GroupWait(
                decision=newest.decision,
                kind=newest.kind,
                sentence=sentences[newest.letter_id],
                source=letter.source,
                message_type=letter.message_type,
                letters=len(waits),
                is_lower_bound=any(letters[wait.letter_id].is_partial for wait in waits),
                until=_get_earliest_end(waits),
                letter_id=newest.letter_id,
                last_failed_at=letter.dead_lettered_at,
                run_id=next((wait.run_id for wait in (newest, *waits) if wait.run_id), None),
            )
        )
    return by_group


def _get_earliest_end(waits: Iterable[LetterDecision]) -> datetime | None:
    # Pages show this time as the next attempt, which the deadline of a recovery that has been sent is not.
    ends = [wait.waits_until for wait in waits if wait.waits_until and wait.decision is not Decision.SENT]
    return min(ends, default=None)
