"""Automatic recovery rules, as pure functions.

SQL functions change the rows. The tests in `tests/db/policies` check that the SQL agrees with these rules.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from enum import StrEnum

from deadletters.models import Disposition, ExhaustedAction, RecoveryStatus
from queues.core.backoff import backoff
from queues.core.outcomes import Cause, FailureReason

MAX_COOLDOWN = timedelta(hours=24)
MUTE_CHECK_INTERVAL = timedelta(hours=1)
"""How often the scheduler checks a letter that waits for a build or for its group's letter count."""
MAX_CHECK_TIME = datetime(9998, 12, 31, tzinfo=UTC)
"""A constraint rejects later times, so without this cap one letter with a bad timestamp would fail every scan."""

# The circuit breaker; see `suspended_until`.
BREAKER_SCANS = 3
BREAKER_SHARE = 0.5
BREAKER_WINDOW = timedelta(hours=1)


_RECOVERABLE = (RecoveryStatus.PENDING, RecoveryStatus.HELD)


@dataclass(frozen=True, kw_only=True)
class Policy:
    """An immutable copy of a `RecoveryPolicy` row.

    Attributes:
        cause: The `Cause` that the policy applies to.
        reason: The `FailureReason` that it applies to, or None for any.
        max_recoveries: Maximum number of automatic recoveries of one letter.
        cooldown: The wait before the first recovery; see `cooldown_after`.
        exhausted_action: Whether to hold or give up a letter after its last recovery fails.
        automatic: If False, the scheduler leaves the letter open for an operator.
    """

    name: str
    cause: str
    reason: int | None = None
    max_recoveries: int = 0
    cooldown: timedelta = timedelta(0)
    exhausted_action: ExhaustedAction = ExhaustedAction.HOLD
    automatic: bool = True


_EXHAUSTED_DEFAULTS = (
    # name, failure reason, recoveries, cooldown in minutes, exhausted action
    ("throttled", FailureReason.THROTTLED, 3, 30, ExhaustedAction.GIVE_UP),
    ("transport failed", FailureReason.TRANSPORT_EXCEPTION, 3, 60, ExhaustedAction.GIVE_UP),
    ("transport not ready", FailureReason.TRANSPORT_NOT_READY, 3, 30, ExhaustedAction.GIVE_UP),
    ("lease expired", FailureReason.LEASE_EXPIRED, 5, 0, ExhaustedAction.GIVE_UP),
    ("attempts exhausted", FailureReason.MAX_ATTEMPTS_EXCEEDED, 1, 6 * 60, ExhaustedAction.HOLD),
    ("event not stored", FailureReason.EVENT_STORAGE_FAILURE, 0, 0, ExhaustedAction.HOLD),
    ("validation error", FailureReason.VALIDATION_ERROR, 0, 0, ExhaustedAction.HOLD),
    ("serialization error", FailureReason.SERIALIZATION_ERROR, 0, 0, ExhaustedAction.HOLD),
    ("dead-lettered by the broker", FailureReason.BROKER_DEAD_LETTER, 3, 60, ExhaustedAction.HOLD),
    ("redelivery loop", FailureReason.POISON_REDELIVERY_LOOP, 0, 0, ExhaustedAction.HOLD),
    ("any other reason", None, 1, 60, ExhaustedAction.HOLD),
)

DEFAULT_POLICIES: tuple[Policy, ...] = (
    Policy(name="terminal error", cause=Cause.TERMINAL, automatic=False),
    # Recovered when a handler appears instead of on a timer; see `recovery.missing_handlers`.
    Policy(name="no handler", cause=Cause.NO_HANDLER, automatic=False),
    Policy(name="unreadable", cause=Cause.UNREADABLE, automatic=False),
    Policy(name="too many delays", cause=Cause.DELAY_CAP, automatic=False),
    # A message that crashed one worker would crash the next.
    Policy(name="worker lost", cause=Cause.WORKER_LOST, automatic=False),
    Policy(name="dead-lettered manually", cause=Cause.OPERATOR, automatic=False),
    # Configuring a connector must not resend another system's messages unless someone asks for that.
    Policy(name="imported", cause=Cause.IMPORTED, max_recoveries=3, cooldown=timedelta(hours=1), automatic=False),
    *(
        Policy(
            name=name,
            cause=Cause.ATTEMPTS_EXHAUSTED,
            reason=reason,
            max_recoveries=recoveries,
            cooldown=timedelta(minutes=minutes),
            exhausted_action=action,
        )
        for name, reason, recoveries, minutes, action in _EXHAUSTED_DEFAULTS
    ),
)
"""Copied into a new database, where administrators can edit them."""

NO_POLICY = Policy(name="none", cause="", automatic=False)


def get_policy(cause: str | None, reason: int, policies: Iterable[Policy]) -> Policy:
    """Return the policy for the cause and reason, else the policy for the cause alone, else `NO_POLICY`.

    Letters written by another system may have no cause. It is then inferred from the reason.
    """
    if not cause:
        cause = Cause.WORKER_LOST if reason == FailureReason.LEASE_EXPIRED else Cause.ATTEMPTS_EXHAUSTED
    by_key = {(policy.cause, policy.reason): policy for policy in policies}
    return by_key.get((cause, reason)) or by_key.get((cause, None)) or NO_POLICY


