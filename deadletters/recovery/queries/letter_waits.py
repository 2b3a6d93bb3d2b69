"""Explain why a letter has not been recovered yet, and what will end its wait.

`lifecycle.decisions.decide` applies the rules of automatic recovery to a letter, and returns a
`LetterDecision`. `get_wait` adds the details that a user needs to understand that decision, such as a sentence to
display.
"""

from dataclasses import dataclass
from datetime import datetime
from uuid import UUID

from django.db.models import Exists, OuterRef

from deadletters.contents.errors.error_lines import mask_error_line
from deadletters.groups.queries.unfinished import is_letter_overdue
from deadletters.letters.queries.detail import get_secrets
from deadletters.letters.queries.sentences import describe_waits
from deadletters.lifecycle.decisions import LetterDecision, decide
from deadletters.live_queues.queries.obstacles import describe_recovery_obstacle
from deadletters.models import DeadLetter, Decision, DecisionKind, RecoveryItem, RecoveryRun, RecoveryStatus, RunKind
from deadletters.models.recovery import DeployRetry
from deadletters.recovery.queries.runs import read_retry_errors
from queues.db import fetch_value

_NOT_BY_POLICY = (Decision.IN_RUN, Decision.GIVEN_UP)
"""The decisions that an operator's action or a deploy has caused, rather than the letter's policy."""


@dataclass(frozen=True, kw_only=True)
class LetterWait:
    """The reason why a letter is waiting, with the details to show to a user.

    The attributes that are not listed here are copied from `LetterDecision`, which documents them.

    Attributes:
        sentence: Why the letter waits, and what happens next. Masked plain text.
        until: When the wait ends by itself, if that is known.
        policy_id: The letter's policy, or None if no policy explains the wait.
        earlier_letter_id: The earlier letter that blocks this letter's stream, if that is the reason for the wait.
        error: The masked error of the last attempt, while the letter's recovery is being retried. Otherwise "".
        started_by: The user whose manual recovery is under way, or "". Not masked.
        is_overdue: The letter is being recovered, but that is taking so long that its group needs attention.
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
    is_overdue: bool

    @property
    def sends(self) -> int:
        """How many of the automatic recoveries that the policy allows (`max_recoveries`) have been used."""
        return (self.max_recoveries or 0) - (self.sends_left or 0)


def get_wait(letter: DeadLetter, *, now: datetime, with_error: bool = True) -> LetterWait | None:
    """Return the reason why a letter is still waiting to be recovered.

    Return None if the letter is recovered, or unconfirmed (delivered to a consumer that does not report results).

    Pass `with_error=False` to leave the result's `error` empty. This is faster, because masking the secrets in an error
    requires reading the letter's payload.
    """
    letter_decision = decide([letter.pk], now=now).get(letter.pk)
    if letter_decision is None:
        return None
    # Only an automatic policy has a `max_recoveries`. A manual policy is recognised by the decision `MANUAL` instead.
    has_policy = letter_decision.max_recoveries is not None or letter_decision.decision is Decision.MANUAL
    is_explained_by_policy = has_policy and letter_decision.decision not in _NOT_BY_POLICY
    earlier_letter_id = None
    if letter_decision.decision is Decision.STREAM_BLOCKED:
        earlier_letter_id = fetch_value("SELECT deadletters_get_earlier_letter(%s)", [letter.pk])
    # `RETRYING` means that the letter was sent, and its message has failed an attempt but will be tried again.
    needs_error = with_error and letter_decision.decision is Decision.RETRYING
    errors = read_retry_errors([letter.pk]) if needs_error else {}
    return LetterWait(
        decision=letter_decision.decision,
        kind=letter_decision.kind,
        sentence=describe_wait(letter, letter_decision),
        until=letter_decision.waits_until,
        run_id=letter_decision.run_id,
        policy_id=letter_decision.policy_id if is_explained_by_policy else None,
        max_recoveries=letter_decision.max_recoveries,
        sends_left=letter_decision.sends_left,
        deploy_retry=letter_decision.deploy_retry,
        earlier_letter_id=earlier_letter_id,
        error=mask_error_line(get_secrets(letter).hide(errors[letter.pk])) if errors else "",
        started_by=_get_manual_actor(letter, letter_decision) if letter_decision.kind is DecisionKind.AUTOMATIC else "",
        is_overdue=letter_decision.is_automatic and is_letter_overdue(letter.pk, now=now),
    )


def describe_wait(letter: DeadLetter, letter_decision: LetterDecision) -> str:
    """Return the sentence of `describe_waits` for one letter, with anything that holds up its queued recovery."""
    sentence = describe_waits([letter_decision])[letter.pk]
    if letter_decision.decision in (Decision.QUEUED, Decision.RETRYING):
        return f"{sentence} {describe_recovery_obstacle(letter)}".rstrip()
    return sentence


def _get_manual_actor(letter: DeadLetter, letter_decision: LetterDecision) -> str:
    """Return the name of the user who is recovering the letter, either directly or through a run.

    Return "" if a policy or a deploy is recovering the letter.
    """
    if letter.recovery_status == RecoveryStatus.RECOVERING:
        # The letter has been sent. Its latest occurrence (failure) records the sender. Leave out automatic recoveries:
        # those that count towards a policy's limit (`is_recovery_counted`), and those of an automatic run.
        automatic_items = RecoveryItem.objects.filter(pk=OuterRef("recovery_item_id")).exclude(run__kind=RunKind.MANUAL)
        latest_failure = letter.occurrences.filter(number=letter.occurrence_count, is_recovery_counted=False)
        recovered_manually = latest_failure.exclude(Exists(automatic_items))
        return recovered_manually.values_list("recovery_actor", flat=True).first() or ""
    # The letter has not been sent yet, but may be waiting in a user's run.
    if letter_decision.run_id is None:
        return ""
    manual_run = RecoveryRun.objects.filter(pk=letter_decision.run_id, kind=RunKind.MANUAL)
    return manual_run.values_list("actor", flat=True).first() or ""


def get_eta(letter: DeadLetter) -> datetime | None:
    """Return the future time for which a letter's Celery task is scheduled (its ETA). Return None if there is none.

    By default, a recovery of the letter waits until that time.
    """
    sql = """
        SELECT deadletters_get_eta(dead_letter_id, metadata, origin, envelope, now())
          FROM wh_dead_letters WHERE dead_letter_id = %s
    """
    eta: datetime | None = fetch_value(sql, [letter.pk]) if letter.is_celery_task else None
    return eta
