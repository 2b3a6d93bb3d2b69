"""Summarize what happens next to a group's unfinished letters."""

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from uuid import UUID

from deadletters.groups.queries.waits import GroupWait, count_waits
from deadletters.lifecycle import Decision
from deadletters.models import RecoveryPolicy

_SENT_BY_POLICY = (Decision.DUE, Decision.SCHEDULED, Decision.SUSPENDED, Decision.AWAITS_BUILD, Decision.IN_FLIGHT)
"""A letter in a run has a policy too, but a person may have started the run."""


@dataclass(frozen=True)
class NextStep:
    """The waits that differ only in source, type and policy. `policies` are those that will send their letters."""

    waits: Sequence[GroupWait]
    policies: Sequence[RecoveryPolicy]

    @property
    def newest(self) -> GroupWait:
        return max(self.waits, key=lambda wait: wait.last_failed_at)

    @property
    def letters(self) -> int:
        return sum(wait.letters for wait in self.waits)

    @property
    def is_lower_bound(self) -> bool:
        return any(wait.is_lower_bound for wait in self.waits)

    @property
    def until(self) -> datetime | None:
        return min((wait.until for wait in self.waits if wait.until), default=None)


def list_next_steps(group_id: UUID, *, source: str | None, now: datetime) -> list[NextStep]:
    """Return the steps that need a person, then the automatic ones, then the rest, each with the largest first."""
    waits = count_waits([group_id], source=source, now=now)[group_id]
    policies = RecoveryPolicy.objects.in_bulk(_list_policy_ids(waits))
    by_reason = defaultdict(list)
    for wait in waits:
        by_reason[wait.decision, wait.needs_person, wait.is_automatic, wait.run_id].append(wait)
    steps = [
        NextStep(alike, [policies[pk] for pk in _list_policy_ids(alike) if pk in policies])
        for alike in by_reason.values()
    ]
    return sorted(steps, key=lambda step: (not step.newest.needs_person, not step.newest.is_automatic, -step.letters))


def _list_policy_ids(waits: Sequence[GroupWait]) -> list[int]:
    return sorted(
        {wait.policy_id for wait in waits if wait.policy_id and wait.is_automatic and wait.decision in _SENT_BY_POLICY}
    )
