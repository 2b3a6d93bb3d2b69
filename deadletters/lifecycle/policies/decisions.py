"""Call the rules of automatic recovery, which are in `policies.sql`."""

import json
from collections.abc import Iterable, Sequence
from datetime import datetime
from typing import NamedTuple
from uuid import UUID

from django.forms.models import model_to_dict

from deadletters.lifecycle.rules import Decision
from deadletters.models import DeadLetter, RecoveryPolicy
from queues.db import fetch_all, uuid_array
from queues.store.controls import database_now


class LetterDecision(NamedTuple):
    """The decision for one letter.

    Attributes:
        waits_until: When the wait ends by itself, if that is known.
        next_recovery_at: When the scheduler checks the letter next, or None if it does not.
        policy_id: The policy that applies, even if it is manual, or None.
        max_recoveries: The limit of the letter's policy, or None if it has no automatic policy.
        is_exhausted: The letter has reached that limit.
    """

    decision: Decision
    waits_until: datetime | None
    next_recovery_at: datetime | None
    policy_id: int | None
    max_recoveries: int | None
    is_exhausted: bool


class FailureKind(NamedTuple):
    """The fields of a letter by which its policy is chosen."""

    source_table: str
    message_type: str
    cause: str | None
    failure_reason: int | None
    source_reason: str | None = None
    error_class: str | None = ""
    error_code: str | None = ""


def choose_policies(kinds: Iterable[FailureKind], policies: Sequence[RecoveryPolicy]) -> list[RecoveryPolicy]:
    """Return those of the policies that apply to at least one of the failures. One of them may lack an ID."""
    sql = """
        SELECT p.policy_id FROM jsonb_populate_recordset(NULL::wh_dead_letters, %s) l, deadletters_get_policy(l, %s) p
         WHERE NOT p.awaits_error
    """
    rows = fetch_all(sql, [json.dumps([kind._asdict() for kind in kinds]), _serialize(policies)])
    chosen_ids = {row.policy_id for row in rows}
    return [policy for policy in policies if policy.pk in chosen_ids]


def decide(
    ids: Sequence[UUID], *, now: datetime, reschedule: bool = False, policies: Iterable[RecoveryPolicy] | None = None
) -> dict[UUID, LetterDecision]:
    """Return the decisions for letters, without changing or locking them. Letters that do not exist are omitted.

    Args:
        ids: The letters.
        now: The time at which mutes and cooldowns are checked.
        reschedule: Compute the end of each cooldown again, instead of trusting `next_recovery_at`.
        policies: Policies, which need not be saved, to use instead of the stored ones.
    """
    policies_json = None if policies is None else _serialize(policies)
    rows = fetch_all(
        "SELECT dead_letter_id, decision, waits_until, next_recovery_at, policy_id, max_recoveries, is_exhausted"
        " FROM deadletters_decide(%s::uuid[], %s, %s, %s)",
        [uuid_array(ids), now, reschedule, policies_json],
    )
    return {
        row.dead_letter_id: LetterDecision(
            decision=Decision(row.decision),
            waits_until=row.waits_until,
            next_recovery_at=row.next_recovery_at,
            policy_id=row.policy_id,
            max_recoveries=row.max_recoveries,
            is_exhausted=row.is_exhausted,
        )
        for row in rows
    }


def _serialize(policies: Iterable[RecoveryPolicy]) -> str:
    return json.dumps([model_to_dict(policy) for policy in policies])


def apply_policies(ids: Sequence[UUID], *, reschedule: bool = True) -> None:
    """Save the decisions for letters, and lock the letters until the transaction ends. See `decide`."""
    if locked := list(DeadLetter.objects.filter(pk__in=ids).locked().values_list("pk", flat=True)):
        sql = "SELECT deadletters_apply_policies(%s::uuid[], %s, %s)"
        fetch_all(sql, [uuid_array(locked), database_now(), reschedule])
