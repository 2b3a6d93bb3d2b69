"""Explain why a letter is waiting, and what ends the wait. Its page, the API and the commands all show `get_wait`."""

from dataclasses import dataclass
from datetime import datetime

from deadletters.lifecycle import Decision
from deadletters.models import DeadLetter, ItemState, RecoveryItem, RecoveryPolicy, RunState
from deadletters.models.groups import UNTIL_UNMUTED
from deadletters.policies.decisions import decide
from deadletters.recovery import scheduler
from deadletters.recovery.queries.runs import get_retry_errors
from queues.db import fetch_value

_SCHEDULED = (Decision.SCHEDULED, Decision.DUE)
_BY_POLICY = (*_SCHEDULED, Decision.MANUAL, Decision.NO_RETRIES_LEFT, Decision.EXHAUSTED)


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
    waiting_items = RecoveryItem.objects.filter(
        dead_letter_id=letter.pk,
        row_version=letter.row_version,  # A run skips a letter that has changed.
        state=ItemState.WAITING,
        run__state__in=[RunState.RUNNING, RunState.PAUSED],
    )
    if waiting_items.exists():
        return LetterWait(decision=Decision.IN_RUN)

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
