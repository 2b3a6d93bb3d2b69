"""Load the inputs of `rules.decide` and save its results."""

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, fields
from datetime import datetime, timedelta
from uuid import UUID

from django.db import connection

from deadletters.models import ExhaustedAction, RecoveryPolicy
from deadletters.policies.rules import Decision, LetterState, Policy, get_policy, next_check_time
from queues.models import Source


@dataclass(frozen=True, kw_only=True)
class Candidate:
    """A letter that is considered for an automatic action."""

    dead_letter_id: UUID
    row_version: int
    cause: str | None
    failure_reason: int
    dead_lettered_at: datetime
    group_id: UUID | None
    state: LetterState

    @property
    def jitter(self) -> float:
        """A number in [0, 1), derived from the id so that every check computes the same cooldown."""
        return self.dead_letter_id.int % 2**32 / 2**32

    def find_policy(self, policies: Iterable[Policy]) -> Policy:
        return get_policy(self.cause, self.failure_reason, policies)

    def next_check_time(self, policy: Policy, now: datetime) -> datetime:
        return next_check_time(self.state, policy, dead_lettered_at=self.dead_lettered_at, jitter=self.jitter, now=now)


@dataclass(frozen=True, kw_only=True)
class LetterDecision:
    """A decision to save, with the time of the letter's next check."""

    letter: Candidate
    decision: Decision
    next_recovery_at: datetime | None = None


def load_policies() -> Sequence[Policy]:
    """Return all stored policies."""
    return [to_policy(row) for row in RecoveryPolicy.objects.all()]


def to_policy(row: RecoveryPolicy) -> Policy:
    """Return an immutable copy of a policy row."""
    return Policy(
        name=row.name,
        cause=row.cause,
        reason=row.failure_reason,
        automatic=row.is_automatic,
        max_recoveries=row.max_recoveries,
        cooldown=timedelta(seconds=row.cooldown_seconds),
        exhausted_action=ExhaustedAction(row.exhausted_action),
    )


# The column names match the fields of Candidate and LetterState.
_CANDIDATES_SQL = """
SELECT l.dead_letter_id, l.row_version, l.cause, l.failure_reason, l.dead_lettered_at, f.group_id,
       l.recovery_status AS status, l.operator_disposition AS disposition, l.recovery_attempts, l.next_recovery_at,
       greatest(l.muted_until, g.muted_until) AS muted_until,
       EXISTS (SELECT FROM (VALUES (l.muted_until_generation), (g.muted_until_generation),
                                   (CASE g.state WHEN 'fixed' THEN g.fixed_in_generation END)) AS awaited(build)
                WHERE awaited.build <> ''
                  AND NOT EXISTS (SELECT FROM deadletters_generations n WHERE n.build = awaited.build)
       ) AS awaits_generation,
       coalesce(g.muted_until_count > g.letters, false) AS awaits_letter_count,
       CASE WHEN l.held_by_group IS NOT NULL THEN coalesce(holder.operator_disposition = 2, false)
            ELSE coalesce(g.operator_disposition = 2, false)
                 AND coalesce(l.decided_at < greatest(g.held_at, l.dead_lettered_at), true) END AS is_group_held,
       l.held_by_group IS NOT NULL AS is_held_by_group,
       coalesce(l.decided_at > l.dead_lettered_at, false) AS is_reopened,
       CASE WHEN l.origin IS NULL THEN l.source_table = ANY (%s) ELSE l.destination IS NOT NULL END AS has_known_source
  FROM wh_dead_letters l
  LEFT JOIN deadletters_group_fingerprints f
         ON f.fingerprint = l.error_fingerprint AND f.version = l.error_fingerprint_version
  LEFT JOIN deadletters_failure_groups g ON g.group_id = f.group_id
  LEFT JOIN deadletters_failure_groups holder ON holder.group_id = l.held_by_group
 WHERE l.dead_letter_id = ANY (%s)
 ORDER BY l.dead_letter_id
"""


def load_candidates(ids: Sequence[UUID]) -> Sequence[Candidate]:
    """Load letters with the state of their groups, ordered by id. Takes no locks."""
    with connection.cursor() as cursor:
        cursor.execute(_CANDIDATES_SQL, [Source.values, list(ids)])
        columns = [column.name for column in cursor.description]
        rows = [dict(zip(columns, row, strict=True)) for row in cursor.fetchall()]
    candidates = []
    for row in rows:
        state = LetterState(**{field.name: row.pop(field.name) for field in fields(LetterState)})
        candidates.append(Candidate(state=state, **row))
    return candidates


def save_decisions(decisions: Sequence[LetterDecision]) -> Mapping[UUID, str]:
    """Save decisions, except for letters that changed after they were loaded. See `sql/schedule.sql`.

    Returns:
        The saved decisions, by letter id.
    """
    if not decisions:
        return {}
    rows = [
        {
            "dead_letter_id": entry.letter.dead_letter_id,
            "row_version": entry.letter.row_version,
            "decision": entry.decision,
            "next_recovery_at": entry.next_recovery_at,
            "group_id": entry.letter.group_id,
        }
        for entry in decisions
    ]
    with connection.cursor() as cursor:
        cursor.execute("SELECT * FROM deadletters_write_recovery_decisions(%s)", [json.dumps(rows, default=str)])
        return dict(cursor.fetchall())
