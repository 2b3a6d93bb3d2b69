"""Bringing open letters in line with a policy or a group that changed, and new letters of held groups with their group.

A pass is a row that is written with the change; whoever steps it goes on where the last one ended.
"""

import time
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from uuid import UUID

from django.db import transaction
from django.db.models import F

from deadletters.core import wakeups
from deadletters.models import PolicyUpdateJob
from deadletters.policies import decisions, queries
from deadletters.policies.decisions import Candidate, LetterDecision
from deadletters.policies.rules import Decision, Disposition, Policy, decide, next_check_time, policy_for
from queues.store.controls import database_now

BATCH_ROWS = 1_000
"""Letters that one transaction looks at."""
LATELY = timedelta(minutes=15)
"""New letters of held groups are looked for among those that died since."""
HELD_GROUPS = 1_000


def enqueue_policy_update(cause: str, reason: int | None) -> None:
    """Ask for a pass over the open letters of a policy; to be called in the transaction that changes it."""
    PolicyUpdateJob.objects.create(cause=cause, failure_reason=reason)
    wakeups.wake_scheduler()


def enqueue_group_update(group_id: UUID) -> None:
    """Ask for a pass over the open letters of a group, and begin with it; call it in the transaction of the change."""
    asked = PolicyUpdateJob.objects.create(group_id=group_id)
    _go_on(PolicyUpdateJob.objects.get(pk=asked.pk))
    wakeups.wake_scheduler()


@dataclass(frozen=True, kw_only=True)
class ScanResult:
    """How many letters were looked at, and whether the time was up before all were."""

    looked_at: int
    more: bool


def process_updates(*, seconds: float) -> ScanResult:
    """Hold what died lately in held groups, then go on with passes, for about so long."""
    until = time.monotonic() + seconds
    looked_at = 0
    for one in (_hold_new_letters, _step_once):
        while (batch := one()) is not None:
            looked_at += batch
            if time.monotonic() >= until:
                return ScanResult(looked_at=looked_at, more=True)
    return ScanResult(looked_at=looked_at, more=False)


@transaction.atomic
def _hold_new_letters() -> int | None:
    """Hold what died lately in groups that are held; None: nothing did."""
    found = queries.new_in_held_groups(within=LATELY, groups=HELD_GROUPS, limit=BATCH_ROWS)
    return apply_policies(found) if found else None


@transaction.atomic
def _step_once() -> int | None:
    """Look at one batch of a pass, those of groups first; None: there is no pass, or others are at all of them."""
    waiting = PolicyUpdateJob.objects.select_for_update(skip_locked=True)
    found = waiting.order_by(F("group_id").asc(nulls_last=True), "id").first()
    return None if found is None else _go_on(found)


def _go_on(found: PolicyUpdateJob) -> int:
    if found.group_id is not None and (left := queries.held_after_their_group(found.group_id, BATCH_ROWS)):
        return apply_policies(left)
    part = _part_of(found)
    if part.last is None:
        PolicyUpdateJob.objects.filter(pk=found.pk).delete()
        return 0
    cursor_at, cursor_id = part.last
    PolicyUpdateJob.objects.filter(pk=found.pk).update(cursor_at=cursor_at, cursor_id=cursor_id)
    return apply_policies(part.ids)


def _part_of(found: PolicyUpdateJob) -> queries.Part:
    after = (found.cursor_at, found.cursor_id) if found.cursor_at and found.cursor_id else None
    if found.group_id is not None:
        return queries.not_ended_of(found.group_id, after=after, limit=BATCH_ROWS)
    return queries.open_of(found.cause or "", found.failure_reason, after=after, limit=BATCH_ROWS)


def apply_policies(ids: Sequence[UUID]) -> int:
    """Bring letters in line with their groups and policies as they are now; return how many were looked at.

    What a person decided about a letter itself stays. Locks the letters for the caller's transaction.
    """
    if not ids:
        return 0
    decisions.lock(ids)
    policies, now = decisions.policies(), database_now()
    decided = (aligned(letter, policies, now) for letter in decisions.load_candidates(ids))
    decisions.save_decisions([one for one in decided if one is not None])
    return len(ids)


def aligned(letter: Candidate, policies: Iterable[Policy], now: datetime) -> LetterDecision | None:
    """Return what is to be written of a letter so that it is as its group and policy have it; None: nothing."""
    policy = policy_for(letter.cause, letter.reason, policies)
    next_at = next_check_time(letter.facts, policy, died_at=letter.died_at, spread=letter.spread, now=now)
    decision = decide(replace(letter.facts, next_recovery_at=next_at), policy, now=now)
    match decision:
        case Decision.DUE | Decision.WAIT:
            is_so = letter.facts.next_recovery_at == next_at or letter.facts.disposition != Disposition.NONE
            return None if is_so else LetterDecision(letter=letter, decision=decision, next_recovery_at=next_at)
        case Decision.NEVER:
            is_so = letter.facts.next_recovery_at is None
            return None if is_so else LetterDecision(letter=letter, decision=decision)
        case Decision.GROUP_RELEASE:
            return LetterDecision(
                letter=letter, decision=decision, next_recovery_at=next_at if policy.automatic else None
            )
        case _:
            return LetterDecision(letter=letter, decision=decision)
