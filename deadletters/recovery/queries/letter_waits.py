"""Explain why a letter is waiting, and what ends the wait. Its page, the API and the commands all show `get_wait`."""

from dataclasses import dataclass
from datetime import datetime
from uuid import UUID

from django.db.models import Exists, OuterRef

from deadletters.contents.errors.error_lines import mask_error_line
from deadletters.lifecycle.policies.decisions import LetterDecision, decide
from deadletters.models import DeadLetter, Decision, DecisionKind, RecoveryItem, RecoveryRun, RecoveryStatus, RunKind
from deadletters.models.recovery import DeployRetry
from deadletters.recovery.queries.runs import read_retry_errors
from deadletters.triage.letters.queries.detail import get_secrets
from deadletters.triage.letters.queries.sentences import describe_waits
from queues.db import fetch_value

_NOT_BY_POLICY = (Decision.IN_RUN, Decision.GIVEN_UP)
"""The letter has a policy, but an operator or a build has taken over."""


@dataclass(frozen=True, kw_only=True)
class LetterWait:
    """The reason for which a letter waits. See `LetterDecision`.

    Attributes:
        sentence: Why the letter waits and, if it needs attention, what to do. Masked plain text.
        policy_id: The letter's policy, if that explains the wait.
        earlier_letter_id: The letter of its stream that has to go first.
        error: The masked error after which a recovery is retrying.
        started_by: The user whose manual recovery is under way, or "". Not masked.
    """

    decision: Decision
    kind: DecisionKind
    sentence: str
    until: datetime | None
    run_id: UUID | None
    policy_id: int | None
    max_recoveries: int | None
    sends_left: int | None
    deploy_retry: DeployRetry
    earlier_letter_id: UUID | None
    error: str
    started_by: str

    @property
    def sends(self) -> int:
        """The part of the limit that has been used."""
        return (self.max_recoveries or 0) - (self.sends_left or 0)


def get_wait(letter: DeadLetter, *, now: datetime, with_error: bool = True) -> LetterWait | None:
    """Return why a letter waits, or None for a recovered or redelivered letter. Its error needs the payload."""
    wait = decide([letter.pk], now=now).get(letter.pk)
    if wait is None:
        return None
    has_policy = wait.max_recoveries is not None or wait.decision is Decision.MANUAL
    is_explained_by_policy = has_policy and wait.decision not in _NOT_BY_POLICY
    earlier_letter_id = None
    if wait.decision is Decision.STREAM_BLOCKED:
        earlier_letter_id = fetch_value("SELECT deadletters_get_earlier_letter(%s)", [letter.pk])
    errors = read_retry_errors([letter.pk]) if with_error and wait.decision is Decision.RETRYING else {}
    return LetterWait(
        decision=wait.decision,
        kind=wait.kind,
        sentence=describe_waits([wait])[letter.pk],
        until=wait.waits_until,
        run_id=wait.run_id,
        policy_id=wait.policy_id if is_explained_by_policy else None,
        max_recoveries=wait.max_recoveries,
        sends_left=wait.sends_left,
        deploy_retry=wait.deploy_retry,
        earlier_letter_id=earlier_letter_id,
        error=mask_error_line(get_secrets(letter).hide(errors[letter.pk])) if errors else "",
        started_by=_get_manual_actor(letter, wait) if wait.kind is DecisionKind.AUTOMATIC else "",
    )


def _get_manual_actor(letter: DeadLetter, wait: LetterDecision) -> str:
    """Return the user who has sent a letter, or in whose run it waits. Return "" for a policy or a deploy."""
    if letter.recovery_status == RecoveryStatus.RECOVERING:
        automatic_items = RecoveryItem.objects.filter(pk=OuterRef("recovery_item_id")).exclude(run__kind=RunKind.MANUAL)
        latest_failure = letter.occurrences.filter(number=letter.occurrence_count, is_recovery_counted=False)
        recovered_manually = latest_failure.exclude(Exists(automatic_items))
        return recovered_manually.values_list("recovery_actor", flat=True).first() or ""
    if wait.run_id is None:
        return ""
    return RecoveryRun.objects.filter(pk=wait.run_id, kind=RunKind.MANUAL).values_list("actor", flat=True).first() or ""


def get_eta(letter: DeadLetter) -> datetime | None:
    """Return the future time for which the sender has scheduled a letter's task, and until which a recovery waits."""
    sql = """
        SELECT deadletters_get_eta(dead_letter_id, metadata, origin, envelope, now())
          FROM wh_dead_letters WHERE dead_letter_id = %s
    """
    eta: datetime | None = fetch_value(sql, [letter.pk]) if letter.is_celery_task else None
    return eta
