"""A soft time limit stays in a failure's traceback, however the task wraps it."""

import pytest
from celery.exceptions import SoftTimeLimitExceeded

from deadletters.common.failures.failure import attribution


def wrap(error, times):
    if not times:
        raise error
    try:
        wrap(error, times - 1)
    except Exception:
        raise KeyError(times) from None


@pytest.mark.parametrize("times", [1, 3])
@pytest.mark.parametrize(("error", "is_kept"), [(SoftTimeLimitExceeded(), True), (ZeroDivisionError(), False)])
def test_only_a_soft_time_limit_cannot_be_suppressed(error, is_kept, times):
    with pytest.raises(KeyError) as raised:
        wrap(error, times)

    assert (type(error).__name__ in attribution(raised.value).text) == is_kept
