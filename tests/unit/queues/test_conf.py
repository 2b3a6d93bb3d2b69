"""Reading and validating the QUEUES setting."""

from pathlib import Path

import pytest

from queues.conf import QueueSettings, conf
from queues.core.exceptions import InvalidSetting
from queues.core.outcomes import NO_LIMIT, RetryLimits
from queues.core.sources import SOURCES


@pytest.mark.parametrize("source", SOURCES)
def test_single_value_applies_to_every_source(source):
    config = QueueSettings(max_attempts=3, max_delays=None, delivery_log="all", max_attempts_override=5)

    assert config.get_retry_limits(source) == RetryLimits(max_attempts=3, max_delays=None)
    assert config.get_retry_limits(source, max_attempts=NO_LIMIT).max_attempts == 5
    assert config.log_mode(source) == "all"


def test_source_missing_from_a_mapping_gets_the_default():
    config = QueueSettings(
        max_attempts={"inbox": 3, "outbox": None},
        max_delays={"perspectives": 0},
        delivery_log={"outbox": "off"},
        min_attempts_override={"inbox": 2},
    )

    limits = [config.get_retry_limits(source) for source in SOURCES]
    assert [(each.max_attempts, each.max_delays) for each in limits] == [(3, 100), (None, 100), (10, 0)]
    assert [config.log_mode(source) for source in SOURCES] == ["failures", "off", "failures"]
    assert [config.get_retry_limits(source, max_attempts=1).max_attempts for source in SOURCES] == [2, 1, 1]


INVALID_LIMITS = [0, -1, True, 2.5, "3", {"perspectives": 0}, {"wh_inbox": 3}]
INVALID_VALUES = {
    "GENERATION": ["", None, 7],
    "CELERY_QUEUES": ["inbox", {"perspective": "events"}, {"inbox": ""}, {"inbox": "a,b"}, {"outbox": None}],
    "MAX_ATTEMPTS": INVALID_LIMITS,
    "MIN_ATTEMPTS_OVERRIDE": [0],
    "MAX_ATTEMPTS_OVERRIDE": [0],
    "MAX_DELAYS": [-1, {"broker": 3}],
    "MAX_DELAYS_OVERRIDE": [-1, True, "3", {"broker": 3}],
    "MAX_CONNECTIONS": [0, 3, 4.5, "10", None],
    "RENEWAL_SECONDS": [0, 30],
    "DELIVERY_LOG": ["some", None, {"inbox": "some"}, {"Inbox": "all"}],
    "DELIVERY_LOG_RETENTION_DAYS": [0, 36_526, 1.5, "90", True],
    "DELIVERY_LOG_MONTHS_AHEAD": [-1, 121, None, 1.5],
    "JOURNAL_DIR": ["", None, 7],
    "UNHANDLED_GRACE_SECONDS": [-1],
    "MISSPELLED": [1],
}


@pytest.mark.parametrize(("name", "value"), [(name, each) for name in INVALID_VALUES for each in INVALID_VALUES[name]])
def test_invalid_value_is_rejected_by_name(settings, name, value):
    settings.QUEUES = {name: value}

    with pytest.raises(InvalidSetting, match=f"^{name} "):
        conf()


def test_minimum_above_maximum_is_rejected():
    with pytest.raises(InvalidSetting, match=r"^MIN_ATTEMPTS_OVERRIDE "):
        QueueSettings(min_attempts_override=5, max_attempts_override={"outbox": 4})


def test_journal_dir_accepts_a_string(settings):
    settings.QUEUES = {"JOURNAL_DIR": "/srv/journal"}

    assert conf().journal_dir == Path("/srv/journal")


def test_settings_may_be_frozendicts(settings):
    route = frozendict(transport="kombu", url="amqp://127.0.0.1/", exchange="orders")
    settings.QUEUES = frozendict(ROUTES=frozendict(orders=route), MAX_ATTEMPTS=frozendict(inbox=2))

    assert conf().routes["orders"] == route
