"""The waits between a worker's attempts."""

from unittest.mock import Mock

import pytest

from deadletters.client.sending.backoff import Backoff
from deadletters.contrib.api.responses import RETRY_AFTER_SECONDS


@pytest.fixture(autouse=True)
def stop_clock(monkeypatch):
    monkeypatch.setattr("deadletters.client.sending.backoff.time", Mock(monotonic=lambda: 0))


def test_waits_are_random_and_double_up_to_a_limit():
    backoff, waits = Backoff(), set()
    for limit in (1, 2, 4, 8, 15, 15, 15):
        backoff.add_failure()
        waits.add(wait := backoff.seconds_left)
        assert limit / 2 <= wait <= limit

    assert len(waits) > 5


@pytest.mark.parametrize(("retry_after", "seconds"), [(0, 0), (1, 1), (RETRY_AFTER_SECONDS, 3), (60, 3)])
def test_shutdown_honours_a_short_retry_after_but_leaves_time_to_try_again(retry_after, seconds):
    backoff = Backoff()
    backoff.add_failure(retry_after)
    assert backoff.seconds_left >= retry_after

    backoff.begin_shutdown()
    assert backoff.seconds_left == seconds

    backoff.add_failure(retry_after)
    assert seconds <= backoff.seconds_left <= seconds + 2
