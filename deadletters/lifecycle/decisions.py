"""Find out what happens next to a letter: whether it is recovered automatically, when, and if not, why not.

The rules are SQL functions in `decide.sql` and `policies.sql`, which this module calls. `decide` only reads the
decisions, and `apply_policies` saves their effects on the letters.

The scheduler does not send a due letter itself. It adds the letter to a policy's run, where the letter waits at the
gate.
"""

import json
from collections.abc import Iterable, Sequence
from datetime import datetime
from typing import NamedTuple
from uuid import UUID

from django.forms.models import model_to_dict

from deadletters.conf import conf
from deadletters.lifecycle.rules import MAX_DELAY, MAX_WAIT
from deadletters.models import DeadLetter, Decision, DecisionKind, RecoveryPolicy
from deadletters.models.letters import LetterFacts
from deadletters.models.recovery import DeployRetry
from deadletters.schedule import is_recovery_enabled
from queues.db import fetch_all, uuid_array
from queues.store.controls import database_now

_SENT_BY_GATE = (Decision.SCHEDULED, Decision.STREAM_BLOCKED, Decision.DUPLICATE, Decision.RUN_PAUSED)
"""A due letter is added to its policy's run if it has one of these decisions. See `recovery.gate`.

`deadletters_depends_on_gate` in `decide.sql` lists the same decisions.
"""
_AFFECTED_BY_SCHEDULE = (
    *_SENT_BY_GATE,
    Decision.IN_RUN,
    Decision.IN_FLIGHT,
    Decision.AWAITS_HANDLER,
    Decision.RECOVERY_PAUSED,
)
"""The decisions that can differ if the recovery schedule is disabled."""


class LetterDecision(NamedTuple):
    """The reason why a letter waits, and the time and the policy of its next recovery.

    Attributes:
        decision: Why the letter waits.
        kind: Whether an operator needs to act.
        may_send: A run may send the letter when its turn comes. The decision is then either `IN_RUN`, or `SCHEDULED`
            with a delay that has ended.
        hold_reason: The `HoldReason` if the system holds the letter, and otherwise None.
        waits_until: When the wait ends by itself, if that is known.
        run_id: The run that will send the letter, if there is one yet.
        next_recovery_at: When the scheduler checks the letter next, or None if it does not.
        policy_id: The policy that applies, even if it is manual, or None.
        max_recoveries: The most times that the letter may be sent automatically. None if only an operator or a deploy
            can send it.
        sends_left: How many of `max_recoveries` remain.
        is_near_max_wait: A letter is held once it has waited `MAX_WAIT` for automatic recovery. True if that time is at
            most `MAX_DELAY` away, or has passed. This only selects the explanation that users see.
        deploy_retry: Whether the next deploy sends the letter and, if not, why not. This ignores `sends_left`.
    """

    letter_id: UUID
    decision: Decision
    kind: DecisionKind
    may_send: bool
    hold_reason: str | None
    waits_until: datetime | None
    run_id: UUID | None
    next_recovery_at: datetime | None
    policy_id: int | None
    policy_name: str | None
    max_recoveries: int | None
    sends_left: int | None
    is_near_max_wait: bool = False
    deploy_retry: DeployRetry = DeployRetry.OFF

    @property
    def needs_attention(self) -> bool:
        return self.kind is DecisionKind.NEEDS_ATTENTION

    @property
    def is_automatic(self) -> bool:
        return self.kind is DecisionKind.AUTOMATIC

    @property
    def is_requested(self) -> bool:
        """True if an operator has set `Disposition.RETRY_NOW`, and the scheduler has yet to start the run."""
        return self.decision is Decision.IN_RUN and self.run_id is None

    @property
    def is_recovery_scheduled(self) -> bool:
        """True if a recovery is under way, or if the letter's policy will send it. A pause does not change this."""
        if self.decision in (Decision.QUEUED, Decision.SENT, Decision.RETRYING):
            return True
        return bool(self.sends_left) and self.next_recovery_at is not None

    def is_due(self, now: datetime) -> bool:
        """Return True if the letter's retry delay has passed, so that the scheduler should add it to a recovery run."""
        return self.decision in _SENT_BY_GATE and self.next_recovery_at is not None and self.next_recovery_at <= now


