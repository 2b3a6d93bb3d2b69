"""Default policies, decisions and the circuit breaker."""

from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from deadletters.models import Disposition, ExhaustedAction, RecoveryStatus
from deadletters.policies.rules import (
    DEFAULT_POLICIES,
    MAX_CHECK_TIME,
    MAX_COOLDOWN,
    MUTE_CHECK_INTERVAL,
    NO_POLICY,
    Decision,
    LetterState,
    Policy,
    Scan,
    cooldown_after,
    decide,
    get_policy,
    next_check_time,
    suspended_until,
)
from queues.core.outcomes import Cause, FailureReason

NOW = datetime(2026, 1, 31, 3, tzinfo=UTC)
LATER, EARLIER = NOW + timedelta(hours=1), NOW - timedelta(hours=1)
STATUSES, DISPOSITIONS = st.sampled_from(RecoveryStatus), st.sampled_from(Disposition)
POLICY = Policy(
    name="p",
    cause="attempts_exhausted",
    reason=None,
    max_recoveries=2,
    cooldown=timedelta(hours=1),
    exhausted_action=ExhaustedAction.HOLD,
)


def make_state(**fields: Any) -> LetterState:
    pending = {"status": RecoveryStatus.PENDING, "disposition": Disposition.NONE, "recovery_attempts": 0}
    return LetterState(**pending | {"next_recovery_at": EARLIER} | fields)


# Failure reason: (recoveries, cooldown in minutes, final action).
EXHAUSTED_POLICIES = {
    FailureReason.THROTTLED: (3, 30, "give_up"),
    FailureReason.TRANSPORT_EXCEPTION: (3, 60, "give_up"),
    FailureReason.LEASE_EXPIRED: (5, 0, "give_up"),
    FailureReason.MAX_ATTEMPTS_EXCEEDED: (1, 360, "hold"),
    FailureReason.EVENT_STORAGE_FAILURE: (0, 0, "hold"),
    FailureReason.VALIDATION_ERROR: (0, 0, "hold"),
    FailureReason.SERIALIZATION_ERROR: (0, 0, "hold"),
    FailureReason.TRANSPORT_NOT_READY: (3, 30, "give_up"),
    FailureReason.BROKER_DEAD_LETTER: (3, 60, "hold"),
    FailureReason.POISON_REDELIVERY_LOOP: (0, 0, "hold"),
}


@pytest.mark.parametrize("reason", FailureReason)
def test_exhausted_attempts_use_the_policy_of_the_reason(reason: FailureReason) -> None:
    policy = get_policy("attempts_exhausted", reason, DEFAULT_POLICIES)

    actual = (policy.max_recoveries, policy.cooldown.total_seconds() / 60, str(policy.exhausted_action))
    assert actual == EXHAUSTED_POLICIES.get(reason, (1, 60, "hold"))
    assert policy.automatic


@pytest.mark.parametrize("reason", FailureReason)
@pytest.mark.parametrize("cause", ["terminal", "no_handler", "unreadable", "delay_cap", "worker_lost", "operator"])
def test_manual_causes_are_never_scheduled(cause: str, reason: FailureReason) -> None:
    policy = get_policy(cause, reason, DEFAULT_POLICIES)

    assert decide(make_state(), policy, now=NOW) is Decision.NEVER


def test_every_cause_has_a_policy() -> None:
    assert NO_POLICY not in {get_policy(cause, 99, DEFAULT_POLICIES) for cause in Cause}
    assert get_policy("attempts_exhausted", 77, DEFAULT_POLICIES).name == "any other reason"


def test_imported_and_broker_letters_have_equal_policies() -> None:
    imported, exhausted = (get_policy(cause, 17, DEFAULT_POLICIES) for cause in ("imported", "attempts_exhausted"))

    assert (imported.max_recoveries, imported.cooldown, imported.exhausted_action) == (
        3,
        timedelta(hours=1),
        ExhaustedAction.HOLD,
    )
    assert (exhausted.max_recoveries, exhausted.cooldown, exhausted.exhausted_action) == (
        3,
        timedelta(hours=1),
        ExhaustedAction.HOLD,
    )


def test_missing_cause_is_inferred_from_the_reason() -> None:
    assert get_policy(None, 8, DEFAULT_POLICIES).name == "throttled"
    assert get_policy(None, 6, DEFAULT_POLICIES).name == "worker lost"


