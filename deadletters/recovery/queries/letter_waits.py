"""Explain why a letter is waiting, and what ends the wait. Its page, the API and the commands all show `get_wait`."""

from dataclasses import dataclass
from datetime import datetime

from deadletters.core.schedule import is_recovery_enabled
from deadletters.lifecycle import Decision
from deadletters.models import DeadLetter, ItemState, RecoveryItem, RecoveryPolicy
from deadletters.models.groups import UNTIL_UNMUTED
from deadletters.policies.decisions import decide
from deadletters.recovery import scheduler
from deadletters.recovery.queries.runs import get_retry_errors
from queues.db import fetch_value

_SCHEDULED = (Decision.SCHEDULED, Decision.DUE)
_BY_POLICY = (*_SCHEDULED, Decision.MANUAL, Decision.NO_RETRIES_LEFT, Decision.EXHAUSTED)

_IS_IN_RUN_SQL = """
SELECT EXISTS (
       SELECT FROM deadletters_recovery_items i JOIN deadletters_recovery_runs r USING (run_id)
        CROSS JOIN LATERAL deadletters_get_rejection(
              i.dead_letter_id, i.cycle, i.row_version, r.plan @> '{"include_held": true}', r.confirmed_at, r.kind,
              r.generation, %(now)s) c
        WHERE i.dead_letter_id = %(letter)s AND i.state = 'waiting' AND r.state IN ('running', 'paused')
          AND c.rejection IS NULL)
"""


@dataclass(frozen=True, kw_only=True)
class LetterWait:
    """The reason for which a letter waits.

    Attributes:
        until: When the wait ends by itself, if that is known.
        policy: The letter's policy, if the wait follows from it.
        error: The masked error after which a recovery is retrying.
    """

    decision: Decision
    until: datetime | None = None
    policy: RecoveryPolicy | None = None
    error: str = ""


def get_wait(letter: DeadLetter, *, now: datetime) -> LetterWait | None:
    """Return the decision on which the scheduler acts, or None for a recovered or redelivered letter.

    The scheduler also leaves a letter to its run, and obeys its circuit breaker. Build retries are not predicted.
    """
    row = decide([letter.pk], now=now).get(letter.pk)
    if row is None or row.decision is Decision.INACTIVE:
        return None
    # The first query is much cheaper to plan.
    has_item = RecoveryItem.objects.filter(dead_letter_id=letter.pk, state=ItemState.WAITING).exists()
    if has_item and fetch_value(_IS_IN_RUN_SQL, {"letter": letter.pk, "now": now}):
        return LetterWait(decision=Decision.IN_RUN)
    if row.decision in (*_SCHEDULED, Decision.AWAITS_HANDLER) and not is_recovery_enabled():
        return LetterWait(decision=Decision.SCHEDULE_DISABLED)

    policy = None
    if row.policy_id and row.decision in _BY_POLICY:
        policy = RecoveryPolicy.objects.filter(pk=row.policy_id).first()
    if row.decision in _SCHEDULED:
        if letter.next_recovery_at is None:
            return LetterWait(decision=Decision.UNSCHEDULED)
        suspended_until = scheduler.get_status(now, letter.source_table).until
        if suspended_until and suspended_until > letter.next_recovery_at:
            return LetterWait(decision=Decision.SUSPENDED, until=suspended_until, policy=policy)
    until = row.waits_until if row.waits_until and row.waits_until < UNTIL_UNMUTED else None
    errors = get_retry_errors([letter.pk]) if row.decision is Decision.RETRYING else {}
    return LetterWait(decision=row.decision, until=until, policy=policy, error=errors.get(letter.pk, ""))


def get_eta(letter: DeadLetter) -> datetime | None:
    """Return the future time for which the sender has scheduled a letter's task, and until which a recovery waits."""
    sql = """
        SELECT deadletters_get_eta(dead_letter_id, metadata, origin, envelope, now())
          FROM wh_dead_letters WHERE dead_letter_id = %s
    """
    eta: datetime | None = fetch_value(sql, [letter.pk]) if letter.is_celery_task else None
    return eta
