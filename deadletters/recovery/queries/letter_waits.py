"""Explain why a letter is waiting, and what ends the wait. Its page, the API and the commands all show `get_wait`."""

from dataclasses import dataclass
from datetime import datetime

from deadletters.contents.errors.error_lines import mask_error_line
from deadletters.lifecycle.policies.waits import list_waits
from deadletters.lifecycle.rules import Decision
from deadletters.models import DeadLetter, RecoveryPolicy
from deadletters.recovery.queries.runs import read_retry_errors
from deadletters.triage.letters.queries.detail import get_secrets
from queues.db import fetch_value

_BY_POLICY = (
    *(Decision.SCHEDULED, Decision.DUE, Decision.SUSPENDED),
    *(Decision.MANUAL, Decision.NO_RETRIES_LEFT, Decision.EXHAUSTED),
)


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


def get_wait(letter: DeadLetter, *, now: datetime, with_error: bool = True) -> LetterWait | None:
    """Return why a letter waits, or None for a recovered or redelivered letter. Its error needs the payload."""
    waits = list_waits([letter.pk], now=now)
    if not waits or waits[0].decision is Decision.INACTIVE:
        return None
    wait = waits[0]
    policy = None
    if wait.policy_id and wait.decision in _BY_POLICY:
        policy = RecoveryPolicy.objects.filter(pk=wait.policy_id).first()
    errors = read_retry_errors([letter.pk]) if with_error and wait.decision is Decision.RETRYING else {}
    error = mask_error_line(get_secrets(letter).hide(errors[letter.pk])) if errors else ""
    return LetterWait(decision=wait.decision, until=wait.until, policy=policy, error=error)


def get_eta(letter: DeadLetter) -> datetime | None:
    """Return the future time for which the sender has scheduled a letter's task, and until which a recovery waits."""
    sql = """
        SELECT deadletters_get_eta(dead_letter_id, metadata, origin, envelope, now())
          FROM wh_dead_letters WHERE dead_letter_id = %s
    """
    eta: datetime | None = fetch_value(sql, [letter.pk]) if letter.is_celery_task else None
    return eta