def test_unknown_cause_has_no_policy() -> None:
    assert get_policy("of_the_future", 8, DEFAULT_POLICIES) is NO_POLICY
    assert get_policy("terminal", 8, ()) is NO_POLICY


def test_default_policies_are_unique() -> None:
    keys = [(policy.cause, policy.reason) for policy in DEFAULT_POLICIES]

    assert len(keys) == len(set(keys))


@pytest.mark.parametrize(("recovered", "hours"), [(0, 1), (1, 2), (2, 4), (4, 16), (5, 24), (10**9, 24)])
def test_cooldown_doubles_up_to_one_day(recovered: int, hours: int) -> None:
    assert cooldown_after(POLICY, recovered, jitter=0) == timedelta(hours=hours) / 2
    assert cooldown_after(POLICY, recovered, jitter=0.5) == timedelta(hours=hours) * 0.75


@given(st.integers(0, 10**6), st.floats(0, 1, exclude_max=True), st.sampled_from(DEFAULT_POLICIES))
def test_jitter_stays_within_bounds(recovered: int, jitter: float, policy: Policy) -> None:
    step = min(policy.cooldown * 2 ** min(recovered, 20), MAX_COOLDOWN)

    assert step / 2 <= cooldown_after(policy, recovered, jitter=jitter) <= step


@pytest.mark.parametrize(
    ("fields", "decision"),
    [
        ({}, "due"),
        ({"next_recovery_at": NOW}, "due"),
        ({"next_recovery_at": LATER}, "wait"),
        ({"next_recovery_at": None}, "wait"),
        ({"muted_until": LATER}, "wait"),
        ({"muted_until": EARLIER}, "due"),
        ({"awaits_generation": True}, "wait"),
        ({"recovery_attempts": 1}, "due"),
        ({"recovery_attempts": 2}, "hold"),
        ({"recovery_attempts": 2, "next_recovery_at": LATER}, "hold"),
        ({"recovery_attempts": 2, "muted_until": LATER}, "wait"),
        ({"status": RecoveryStatus.RECOVERING}, "never"),
        ({"status": RecoveryStatus.HELD}, "never"),
        ({"status": RecoveryStatus.RECOVERED}, "never"),
        ({"status": RecoveryStatus.PERMANENTLY_FAILED}, "never"),
        (
            {
                "disposition": Disposition.RETRY_NOW,
                "next_recovery_at": LATER,
                "muted_until": LATER,
                "recovery_attempts": 9,
            },
            "due",
        ),
        ({"disposition": Disposition.RETRY_NOW, "status": RecoveryStatus.HELD}, "due"),
        ({"disposition": Disposition.HOLD_INDEFINITELY}, "hold"),
        ({"disposition": Disposition.HOLD_INDEFINITELY, "status": RecoveryStatus.HELD}, "never"),
        ({"disposition": Disposition.MARK_PERMANENTLY_FAILED}, "give_up"),
        ({"disposition": Disposition.MARK_PERMANENTLY_FAILED, "status": RecoveryStatus.HELD}, "give_up"),
        ({"disposition": Disposition.RETRY_NOW, "status": RecoveryStatus.PERMANENTLY_FAILED}, "never"),
        ({"disposition": Disposition.RETRY_NOW, "status": RecoveryStatus.RECOVERING}, "never"),
        ({"recovery_attempts": 2, "is_reopened": True}, "never"),
        ({"is_reopened": True}, "due"),
        ({"is_group_held": True}, "group_hold"),
        ({"is_group_held": True, "status": RecoveryStatus.RECOVERING}, "group_hold"),
        ({"is_group_held": True, "status": RecoveryStatus.HELD}, "group_hold"),
        ({"is_group_held": True, "status": RecoveryStatus.RECOVERED}, "never"),
        ({"is_group_held": True, "status": RecoveryStatus.PERMANENTLY_FAILED}, "never"),
        ({"is_group_held": True, "disposition": Disposition.RETRY_NOW}, "due"),
        ({"is_group_held": True, "disposition": Disposition.MARK_PERMANENTLY_FAILED}, "give_up"),
        (
            {
                "is_held_by_group": True,
                "is_group_held": True,
                "disposition": Disposition.HOLD_INDEFINITELY,
                "status": RecoveryStatus.HELD,
            },
            "never",
        ),
        (
            {"is_held_by_group": True, "disposition": Disposition.HOLD_INDEFINITELY, "status": RecoveryStatus.HELD},
            "group_release",
        ),
        (
            {
                "is_held_by_group": True,
                "disposition": Disposition.HOLD_INDEFINITELY,
                "status": RecoveryStatus.RECOVERING,
            },
            "group_release",
        ),
    ],
)
def test_decide(fields: dict[str, Any], decision: str) -> None:
    assert decide(make_state(**fields), POLICY, now=NOW) == decision


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({}, EARLIER + timedelta(minutes=30)),
        ({"recovery_attempts": 1}, EARLIER + timedelta(hours=1)),
        ({"muted_until": EARLIER}, EARLIER + timedelta(minutes=30)),
        ({"muted_until": LATER}, LATER),
        ({"awaits_generation": True}, NOW + MUTE_CHECK_INTERVAL),
        ({"muted_until": MAX_CHECK_TIME + timedelta(hours=23)}, MAX_CHECK_TIME),
        ({"awaits_generation": True, "muted_until": NOW + timedelta(days=1)}, NOW + timedelta(days=1)),
    ],
)
def test_next_check_follows_cooldown_and_mute(fields: dict[str, Any], expected: datetime) -> None:
    assert next_check_time(make_state(**fields), POLICY, dead_lettered_at=EARLIER, jitter=0, now=NOW) == expected


