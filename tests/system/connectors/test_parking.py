"""Failures wait in the broker while the dashboard is down. `tests/system/celery` does this with real workers."""

import json
import shutil
import tracemalloc
from datetime import UTC, datetime, timedelta
from unittest.mock import Mock
from uuid import uuid4

import pytest
from amqp.exceptions import NotFound
from celery import Celery, current_app
from django.db import connections
from kombu import Queue

from deadletters.client.sending import parking
from deadletters.client.sending.reporter import Reporter
from deadletters.client.storage.directories import SpoolLocation
from deadletters.common.heartbeats import TEMPORARY_SPOOL
from deadletters.connectors.celery.connector import CeleryConnector
from deadletters.connectors.remote.tokens import issue_token
from deadletters.erasure.services import erase_subject
from deadletters.letters import services
from deadletters.models import DeadLetter, RecoveryStatus, RemoteSource, SourceWorker
from tests.support.protocol import failure
from tests.support.workers import eventually
from tests.system.connectors.test_client import Service, list_identities, proxy  # noqa: F401

pytestmark = pytest.mark.django_db(transaction=True)


class Worker(Service):
    """A worker in a container of its own, unless it is given another's directory."""

    def __init__(self, directory, url, token, queue, **options):
        super().__init__(directory, url, token, queue, **options)
        self.directory, self.spool = directory, self.capture.spool
        self.capture.parking_queue = SpoolLocation(self.app, "", self.dashboard.api.url, token).parking_queue
        self.reporter = Reporter(self.capture, self.dashboard, self)
        self.parking = self.reporter.parking

    def add(self, **fields):
        record = failure(**{"id": str(uuid4()), "failed_at": datetime.now(UTC).isoformat(), **fields})
        del record["record_id"]
        self.spool.add(record)
        return record["id"]

    def read_parked(self):
        """Return the parked records, and leave them in the broker."""
        with self.app.connection_for_write() as connection:
            queue = Queue(self.parking.queue, channel=connection.default_channel)
            messages = list(iter(queue.get, None))
            for message in messages:
                message.requeue()
            return [record for message in messages for record in json.loads(message.body)]


@pytest.fixture
def start(proxy, tmp_path):  # noqa: F811
    token, workers = issue_token(RemoteSource.objects.create(name="billing")), []
    with current_app.connection_for_write() as connection:
        queue = Queue(f"billing-{uuid4().hex[:8]}", channel=connection.default_channel)

        def start_worker(**changes):
            defaults = {"directory": tmp_path / uuid4().hex, "url": proxy.url, "token": token, "queue": queue}
            workers.append(Worker(**defaults | changes))
            return workers[-1]

        yield start_worker
        for worker in workers:
            worker.dashboard.api.connection.close()
            if worker.dashboard.publisher:
                worker.dashboard.publisher.close()


def test_failure_is_parked_once_by_the_workers_of_a_spool_and_keeps_its_file(start):
    worker = start()
    task_id = worker.fail()

    for each in (worker, worker, start(directory=worker.directory)):
        each.parking.park()

    (record,) = worker.read_parked()
    assert record["id"] == task_id
    assert worker.spool.contains(record["record_id"])
    worker.step()
    assert DeadLetter.objects.get().occurrence_count == 1
    assert worker.read_parked() == []


def test_failure_in_the_memory_of_a_worker_without_a_writable_spool_is_parked_once(start, tmp_path):
    (tmp_path / "file").touch()
    worker = start(directory=tmp_path / "file")
    task_id = worker.add()

    worker.parking.park()
    worker.parking.park()

    assert [record["id"] for record in worker.read_parked()] == [task_id]


def test_worker_with_a_lasting_spool_parks_nothing_but_takes_back_what_its_predecessor_has_parked(start, monkeypatch):
    predecessor = start()
    parked_id = predecessor.add()
    predecessor.parking.park()
    monkeypatch.setattr(parking, "is_temporary", lambda _directory: False)
    worker = start()
    spooled_id = worker.add()

    worker.parking.park()

    assert [record["id"] for record in worker.read_parked()] == [parked_id]
    worker.step()
    assert list_identities() == sorted([parked_id, spooled_id])


def test_stopping_worker_parks_what_it_could_not_send(start, proxy):  # noqa: F811
    proxy.before = lambda _path, _body: (401, b"{}")
    worker = start(shutdown_seconds=0)
    task_id = worker.add()
    worker.reporter.start()

    worker.reporter.stop()

    worker.reporter.join()
    assert [record["id"] for record in worker.read_parked()] == [task_id]