def choose_policies(failures: Sequence[LetterFacts], policies: Sequence[RecoveryPolicy]) -> list[int | None]:
    """Return the ID of the policy that applies to each failure, in order, with None where no policy applies.

    `policies` is used instead of the stored policies. They need not be saved, but each must have an ID and a position.
    """
    sql = """
        SELECT p.policy_id
          FROM jsonb_array_elements(%s) WITH ORDINALITY AS failure(facts, number),
               deadletters_evaluate_policy(failure.facts, %s) p
         ORDER BY failure.number
    """
    failures_json = json.dumps([facts._asdict() for facts in failures])
    rows = fetch_all(sql, [failures_json, serialize_policies(policies)])
    return [row.policy_id for row in rows]


def decide(
    ids: Sequence[UUID], *, now: datetime, reschedule: bool = False, policies: Iterable[RecoveryPolicy] | None = None
) -> dict[UUID, LetterDecision]:
    """Return what happens next to each letter, by letter ID, without changing or locking the letters.

    Letters that are recovered or unconfirmed, or do not exist, are omitted.

    Args:
        ids: The IDs of the letters.
        now: The time at which mutes and delays are checked.
        reschedule: Compute the end of each delay again, instead of trusting `next_recovery_at`.
        policies: Policies to use instead of the stored ones, for a preview. They need not be saved. With this argument,
            automatic recovery is assumed to be switched on.
    """
    if not ids:
        return {}
    sql = """
        SELECT d.dead_letter_id, d.decision, d.may_send, d.run_id, d.next_recovery_at, e.*,
               (SELECT name FROM deadletters_recovery_policies WHERE id = e.policy_id) AS policy_name
          FROM deadletters_decide(
               %(ids)s::uuid[], %(now)s, p_reschedule => %(reschedule)s, p_policies => %(policies)s,
               p_max_age_days => %(max_age_days)s, p_is_enabled => %(is_enabled)s) d,
               jsonb_to_record(d.explanation) AS e(
               kind text, waits_until timestamptz, deploy_retry text, hold_reason text, policy_id bigint,
               max_recoveries integer, sends_left integer, due_since timestamptz)
         WHERE d.decision IS NOT NULL
    """
    params = {
        "ids": uuid_array(ids),
        "now": now,
        "reschedule": reschedule,
        "policies": None if policies is None else serialize_policies(policies),
        "max_age_days": conf().deploy_retry_days,
    }
    # Save a query by assuming that automatic recovery is switched on, as it usually is. Check that assumption only
    # if one of the resulting decisions depends on it.
    rows = fetch_all(sql, {**params, "is_enabled": True})
    depends_on_schedule = policies is None and any(row.decision in _AFFECTED_BY_SCHEDULE for row in rows)
    if depends_on_schedule and not is_recovery_enabled():
        rows = fetch_all(sql, {**params, "is_enabled": False})
    return {
        row.dead_letter_id: LetterDecision(
            letter_id=row.dead_letter_id,
            decision=Decision(row.decision),
            kind=DecisionKind(row.kind),
            may_send=row.may_send,
            hold_reason=row.hold_reason,
            waits_until=row.waits_until,
            run_id=row.run_id,
            next_recovery_at=row.next_recovery_at,
            policy_id=row.policy_id,
            policy_name=row.policy_name,
            max_recoveries=row.max_recoveries,
            sends_left=row.sends_left,
            # `MAX_WAIT` counts from `due_since`, when the letter was added to its policy's run.
            is_near_max_wait=row.due_since is not None and row.due_since <= now + MAX_DELAY - MAX_WAIT,
            deploy_retry=DeployRetry(row.deploy_retry),
        )
        for row in rows
    }


def serialize_policies(policies: Iterable[RecoveryPolicy]) -> str:
    """Return policies as JSON, for the argument `p_policies` of the SQL functions."""
    return json.dumps([model_to_dict(policy) for policy in policies])


def apply_policies(ids: Sequence[UUID], *, reschedule: bool = True) -> None:
    """Update the status, hold and `next_recovery_at` of letters to match the current policies and group holds.

    The letters stay locked until the transaction ends.

    Args:
        ids: The IDs of the letters.
        reschedule: Compute the end of each delay again, instead of trusting `next_recovery_at`.
    """
    locked_ids = list(DeadLetter.objects.filter(pk__in=ids).locked().values_list("pk", flat=True))
    if locked_ids:
        sql = "SELECT deadletters_apply_policies(%s::uuid[], %s, %s)"
        fetch_all(sql, [uuid_array(locked_ids), database_now(), reschedule])
