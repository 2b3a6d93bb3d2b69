"""Explain when a letter will be recovered automatically, or why it will not be."""

from dataclasses import dataclass
from datetime import datetime

from django.db.models import TextChoices
from django.utils.translation import gettext_lazy as _

from deadletters.models import (
    DeadLetter,
    Disposition,
    ItemState,
    RecoveryItem,
    RecoveryPolicy,
    RecoveryStatus,
    RunState,
)
from deadletters.models.groups import UNTIL_UNMUTED
from deadletters.policies.decisions import Decision, decide
from deadletters.recovery import missing_handlers, scheduler


class RetryState(TextChoices):
    """The reason for a letter's next automatic retry, or for the lack of one."""

    SCHEDULED = "scheduled", _("An automatic retry is scheduled.")
    DUE = "due", _("An automatic retry is due. It starts with the scheduler's next scan.")
    IN_RUN = "in_run", _("Waiting for its turn in a recovery run.")
    SUSPENDED = "suspended", _("Automatic retries are suspended because recovered letters keep failing.")
    AWAITS_BUILD = "awaits_build", _("No automatic retry until the awaited build is deployed.")
    MUTED = "muted", _("No automatic retry until the letter or its group is unmuted.")
    AWAITS_HANDLER = "awaits_handler", _("Retried automatically when a worker handles this message type.")
    HELD = "held", _("No automatic retry while the letter is held.")
    GROUP_HELD = "group_held", _("No automatic retry while the letter's group is held.")
    GIVEN_UP = "given_up", _("No automatic retry. Reopen the letter to recover it.")
    MANUAL = "manual", _("No automatic retry: the recovery policy leaves this kind of failure to an operator.")
    HAS_WARNINGS = "has_warnings", _("No automatic retry: the letter has a warning that an operator must read first.")
    LINKED_TASK = "linked_task", _("No automatic retry: each linked task needs an automatic policy too.")
    EXHAUSTED = "exhausted", _("No automatic retry: all retries that the recovery policy allows have been used.")
    REFUSED = "refused", _("No automatic retry. Remove the cause, and then recover the letter.")
    UNSUPPORTED = "unsupported", _("No automatic retry: letters from this source cannot be recovered here.")
    UNSCHEDULED = "unscheduled", _("No automatic retry is scheduled.")


_STATE_BY_DECISION = {
    Decision.REQUESTED: RetryState.DUE,
    Decision.AWAITS_BUILD: RetryState.AWAITS_BUILD,
    Decision.IN_RUN: RetryState.IN_RUN,
    Decision.HELD: RetryState.HELD,
    Decision.GROUP_HELD: RetryState.GROUP_HELD,
    Decision.GIVEN_UP: RetryState.GIVEN_UP,
    Decision.MANUAL: RetryState.MANUAL,
    Decision.REFUSED: RetryState.REFUSED,
    Decision.LINKED_TASK: RetryState.LINKED_TASK,
    Decision.UNSUPPORTED: RetryState.UNSUPPORTED,
}
_POLICY_STATES = (RetryState.SCHEDULED, RetryState.DUE, RetryState.SUSPENDED, RetryState.MANUAL, RetryState.EXHAUSTED)


@dataclass(frozen=True, kw_only=True)
class NextRetry:
    """A letter's retry state.

    Attributes:
        at: The earliest time of a scheduled retry.
        limit: The policy's limit, if a retry is scheduled.
        policy: The letter's policy, if the state follows from it.
    """

    state: RetryState
    at: datetime | None = None
    limit: int | None = None
    policy: RecoveryPolicy | None = None


def get_next_retry(letter: DeadLetter, *, now: datetime) -> NextRetry | None:  # noqa: C901 - one branch per state
    """Return what the scheduler will do with a letter, or None if it has already been sent.

    Build retries are not predicted.
    """
    if letter.recovery_status == RecoveryStatus.PERMANENTLY_FAILED:
        return NextRetry(state=RetryState.GIVEN_UP)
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
        state = RetryState.IN_RUN
    elif row.decision is Decision.HAS_WARNINGS:
        state = RetryState.HAS_WARNINGS
    elif row.decision is Decision.AWAITS_HANDLER:
        has_retries = letter.recovery_attempts < missing_handlers.MAX_RECOVERIES
        state = RetryState.AWAITS_HANDLER if has_retries else RetryState.EXHAUSTED
    elif row.is_exhausted and letter.operator_disposition == Disposition.NONE and row.decision != Decision.GROUP_HELD:
        state = RetryState.EXHAUSTED if row.max_recoveries else RetryState.MANUAL
    elif row.decision in _STATE_BY_DECISION:
        state = _STATE_BY_DECISION[row.decision]
    elif row.decision is Decision.MUTED and row.next_recovery_at and row.next_recovery_at >= UNTIL_UNMUTED:
        state = RetryState.MUTED
    elif letter.next_recovery_at is None or row.next_recovery_at is None:
        state = RetryState.UNSCHEDULED
    elif (until := scheduler.get_status(now, letter.source_table).until) and until > row.next_recovery_at:
        state = RetryState.SUSPENDED
    elif row.next_recovery_at <= now:
        state = RetryState.DUE
    else:
        state = RetryState.SCHEDULED

    policy = None
    if row.policy_id and state in _POLICY_STATES and row.decision not in (Decision.REQUESTED, Decision.AWAITS_HANDLER):
        policy = RecoveryPolicy.objects.filter(pk=row.policy_id).first()
    if state is RetryState.SCHEDULED:
        return NextRetry(state=state, at=row.next_recovery_at, limit=row.max_recoveries, policy=policy)
    return NextRetry(state=state, policy=policy)
