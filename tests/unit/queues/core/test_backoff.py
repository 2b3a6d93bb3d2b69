"""Exponential backoff with jitter."""

from datetime import timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st

from queues.core.backoff import backoff

BASE, CAP = timedelta(seconds=5), timedelta(seconds=300)
SPREAD = st.floats(0, 1, exclude_max=True)


@given(st.integers(-5, 10**30), st.floats(1, 100), SPREAD)
def test_delay_is_between_half_of_base_and_cap(failures: int, factor: float, spread: float) -> None:
    delay = backoff(failures, base=BASE, factor=factor, cap=CAP, spread=spread)

    assert BASE / 2 <= delay <= CAP


@pytest.mark.parametrize(("failures", "seconds"), [(1, 2.5), (2, 5), (3, 10), (7, 150), (8, 150)])
def test_delay_doubles_up_to_cap(failures: int, seconds: float) -> None:
    assert backoff(failures, base=BASE, factor=2, cap=CAP, spread=0) == timedelta(seconds=seconds)


def test_huge_failure_count_returns_cap() -> None:
    assert backoff(10**12, base=BASE, factor=2, cap=CAP, spread=0) == CAP / 2
