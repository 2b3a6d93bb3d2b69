"""The client counts the tasks in real brokers. `tests/system/celery` does this with real workers."""
# ruff: noqa: F811 - the imported fixtures are arguments

import math
import socket
import threading
from uuid import uuid4

import pytest
from amqp.exceptions import NotFound
from celery import current_app
from kombu import Queue
from kombu.utils.url import as_url, parse_url

from deadletters.client.sending import queue_probe
from deadletters.client.sending.queue_probe import QueueProbe
from deadletters.models import QueueProblem, SourceWorker
from deadletters.monitoring.celery_queues import list_sources
from tests.support.budgets import AMPLE_SECONDS
from tests.support.workers import eventually
from tests.system.connectors.test_client import proxy  # noqa: F401
from tests.system.connectors.test_parking import app, create_app, start, valkey  # noqa: F401
from tests.system.embedded.conftest import shared_tmp  # noqa: F401

REFUSED, UNREACHABLE, UNKNOWN = ({"problem": problem} for problem in ("refused", "unreachable", "unknown_queue"))


def measure(app, *names, consumed=()):
    probe = QueueProbe(app)
    probe.start([{"name": name, "is_consumed": name in consumed} for name in names])
    return eventually(probe.get_samples, "the probe ends")


def fill(app, count, **arguments):
    """Return the name of a new queue with `count` messages of various priorities."""
    queue = Queue(f"probed-{uuid4().hex[:8]}", queue_arguments=arguments)
    with app.connection_for_write() as connection:
        queue(connection.default_channel).declare()
        for number in range(count):
            connection.Producer().publish({}, routing_key=queue.name, priority=number % 10)
    return queue.name


@pytest.mark.parametrize(
    "options", [{}, {"global_keyprefix": "shop-"}, {"priority_steps": list(range(10)), "sep": ":"}], ids=str
)
def test_redis_counts_every_priority_and_a_missing_list(options):
    with create_app(current_app.conf.broker_url, **options) as app:
        full, missing = fill(app, 12), uuid4().hex

        assert measure(app, full, missing) == {full: {"length": 12}, missing: {"length": 0}}


@pytest.mark.slow
def test_redis_is_only_read_and_can_refuse(valkey):
    full = fill(valkey.app, 3)
    valkey.set("shop-text", "not a list")
    keys = set(valkey.keys())

    assert measure(valkey.app, "text", full, "new") == {"text": REFUSED, full: {"length": 3}, "new": {"length": 0}}
    assert set(valkey.keys()) == keys
    valkey.execute_command("ACL SETUSER default -llen")
    assert measure(valkey.app, full) == {full: REFUSED}


def test_broker_that_the_worker_reads_is_measured(app):
    full = fill(app, 3)
    with create_app(app.conf.broker_read_url, **app.conf.broker_transport_options) as reader:
        reader.conf.broker_write_url = "memory://"

        assert measure(reader, full) == {full: {"length": 3}}


@pytest.mark.slow
@pytest.mark.parametrize("app", ["rabbitmq"], indirect=True)
@pytest.mark.parametrize("queue_type", ["classic", "quorum"])
def test_rabbitmq_counts_tasks_and_consumers_and_creates_no_queue(app, queue_type):
    full, consumed = (fill(app, count, **{"x-queue-type": queue_type}) for count in (12, 0))
    missing = uuid4().hex

    with app.connection_for_write() as connection:
        connection.default_channel.basic_consume(consumed, callback=print)
        exclusive = connection.default_channel.queue_declare(exclusive=True).queue
        samples = measure(app, missing, exclusive, full, consumed)
        with pytest.raises(NotFound):
            connection.channel().queue_declare(missing, passive=True)

    assert samples == {
        missing: {"length": 0, "consumers": 0},
        exclusive: REFUSED,
        full: {"length": 12, "consumers": 0},
        consumed: {"length": 0, "consumers": 1},
    }


@pytest.mark.slow
@pytest.mark.parametrize("app", ["rabbitmq"], indirect=True)
def test_rabbitmq_without_permission_is_not_an_empty_queue(app, rabbitmq4):
    allowed, forbidden, user, password = fill(app, 1), fill(app, 2), uuid4().hex, uuid4().hex
    url = parse_url(rabbitmq4.url)
    rabbitmq4.control("add_user", user, password)

    with create_app(as_url("amqp", url["hostname"], url["port"], user, password)) as limited:
        assert measure(limited, allowed) == {allowed: REFUSED}  # The user may not even open the virtual host.
        rabbitmq4.control("set_permissions", user, *[f"^{allowed}$"] * 3)
        samples = measure(limited, forbidden, allowed)

    assert samples[allowed] == {"length": 1, "consumers": 0}
    # Only recent versions of RabbitMQ check the permissions for a passive declaration.
    assert samples[forbidden] in (REFUSED, {"length": 2, "consumers": 0})


