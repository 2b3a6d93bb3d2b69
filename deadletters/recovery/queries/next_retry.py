"""Explain when a letter will be recovered automatically, or why it will not be."""

from dataclasses import dataclass
from datetime import datetime

from django.db.models import TextChoices
from django.utils.translation import gettext_lazy as _

from deadletters.models import DeadLetter, Disposition, ItemState, RecoveryItem, RecoveryStatus, RunState
from deadletters.policies import decisions
from deadletters.policies.rules import Policy
from deadletters.recovery import missing_handlers, scheduler
from queues.core.outcomes import Cause


class RetryState(TextChoices):
    """The reason for a letter's next automatic retry, or for the lack of one."""

    SCHEDULED = "scheduled", _("An automatic retry is scheduled.")
    DUE = "due", _("An automatic retry is due. It starts with the scheduler's next scan.")
    IN_RUN = "in_run", _("Waiting for its turn in a recovery run.")
    SUSPENDED = "suspended", _("Automatic retries are suspended because recovered letters keep failing.")
    AWAITS_BUILD = "awaits_build", _("No automatic retry until the awaited build is deployed.")
    AWAITS_LETTER_COUNT = "awaits_letter_count", _("No automatic retry while the letter's group is muted.")
    AWAITS_HANDLER = "awaits_handler", _("Retried automatically when a worker handles this message type.")
    HELD = "held", _("No automatic retry while the letter is held.")
    GROUP_HELD = "group_held", _("No automatic retry while the letter's group is held.")
    GIVEN_UP = "given_up", _("No automatic retry. Reopen the letter to recover it.")
    MANUAL = "manual", _("No automatic retry: the recovery policy leaves this kind of failure to an operator.")
    EXHAUSTED = "exhausted", _("No automatic retry: all retries that the recovery policy allows have been used.")
    UNSUPPORTED = "unsupported", _("No automatic retry: letters from this source cannot be recovered here.")
    UNSCHEDULED = "unscheduled", _("No automatic retry is scheduled.")


@dataclass(frozen=True, kw_only=True)
class NextRetry:
    """A letter's retry state under its policy. If the retry is scheduled, `at` is its earliest time."""

    state: RetryState
    policy: Policy
    at: datetime | None = None


def get_next_retry(letter: DeadLetter, *, now: datetime) -> NextRetry | None:
    """Return what the scheduler will do with a letter, or None if it has already been sent.

    The conditions follow `policies.rules.decide`. Replays on a new build are not predicted.
    """
    if letter.recovery_status in (RecoveryStatus.RECOVERING, RecoveryStatus.RECOVERED, RecoveryStatus.REDELIVERED):
        return None
    candidate = next(iter(decisions.load_candidates([letter.pk])), None)
    if candidate is None:  # Purged after the letter was loaded.
        return None
    current, policy = candidate.state, candidate.find_policy(decisions.load_policies())
    is_exhausted = current.recovery_attempts >= policy.max_recoveries
    waiting_items = RecoveryItem.objects.filter(
        dead_letter_id=letter.pk, state=ItemState.WAITING, run__state__in=[RunState.RUNNING, RunState.PAUSED]
    )

    if current.status == RecoveryStatus.PERMANENTLY_FAILED:
        state = RetryState.GIVEN_UP
    elif waiting_items.exists():
        state = RetryState.IN_RUN
    elif current.is_group_held:
        state = RetryState.GROUP_HELD
    elif current.status == RecoveryStatus.HELD:
        state = RetryState.HELD
        if current.disposition == Disposition.NONE and policy.automatic and is_exhausted:  # Held by the policy.
            state = RetryState.EXHAUSTED if policy.max_recoveries else RetryState.MANUAL
    elif not current.has_known_source:
        state = RetryState.UNSUPPORTED
    elif current.disposition == Disposition.RETRY_NOW:
        state = RetryState.DUE
    elif letter.cause == Cause.NO_HANDLER and not policy.automatic:
        has_retries = current.recovery_attempts < missing_handlers.MAX_RECOVERIES
        state = RetryState.AWAITS_HANDLER if has_retries else RetryState.EXHAUSTED
    elif not policy.automatic or not policy.max_recoveries:
        state = RetryState.MANUAL
    elif is_exhausted:
        state = RetryState.EXHAUSTED
    elif current.awaits_generation:
        state = RetryState.AWAITS_BUILD
    elif current.awaits_letter_count:
        state = RetryState.AWAITS_LETTER_COUNT
    elif current.next_recovery_at is None:
        state = RetryState.UNSCHEDULED
    else:
        due_at = max(current.next_recovery_at, current.muted_until or current.next_recovery_at)
        suspended_until = scheduler.get_status(now).until
        if suspended_until and suspended_until > due_at:
            return NextRetry(state=RetryState.SUSPENDED, policy=policy)
        if due_at > now:
            return NextRetry(state=RetryState.SCHEDULED, policy=policy, at=due_at)
        state = RetryState.DUE
    return NextRetry(state=state, policy=policy)
