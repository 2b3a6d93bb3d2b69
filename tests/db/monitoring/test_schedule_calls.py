"""The digest with which a process checks that it knows an entry as beat does."""

from datetime import UTC, datetime
from decimal import Decimal

import pytest
from celery import Celery
from celery.beat import BeatLazyFunc
from kombu import Queue

from deadletters.monitoring.schedules import calls

ITEM = {"task": "shop.sync", "args": [1], "kwargs": {"a": 1, "b": {"x", "y"}}, "options": {"queue": "sync"}}


def get_call_digest(item):
    return calls.get_call_digest(item, Celery(set_as_current=False))


@pytest.mark.parametrize(
    "change",
    [
        {"task": "shop.other"},
        {"args": ["1"]},
        {"args": [True]},
        {"args": [Decimal(1)]},
        {"args": [BeatLazyFunc(int, 1)]},
        {"kwargs": {"a": 1, "b": ["x", "y"]}},
        {"options": {"queue": Queue("other")}},
        {"options": {"queue": "sync", "expires": 60}},
        {"options": {"queue": "sync", "headers": {"tenant": "a"}}},
    ],
)
def test_another_call_has_another_digest(change):
    assert get_call_digest(ITEM | change) not in ("", get_call_digest(ITEM))


@pytest.mark.parametrize(
    "change",
    [
        {"args": (1,), "kwargs": {"b": {"y", "x"}, "a": 1}},
        {"options": {"queue": "sync", "headers": {"celery_beat_task": True}}},
        {"options": {"queue": "sync", "task_id": "a", "eta": datetime.now(UTC), "expires": datetime.now(UTC)}},
    ],
)
def test_same_call_has_the_same_digest(change):
    assert get_call_digest(ITEM | change) == get_call_digest(ITEM)


def test_digest_depends_on_the_secret_key(settings):
    digest = get_call_digest(ITEM)

    settings.SECRET_KEY += "2"

    assert get_call_digest(ITEM) != digest


@pytest.mark.parametrize("change", [{"args": [lambda: 1]}, {"args": 5}, {"kwargs": [1]}, {"options": {"headers": "a"}}])
def test_call_that_cannot_be_compared_has_no_digest(change):
    assert get_call_digest(ITEM | change) == ""