@pytest.mark.slow
@pytest.mark.parametrize("app", ["sqs"], indirect=True)
def test_sqs_measures_only_consumed_or_predefined_queues_and_creates_none(app):
    consumed, other, missing = fill(app, 3), fill(app, 2), uuid4().hex
    with app.connection_for_write() as connection:
        client = connection.default_channel.sqs()
        urls = client.list_queues()["QueueUrls"]
        predefined = {f"test-{other}": {"url": client.get_queue_url(QueueName=f"test-{other}")["QueueUrl"]}}

    samples = measure(app, missing, consumed, other, "routed", consumed=[consumed, missing])
    options = app.conf.broker_transport_options | {"predefined_queues": predefined}
    with create_app(app.conf.broker_read_url, **options) as limited:
        predefined_samples = measure(limited, consumed, other, consumed=[consumed])

    assert samples == {missing: REFUSED, consumed: {"length": 3}, other: UNKNOWN, "routed": UNKNOWN}
    assert predefined_samples == {consumed: UNKNOWN, other: {"length": 2}}
    assert client.list_queues()["QueueUrls"] == urls


def test_other_transport_is_not_measured():
    with create_app("memory://") as app:
        assert measure(app, "celery") == {"celery": {"problem": "unsupported"}}


@pytest.mark.parametrize(
    "response", [None, 5, "celery", {"name": "celery"}, [None, "a", {}, {"name": 1}, {"name": ""}]]
)
def test_missing_or_invalid_request_starts_no_probe(app, response):
    probe = QueueProbe(app)

    probe.start(response)

    assert (probe.get_samples(), count_probes()) == ({}, 0)


def count_probes():
    return sum(thread.name == "deadletters-probe" for thread in threading.enumerate())


@pytest.fixture
def silent_port():
    """A port that accepts connections, and never answers."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield server.getsockname()[1]
    eventually(lambda: not count_probes(), "the probes end")


@pytest.mark.parametrize("scheme", ["redis", "amqp", pytest.param("sqs", marks=pytest.mark.slow)])
def test_probe_of_a_hanging_broker_times_out(scheme, silent_port, monkeypatch):
    monkeypatch.setattr(queue_probe, "BROKER_TIMEOUT_SECONDS", 0.05)
    monkeypatch.setattr(queue_probe, "PROBE_SECONDS", math.inf)

    with create_app(f"{scheme}://test:test@127.0.0.1:{silent_port}", region="eu-west-1", is_secure=False) as app:
        assert measure(app, "celery", consumed=["celery"]) == {"celery": UNREACHABLE}


@pytest.mark.slow
@pytest.mark.timeout(50)  # By default, boto3 waits for 60 seconds, and then tries again.
@pytest.mark.django_db(transaction=True)
def test_parking_does_not_keep_the_reporter_waiting_for_a_hanging_sqs(start, silent_port, monkeypatch):
    monkeypatch.setattr("deadletters.client.sending.parking.BROKER_TIMEOUT_SECONDS", 0.05)
    with create_app(f"sqs://test:test@127.0.0.1:{silent_port}", region="eu-west-1", is_secure=False) as app:
        parking = start(app=app).reporter.parking

        parking.take_back(AMPLE_SECONDS)

    assert parking.broker_error == "ReadTimeoutError"


@pytest.mark.django_db(transaction=True)
def test_hanging_broker_stops_no_heartbeat_and_holds_one_thread(start, silent_port, monkeypatch):
    monkeypatch.setattr(queue_probe, "BROKER_TIMEOUT_SECONDS", AMPLE_SECONDS)
    monkeypatch.setattr(queue_probe, "PROBE_SECONDS", 0.2)
    with create_app(f"redis://127.0.0.1:{silent_port}") as app:
        reporter = start(app=app).reporter
        reporter.probe = QueueProbe(app)

        for _probe in range(3):
            SourceWorker.objects.update(probed_at=None)
            reporter.send_heartbeat()
            eventually(reporter.probe.get_samples, "the probe runs out of time")
            reporter.send_heartbeat()

    assert count_probes() <= 1
    assert [source.problem for source in list_sources()] == [QueueProblem.UNREACHABLE]


@pytest.mark.django_db(transaction=True)
def test_samples_make_one_heartbeat_due(start, app):
    queue = Queue(fill(app, 7))
    reporter = start(app=app, queue=queue).reporter
    reporter.probe = QueueProbe(app)
    reporter.send_heartbeat()
    reporter.next_heartbeat = math.inf
    eventually(reporter.probe.get_samples, "the probe ends")

    reporter.send_heartbeat_if_due(0)

    (source,) = list_sources()
    assert [each.length for each in source.queues if each.name == queue.name] == [7]
    assert reporter.probe.get_samples() == {}
