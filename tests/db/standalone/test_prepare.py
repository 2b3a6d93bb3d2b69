"""The set-up's messages to the launcher."""

from deadletters.standalone.prepare import get_longest_time_limit
from queues import handles


def test_launcher_waits_for_the_default_time_limit(settings):
    settings.QUEUES = {**settings.QUEUES, "TIME_LIMIT_SECONDS": 7200}

    assert get_longest_time_limit() == 7200


def test_launcher_waits_for_the_time_limit_of_a_handler(handlers):
    handles("test.Slow", time_limit=7200)(lambda message: None)

    assert get_longest_time_limit() == 7200