def test_second_copy_does_not_reopen_a_recovered_letter(start, lea):
    first, second = start(), start()
    first.fail()
    first.parking.park()
    second.step()
    assert services.recover(dead_letter_id=DeadLetter.objects.get().pk, user=lea).is_sent
    second.step()
    (message,) = second.consume()
    (token,) = [value for name, value in message.headers.items() if name.endswith("token")]
    second.capture.add_receipt(task_name="charge", token=token)
    second.step()

    first.step()

    assert not first.spool.has_records()
    letter = DeadLetter.objects.get()
    assert (letter.recovery_status, letter.occurrence_count) == (RecoveryStatus.RECOVERED, 1)


def test_second_copy_does_not_bring_back_an_erased_letter_even_if_the_workers_clock_is_ahead(start, lea):
    worker, hour = start(), timedelta(hours=1)
    worker.dashboard.clock_offset = -hour
    worker.add(subjects=[{"type": "customer", "id": "70033"}], failed_at=(datetime.now(UTC) + hour).isoformat())
    worker.parking.park()
    worker.dashboard.send_records({"worker_id": worker.reporter.worker_id}, 60)
    assert DeadLetter.objects.exists()
    assert worker.read_parked()
    erase_subject(user=lea, subject_type="customer", subject_id="70033", reason="Request", seconds=60)

    start().step()

    assert worker.read_parked() == []
    assert not DeadLetter.objects.exists()


@pytest.mark.parametrize("response", [(503, b""), (200, b"<html>"), (200, b'{"results": []}')], ids=str)
def test_parked_failure_stays_in_the_broker_until_the_dashboard_has_stored_it(start, proxy, response):  # noqa: F811
    lost, worker = start(), start()
    task_id = lost.add()
    lost.parking.park()
    proxy.before = lambda path, _body: response if path == "records" else None

    worker.step()

    assert [record["id"] for record in worker.read_parked()] == [task_id]
    proxy.before = lambda _path, _body: None
    start().step()
    assert list_identities() == [task_id]
    assert worker.read_parked() == []


def test_refused_failure_is_kept_and_reported_and_blocks_no_other(start):
    lost, worker = start(), start()
    refused_id, stored_ids = lost.add(attempts="many"), [lost.add()]
    lost.parking.park()
    stored_ids.append(lost.add())
    lost.parking.park()

    worker.step()
    worker.step()

    assert list_identities() == sorted(stored_ids)
    assert [record["id"] for record in worker.read_parked()] == [refused_id]
    (warning,) = SourceWorker.objects.get().warnings
    assert refused_id in warning


@pytest.mark.parametrize("body", ["not JSON", "{}", '[{"kind": "failure", "record_id": "../x"}]'])
def test_foreign_message_in_the_queue_becomes_a_letter(start, body):
    worker = start()
    with current_app.connection_for_write() as connection:
        connection.Producer().publish(body, routing_key=worker.parking.queue)

    worker.step()

    assert DeadLetter.objects.get().message_type == "unknown"


def test_parking_stops_at_its_limit_and_has_room_again_in_the_next_outage(start, monkeypatch):
    monkeypatch.setattr(parking, "MAX_PARKED_BYTES", 25_000)
    monkeypatch.setattr(parking, "MAX_RECORD_BYTES", 20_000)
    worker = start()
    for _outage in range(2):
        worker.add(body="x" * 30_000)
        task_ids = [worker.add(body="x" * 10_000) for _ in range(4)]

        worker.parking.park()
        start(directory=worker.directory).parking.park()

        assert [record["id"] for record in worker.read_parked()] == task_ids[:2]
        worker.step()
    assert DeadLetter.objects.count() == 10


@pytest.mark.parametrize(
    ("content_type", "is_parked"), [("application/x-python-serialize", True), ("application/x-encrypted", False)]
)
def test_arguments_that_a_serializer_keeps_from_the_broker_are_not_parked_in_plain_text(start, content_type, is_parked):
    worker = start()
    worker.add(decoded=[["Ann Smith"], {}, {}], properties={"content_type": content_type})

    worker.parking.park()

    (record,) = worker.read_parked()
    assert ("Ann Smith" in json.dumps(record)) == is_parked


