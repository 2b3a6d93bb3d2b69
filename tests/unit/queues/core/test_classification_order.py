"""Property tests for the precedence of exceptions and classifiers in a chain."""

from collections.abc import Callable, Sequence
from itertools import pairwise

from hypothesis import given
from hypothesis import strategies as st

from queues.core.outcomes import (
    Classification,
    Delay,
    ErrorAction,
    ErrorHandling,
    FailureReason,
    classify_error,
)


class OrdinaryError(Exception):
    """An exception that is neither `Delay` nor `Terminal`."""


Results = Sequence[Classification | None]
REASONS = st.sampled_from([FailureReason.THROTTLED, FailureReason.VALIDATION_ERROR, FailureReason.TRANSPORT_EXCEPTION])
RESULTS = st.none() | st.builds(Classification, permanent=st.booleans(), reason=REASONS)
CHAINS = st.lists(st.lists(RESULTS, min_size=3, max_size=3), min_size=1, max_size=4)


def link_causes(links: Sequence[Exception]) -> Exception:
    """Let each exception be caused by the next, and return the outermost."""
    for outer, inner in pairwise(links):
        outer.__cause__ = inner
    return links[0]


def build_classifier(index: int, results_by_id: dict[int, Results]) -> Callable[[BaseException], Classification | None]:
    return lambda exc: results_by_id[id(exc)][index]


@given(CHAINS)
def test_first_classification_of_outermost_exception_wins(chain: list[Results]) -> None:
    links = [OrdinaryError(str(number)) for number in range(len(chain))]
    results_by_id = {id(link): results for link, results in zip(links, chain, strict=True)}

    handling = classify_error(link_causes(links), [build_classifier(index, results_by_id) for index in range(3)])

    first = next((result for results in chain for result in results if result is not None), None)
    if first is None:
        assert handling == ErrorHandling(action=ErrorAction.RETRY, reason=FailureReason.UNKNOWN)
    else:
        action = ErrorAction.TERMINAL if first.permanent else ErrorAction.RETRY
        assert handling == ErrorHandling(action=action, reason=first.reason)


@given(st.lists(st.integers(1, 9), min_size=2, max_size=5))
def test_outermost_delay_wins(durations: list[int]) -> None:
    delays = [Delay(seconds) for seconds in durations]

    assert classify_error(link_causes(delays), ()).delay == delays[0].by