def cooldown_after(policy: Policy, recovery_attempts: int, *, jitter: float) -> timedelta:
    """Return the wait between a dead-lettering and the next automatic recovery.

    The cooldown doubles with each recovery, up to `MAX_COOLDOWN`. `jitter`, in [0, 1), scales it to 50-100%.
    """
    doublings = min(recovery_attempts, 60)  # Avoids overflow; the cap applies long before.
    return backoff(doublings + 1, base=policy.cooldown, factor=2, cap=MAX_COOLDOWN, spread=jitter)


@dataclass(frozen=True, kw_only=True)
class LetterState:
    """The state of a letter and its group that `decide` depends on.

    Attributes:
        recovery_attempts: Automatic recoveries counted against the policy's limit.
        muted_until: The end of the letter's mute or its group's, whichever is later.
        awaits_generation: The letter or its group waits for a build that no worker has reported.
        awaits_letter_count: The group is muted until it has more letters.
        is_group_held: The group is held, and no operator has overridden that for this letter.
        is_held_by_group: The letter's hold was inherited from its group.
        is_reopened: An operator opened the letter after it was dead-lettered, so no policy may close it.
        has_known_source: The letter came from a source that this application can send to.
    """

    status: int
    disposition: int
    recovery_attempts: int
    next_recovery_at: datetime | None
    muted_until: datetime | None = None
    awaits_generation: bool = False
    awaits_letter_count: bool = False
    is_group_held: bool = False
    is_held_by_group: bool = False
    is_reopened: bool = False
    has_known_source: bool = True


class Decision(StrEnum):
    """The automatic action for a letter."""

    DUE = "due"  # Recover it now.
    WAIT = "wait"  # Check it again later.
    HOLD = "hold"
    GIVE_UP = "give_up"
    NEVER = "never"  # Remove it from the schedule.
    GROUP_HOLD = "group_hold"  # Inherit the group's hold.
    GROUP_RELEASE = "group_release"  # Drop the inherited hold.


def decide(letter: LetterState, policy: Policy, *, now: datetime) -> Decision:
    """Return the automatic action for a letter. Operator decisions on the letter or its group override the policy."""
    if letter.is_held_by_group and not letter.is_group_held:
        return Decision.GROUP_RELEASE
    can_inherit_hold = not letter.is_held_by_group and letter.disposition == Disposition.NONE
    if letter.is_group_held and can_inherit_hold and letter.status in (*_RECOVERABLE, RecoveryStatus.RECOVERING):
        return Decision.GROUP_HOLD
    if letter.status not in _RECOVERABLE:
        return Decision.NEVER

    if letter.disposition == Disposition.MARK_PERMANENTLY_FAILED:
        return Decision.GIVE_UP
    if letter.disposition == Disposition.HOLD_INDEFINITELY:
        return Decision.NEVER if letter.status == RecoveryStatus.HELD else Decision.HOLD
    if not letter.has_known_source:
        return Decision.NEVER
    if letter.disposition == Disposition.RETRY_NOW:
        return Decision.DUE
    return _decide_by_policy(letter, policy, now)


def _decide_by_policy(letter: LetterState, policy: Policy, now: datetime) -> Decision:
    if letter.status == RecoveryStatus.HELD or not policy.automatic:
        return Decision.NEVER
    if letter.awaits_generation or letter.awaits_letter_count or (letter.muted_until and letter.muted_until > now):
        return Decision.WAIT
    if letter.recovery_attempts >= policy.max_recoveries:
        if letter.is_reopened:
            return Decision.NEVER
        return Decision.HOLD if policy.exhausted_action is ExhaustedAction.HOLD else Decision.GIVE_UP
    return Decision.DUE if letter.next_recovery_at and letter.next_recovery_at <= now else Decision.WAIT


def next_check_time(
    letter: LetterState, policy: Policy, *, dead_lettered_at: datetime, jitter: float, now: datetime
) -> datetime:
    """Return when the scheduler should next check an open letter: after both its cooldown and its mute."""
    times = [dead_lettered_at + cooldown_after(policy, letter.recovery_attempts, jitter=jitter)]
    if letter.muted_until is not None:
        times.append(letter.muted_until)
    if letter.awaits_generation or letter.awaits_letter_count:
        times.append(now + MUTE_CHECK_INTERVAL)
    return min(max(times), MAX_CHECK_TIME)


@dataclass(frozen=True, kw_only=True)
class Scan:
    """A scheduler scan that recovered `letters` letters, `recent` of them dead-lettered since the previous scan."""

    started_at: datetime
    letters: int
    recent: int


def suspended_until(scans: Sequence[Scan], *, now: datetime) -> datetime | None:
    """Return the end of the scheduler's suspension, or None if it is active. `scans` is ordered newest first.

    This circuit breaker stops loops in which letters fail again as soon as they are recovered. It trips when, in
    each of the last `BREAKER_SCANS` scans, at least `BREAKER_SHARE` of the letters were recent failures.
    """
    latest = scans[:BREAKER_SCANS]
    if len(latest) < BREAKER_SCANS or latest[0].started_at - latest[-1].started_at > BREAKER_WINDOW:
        return None
    if not all(scan.letters and scan.recent >= scan.letters * BREAKER_SHARE for scan in latest):
        return None
    until = latest[0].started_at + BREAKER_WINDOW
    return until if until > now else None