@pytest.mark.slow
@pytest.mark.parametrize("warns", [True, False])
def test_worker_whose_broker_refuses_the_queue_uses_its_spool_alone(start, sqs_url, warns):
    options = {"predefined_queues": {"celery": {"url": f"{sqs_url}/celery"}}, "region": "eu-west-1", "is_secure": False}
    with Celery(set_as_current=False, fixups=[]) as app:
        app.conf.broker_read_url = app.conf.broker_write_url = sqs_url.replace("http://", "sqs://test:test@")
        app.conf.broker_transport_options = options
        worker = start(app=app, warn_if_temporary=warns)
        task_id = worker.add()

        worker.parking.park()

        assert worker.step() is None
    assert list_identities() == [task_id]
    assert [TEMPORARY_SPOOL in warning for warning in SourceWorker.objects.get().warnings] == [True] * warns


def test_queue_depends_on_the_source_and_the_dashboard_but_not_on_the_token(monkeypatch):
    def name_queue(url, source, secret):
        return SpoolLocation(current_app, "", url, f"dls_{source}_{secret * 48}").parking_queue

    queue = name_queue("https://letters.example", "billing", "a")
    local_queue = CeleryConnector("celery").capture.parking_queue
    monkeypatch.setitem(connections.settings["default"], "NAME", "other")

    assert name_queue("https://letters.example", "billing", "b") == queue
    assert name_queue("https://letters.example", "shipping", "a") != queue
    assert name_queue("https://staging.example", "billing", "a") != queue
    assert CeleryConnector("celery").capture.parking_queue != local_queue


@pytest.mark.slow
def test_ten_thousand_failures_are_parked_and_taken_back_in_bounded_memory(start, proxy):  # noqa: F811
    lost, worker, received = start(), start(), set()
    for _ in range(10_000):
        lost.add(body="x" * 4_000)

    def store(_path, body):
        ids = [record["record_id"] for record in json.loads(body)["records"]]
        received.update(map(hash, ids))
        return 200, json.dumps({"results": [{"record_id": each, "outcome": "stored"} for each in ids]}).encode()

    proxy.before = store  # The dashboard runs in this process, so its memory would count too.
    tracemalloc.start()
    try:
        lost.parking.park()
        shutil.rmtree(lost.directory)
        assert worker.parking.take_back(seconds=600)
        _size, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert len(received) == 10_000
    assert peak < 10 * 2**20  # The records have 40 MiB.


@pytest.fixture
def rabbitmq_app(rabbitmq4_url):
    with Celery(set_as_current=False, fixups=[]) as app:
        app.conf.broker_read_url = app.conf.broker_write_url = rabbitmq4_url
        yield app


@pytest.mark.slow
def test_worker_with_a_lasting_spool_creates_no_queue_in_rabbitmq(start, rabbitmq_app, monkeypatch):
    monkeypatch.setattr(parking, "is_temporary", lambda _directory: False)
    worker = start(app=rabbitmq_app)

    worker.step()
    worker.step()

    assert SourceWorker.objects.get().warnings == []
    with rabbitmq_app.connection_for_write() as connection, pytest.raises(NotFound):
        connection.default_channel.queue_declare(worker.parking.queue, passive=True)


@pytest.mark.slow
def test_failure_that_is_too_large_for_rabbitmq_blocks_no_other(start, rabbitmq_app, monkeypatch):
    monkeypatch.setattr(parking, "MAX_RECORD_BYTES", parking.MAX_PARKED_BYTES)
    worker = start(app=rabbitmq_app)
    worker.add(body="x" * 17 * 2**20)  # RabbitMQ 4 accepts 16 MiB.
    task_id = worker.add()

    worker.parking.park()

    assert [record["id"] for record in worker.read_parked()] == [task_id]


@pytest.mark.slow
def test_failure_returns_to_rabbitmq_if_the_worker_ends_while_it_is_sent(start, rabbitmq_app, monkeypatch):
    lost, interrupted = start(app=rabbitmq_app), start(app=rabbitmq_app)
    task_id = lost.add()
    lost.parking.park()
    monkeypatch.setattr(interrupted.dashboard, "send_parked", Mock(side_effect=SystemExit))
    with pytest.raises(SystemExit):
        interrupted.step()

    worker = start(app=rabbitmq_app)

    eventually(lambda: worker.step() or list_identities() == [task_id], "the failure is stored")
    assert list_identities() == [task_id]
