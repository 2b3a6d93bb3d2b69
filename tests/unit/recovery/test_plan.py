"""The window, the stop rule and validation of a recovery plan."""

from datetime import UTC, datetime

import pytest
from django.core.exceptions import ValidationError
from hypothesis import given
from hypothesis import strategies as st

from deadletters.base.exceptions import error_field
from deadletters.recovery.plan import Plan


@pytest.mark.parametrize(
    ("plan", "windows"),
    [
        (Plan(canary=5, ramp=4), [5, 20, 80, 1_000]),
        (Plan(canary=10, ramp=1), [10, 10, 10, 10]),
        (Plan(canary=1, ramp=1.5, in_flight=50), [1, 3, 13, 50]),
        (Plan(canary=5, ramp=0), [1_000] * 4),
        (Plan(canary=0, ramp=4), [1_000] * 4),
    ],
)
def test_window_grows_with_successes_up_to_the_in_flight_limit(plan: Plan, windows: list[int]) -> None:
    assert [plan.get_window(succeeded) for succeeded in (0, 5, 25, 1_000_000)] == windows


@pytest.mark.parametrize(
    ("failed", "completed", "is_canary", "stops"),
    [
        (0, 0, True, False),
        (0, 5, True, False),
        (1, 5, True, True),
        (1, 6, True, False),
        (9, 10, False, False),
        (10, 50, False, True),
        (10, 51, False, False),
    ],
)
def test_stop_rule(failed: int, completed: int, is_canary: bool, stops: bool) -> None:
    assert Plan().should_stop(failed=failed, completed=completed, is_canary=is_canary) is stops


def test_plan_without_a_stop_rule_never_stops() -> None:
    plan = Plan(stop_failures=None)
    assert not any(plan.should_stop(failed=1000, completed=1000, is_canary=canary) for canary in (True, False))


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("canary", -1),
        ("canary", 1_001),
        ("canary", 2.5),
        ("canary", True),
        ("ramp", 0.5),
        ("ramp", float("nan")),
        ("rate", 0),
        ("rate", "fast"),
        ("in_flight", 0),
        ("stop_failures", 0),
        ("stop_share", 0),
        ("stop_share", 1.1),
        ("stop_share", None),
        ("deadline_seconds", 0),
        ("include_held", "yes"),
        ("starts_at", "tomorrow"),
        ("starts_at", "9999-12-31T12:00Z"),
        ("colour", "red"),
    ],
)
def test_invalid_value_is_reported_by_field(field: str, value: object) -> None:
    with pytest.raises(ValidationError) as raised:
        Plan.from_json({field: value})
    assert error_field(raised.value) == field


plans = st.builds(
    Plan,
    canary=st.integers(0, 1_000),
    ramp=st.just(0.0) | st.floats(1, 1_000),
    rate=st.none() | st.floats(0.001, 100_000),
    in_flight=st.integers(1, 100_000),
    stop_failures=st.none() | st.integers(1, 1_000_000),
    stop_share=st.floats(0.001, 1),
    deadline_seconds=st.integers(1, 604_800),
    include_held=st.booleans(),
    starts_at=st.none() | st.just(datetime(2026, 1, 31, 12, tzinfo=UTC)),
)


@given(plans)
def test_json_round_trip(plan: Plan) -> None:
    assert Plan.from_json(plan.as_json()) == plan
    assert plan.describe()


@pytest.mark.parametrize("failed", [0, 1, 10, 5_000])
@pytest.mark.parametrize(
    "plan",
    [Plan(), Plan(ramp=1), Plan(ramp=1.001), Plan(canary=0), Plan(canary=900, in_flight=3), Plan(stop_share=0.001)],
)
def test_successes_beyond_the_limit_change_no_decision(plan, failed):
    limit = plan.get_success_limit() + failed * plan.get_successes_per_failure()

    assert limit >= plan.canary
    assert plan.get_window(limit) == plan.get_window(10**12)
    assert not plan.should_stop(failed=failed, completed=failed + limit, is_canary=True)
