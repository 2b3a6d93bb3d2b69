"""A route to an exchange that cannot work fails the system checks, and its messages wait."""

from secrets import token_hex

import pytest
from django.core.checks import run_checks

from queues import publish, testing
from queues.core.outcomes import OutcomeKind
from queues.core.sources import OUTBOX
from queues.workers import circuits
from tests.support.draining import drain

pytestmark = pytest.mark.django_db

PASSWORD = token_hex()
AMQP, REDIS = f"amqp://shop:{PASSWORD}@127.0.0.1:1//", f"redis://:{PASSWORD}@127.0.0.1:1/0"


@pytest.fixture
def check_route(configure, monkeypatch):
    """Return a function that routes the destination "shop", and returns the errors of the system checks."""

    def check(celery_url, options):
        monkeypatch.setenv("CELERY_BROKER_WRITE_URL", celery_url)
        configure(ROUTES={"shop": {"transport": "kombu", **options}})
        return [message for message in run_checks() if message.id == "queues.E009"]

    yield check
    circuits.reset()


@pytest.mark.parametrize(
    ("celery_url", "options"),
    [
        pytest.param(AMQP, {"exchange": "events", "queue": "orders"}, id="queue and exchange"),
        pytest.param(AMQP, {"exchange": "events", "url": REDIS}, id="Redis"),
        pytest.param(REDIS, {"exchange": "events"}, id="Celery on Redis"),
        pytest.param("memory://", {"exchange": "events"}, id="Celery in memory"),
        pytest.param(f"unknown://:{PASSWORD}@host", {"exchange": "events"}, id="Celery on an unknown broker"),
        pytest.param(AMQP, {"routing_key": ""}, id="key without exchange"),
        pytest.param(AMQP, {"exchange": "events", "routing_key": "ä" * 128}, id="long key"),
        pytest.param(AMQP, {"exchange": "ä" * 128}, id="long exchange"),
    ],
)
def test_invalid_route_is_reported_and_uses_no_attempt(check_route, celery_url, options):
    (error,) = check_route(celery_url, options)
    publish("orders.Paid", 1, destination="shop")

    assert "shop" in error.msg
    assert PASSWORD not in str(error)
    assert drain(OUTBOX).counts == {OutcomeKind.RELEASED: 1}


@pytest.mark.parametrize(
    ("celery_url", "options"),
    [
        pytest.param(REDIS, {"exchange": "events", "url": AMQP, "routing_key": ""}, id="own URL"),
        pytest.param(AMQP, {"exchange": "events"}, id="Celery on RabbitMQ"),
        pytest.param(AMQP.replace("amqp", "amqps"), {"exchange": "events"}, id="TLS"),
        pytest.param(f"py{AMQP};py{AMQP}", {"exchange": "events"}, id="failover"),
        pytest.param(REDIS, {"queue": "orders"}, id="queue"),
    ],
)
def test_valid_route_passes(check_route, celery_url, options):
    assert check_route(celery_url, options) == []


def test_projects_tests_collect_messages_without_rabbitmq(check_route):
    check_route("memory://", {"exchange": "events"})
    publish("orders.Paid", 1, destination="shop")

    assert len(testing.drain().published) == 1