def scans(*minutes_ago: float, letters: int = 2, recent: int = 2) -> list[Scan]:
    return [Scan(started_at=NOW - timedelta(minutes=ago), letters=letters, recent=recent) for ago in minutes_ago]


@pytest.mark.parametrize(
    ("latest", "minutes"),
    [
        (scans(1, 2, 3), 59),
        (scans(59, 90, 119), 1),
        (scans(60, 61, 62), None),
        (scans(1, 2), None),
        (scans(1, 2, 62), None),
        (scans(1, 2, 61), 59),
        (scans(1, 2, 3, recent=1), 59),
        (scans(1, 2, 3, letters=3, recent=1), None),
        ([*scans(1, 2), *scans(3, recent=0)], None),
        ([*scans(1, 2, 3), *scans(4, recent=0)], 59),
        (scans(1, 2, 3, letters=0, recent=0), None),
        ([], None),
    ],
)
def test_circuit_breaker(latest: list[Scan], minutes: int | None) -> None:
    until = None if minutes is None else NOW + timedelta(minutes=minutes)

    assert suspended_until(latest, now=NOW) == until


def test_retry_now_overrides_a_manual_policy() -> None:
    assert decide(make_state(disposition=Disposition.RETRY_NOW), NO_POLICY, now=NOW) is Decision.DUE


def test_exhausted_policy_applies_its_final_action() -> None:
    throttled = get_policy("attempts_exhausted", 8, DEFAULT_POLICIES)
    invalid = get_policy("attempts_exhausted", 4, DEFAULT_POLICIES)

    assert decide(make_state(recovery_attempts=3), throttled, now=NOW) is Decision.GIVE_UP
    assert decide(make_state(next_recovery_at=None), invalid, now=NOW) is Decision.HOLD


TIMES = st.none() | st.sampled_from([EARLIER, NOW, LATER])


@given(
    status=STATUSES,
    disposition=DISPOSITIONS,
    attempts=st.integers(0, 5),
    due_at=TIMES,
    muted_until=TIMES,
    policy=st.sampled_from((*DEFAULT_POLICIES, NO_POLICY)),
)
def test_every_decision_is_an_allowed_transition(
    status: RecoveryStatus,
    disposition: Disposition,
    attempts: int,
    due_at: datetime | None,
    muted_until: datetime | None,
    policy: Policy,
) -> None:
    letter = LetterState(
        status=status,
        disposition=disposition,
        recovery_attempts=attempts,
        next_recovery_at=due_at,
        muted_until=muted_until,
    )
    decision = decide(letter, policy, now=NOW)

    if decision in (Decision.DUE, Decision.HOLD, Decision.GIVE_UP):
        assert status in (RecoveryStatus.PENDING, RecoveryStatus.HELD)
    if disposition is Disposition.HOLD_INDEFINITELY:
        assert decision in (Decision.HOLD, Decision.NEVER)
