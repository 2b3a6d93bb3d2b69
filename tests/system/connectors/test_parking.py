"""Failures wait in the broker while the dashboard is down. `tests/system/celery` does this with real workers."""

import json
import shutil
import sys
import tracemalloc
from datetime import UTC, datetime, timedelta
from hashlib import sha256
from unittest.mock import Mock
from uuid import uuid4

import pytest
from amqp.exceptions import NotFound
from celery import Celery, current_app
from django.db import connections
from kombu import Queue
from redis import Redis

from deadletters.client.sending import parking
from deadletters.client.sending.reporter import Reporter
from deadletters.client.storage.directories import SpoolLocation
from deadletters.client.storage.spool import create_record_id
from deadletters.common.heartbeats import TEMPORARY_SPOOL
from deadletters.connectors.celery.connector import CeleryConnector, LocalDashboard
from deadletters.connectors.remote.tokens import issue_token
from deadletters.erasure.services import erase_subject
from deadletters.letters import services
from deadletters.models import DeadLetter, RecoveryStatus, RemoteSource, SourceWorker
from tests.support.budgets import AMPLE_SECONDS
from tests.support.launcher import run_broker
from tests.support.protocol import failure
from tests.support.workers import eventually
from tests.system.celery.deployment import stop_database
from tests.system.connectors.test_client import Service, list_identities, proxy  # noqa: F401
from tests.system.embedded.conftest import shared_tmp  # noqa: F401

pytestmark = pytest.mark.django_db(transaction=True)

FOLDERS = ("data_folder_in", "data_folder_out", "control_folder")
RABBITMQ, SQS = (pytest.param(name, marks=pytest.mark.slow) for name in ("rabbitmq", "sqs"))


class Worker(Service):
    """A worker in a container of its own, unless it is given another's directory."""

    def __init__(self, directory, url, token, queue, **options):
        super().__init__(directory, url, token, queue, **options)
        self.directory, self.spool = directory, self.capture.spool
        self.capture.source = SpoolLocation(self.app, "", url, token).source
        self.capture.address = (self.dashboard.api.url,)
        self.reporter = Reporter(self.capture, self.dashboard, self)
        self.reporter.probe = Mock(get_samples=dict)
        self.parking = self.reporter.parking

    def add(self, **fields):
        record = failure(**{"id": str(uuid4()), "failed_at": datetime.now(UTC).isoformat(), **fields})
        del record["record_id"]
        self.spool.add(record)
        return record["id"]

    def read_messages(self, queue_name=None):
        """Return the bodies of the parked messages, and leave them in the broker."""
        with self.app.connection_for_write() as connection:
            queue = Queue(queue_name or self.parking.queue, channel=connection.default_channel)
            messages = list(iter(queue.get, None))
            for message in messages:
                message.requeue()
            return [message.body for message in messages]

    def read_parked(self, queue_name=None):
        return [record for body in self.read_messages(queue_name) for record in json.loads(body)]

    def list_parked_ids(self):
        return sorted(record["id"] for record in self.read_parked())

    def purge(self):
        with self.app.connection_for_write() as connection:
            connection.default_channel.queue_purge(self.parking.queue)

    def report_warnings(self):
        """Send only a heartbeat, and return the warnings that the Sources page has for this worker."""
        self.reporter.send_heartbeat()
        return SourceWorker.objects.get(worker_id=self.reporter.worker_id).warnings


def create_app(url, **options):
    app = Celery(f"shop-{uuid4().hex}", set_as_current=False, fixups=[])
    app.conf.broker_read_url = app.conf.broker_write_url = url
    app.conf.broker_transport_options = options
    return app


def park_as_version_0_9_0(app, source, *address, count=1, **fields):
    """Fill the queue that is named after the dashboard's address. Return its name and the tasks' IDs."""
    digest = sha256(ascii((source, *address)).encode()).hexdigest()[:16]
    queue = Queue(f"deadletters-parked-{source}-{digest}", queue_arguments={"x-queue-type": "classic"})
    records = [failure(record_id=create_record_id(), id=str(uuid4()), **fields) for _ in range(count)]
    with app.connection_for_write() as connection:
        for record in records:
            connection.Producer().publish([record], routing_key=queue.name, declare=[queue])
    return queue.name, sorted(record["id"] for record in records)


@pytest.fixture
def app(request):
    """An app with a name of its own, on the broker that the test's parameter names."""
    broker, options = getattr(request, "param", "valkey"), {}
    if broker == "valkey":
        url, options = current_app.conf.broker_url, {"global_keyprefix": f"{uuid4().hex}-"}
    elif broker == "rabbitmq":
        url, options = request.getfixturevalue("rabbitmq4_url"), {"confirm_publish": True}
    elif broker == "sqs":
        url = request.getfixturevalue("sqs_url").replace("http://", "sqs://test:test@")
        options = {"region": "eu-west-1", "is_secure": False, "wait_time_seconds": 0, "queue_name_prefix": "test-"}
    else:
        url, options = "filesystem://", dict.fromkeys(FOLDERS, str(request.getfixturevalue("tmp_path")))
    with create_app(url, **options) as app:
        yield app


@pytest.fixture
def valkey(shared_tmp):  # noqa: F811
    """A client of a separate server, which the test may reconfigure. Its attribute `app` uses that server."""
    with (
        run_broker(shared_tmp) as url,
        Redis(unix_socket_path=url.removeprefix("redis+socket://")) as client,
        create_app(url, global_keyprefix="shop-") as client.app,
    ):
        yield client


@pytest.fixture
def start(proxy, tmp_path, monkeypatch):  # noqa: F811
    monkeypatch.setattr(current_app, "main", f"shop-{uuid4().hex}")  # The tests share their broker.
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


@pytest.mark.parametrize("app", ["valkey", RABBITMQ], indirect=True)
def test_one_limit_covers_all_workers_and_the_rest_stays_in_their_spools(start, app, monkeypatch):
    monkeypatch.setattr(parking, "MAX_MESSAGES", 3, raising=False)
    monkeypatch.setattr(parking, "OVERFLOW_WARNING_SECONDS", 0)
    workers = [start(app=app) for _ in range(3)]
    for _outage in range(2):
        task_ids = [worker.add(body="x" * 60_000) for worker in workers for _ in range(2)]

        for worker in workers * 2:
            worker.parking.park()

        assert workers[0].list_parked_ids() == sorted(task_ids[:3])
        assert [len(worker.report_warnings()) for worker in workers] == [0, 1, 1]
        for worker in workers:
            worker.step()
            assert worker.report_warnings() == []
    assert DeadLetter.objects.count() == 12


@pytest.mark.parametrize("app", ["valkey", RABBITMQ, SQS], indirect=True)
def test_trickle_of_small_failures_fills_the_bytes_of_the_queue_and_no_more(start, app, monkeypatch):
    monkeypatch.setattr(parking, "MAX_MESSAGES", 3)
    monkeypatch.setattr(parking, "MESSAGE_BYTES", 3_000)
    workers = [start(app=app) for _ in range(2)]

    for worker in workers * 18:
        worker.add()
        worker.parking.park()

    bodies = workers[0].read_messages()
    assert len(bodies) == 3
    assert all(2_500 < len(body) <= 3_000 for body in bodies)
    task_ids = [record["id"] for body in bodies for record in json.loads(body)]
    assert len(task_ids) == len(set(task_ids))
    assert [len(worker.report_warnings()) for worker in workers] == [1, 1]


@pytest.mark.parametrize("app", ["valkey", RABBITMQ], indirect=True)
def test_small_failure_passes_full_messages_and_failures_that_fit_nowhere(start, app, monkeypatch):
    monkeypatch.setattr(parking, "MAX_MESSAGES", 3)
    worker = start(app=app)
    task_ids = [worker.add(body="x" * size) for size in (99_000, 99_000, 60_000)]
    worker.parking.park()
    for _ in range(2):
        worker.add(body="x" * 99_000)
    task_ids.append(worker.add(body="x" * 2_000))

    worker.parking.park()

    assert worker.list_parked_ids() == sorted(task_ids)


@pytest.mark.parametrize("app", ["valkey", RABBITMQ], indirect=True)
@pytest.mark.parametrize("is_published", [False, True])
def test_worker_that_ends_while_it_extends_a_message_loses_no_failure(start, app, monkeypatch, is_published):
    monkeypatch.setattr(parking, "MAX_MESSAGES", 1)
    lost, interrupted, publish = start(app=app), start(app=app), parking._publish
    task_id = lost.add()
    lost.parking.park()
    interrupted.add()
    monkeypatch.setattr(parking, "_publish", lambda *args: sys.exit(is_published and publish(*args)))

    with pytest.raises(SystemExit):
        interrupted.parking.park()

    eventually(lambda: lost.list_parked_ids().count(task_id) == 1 + is_published, "the old message is in the queue")


@pytest.mark.parametrize("app", ["valkey", RABBITMQ], indirect=True)
def test_message_that_another_worker_extends_does_not_look_lost_but_a_purge_does(start, app, monkeypatch):
    monkeypatch.setattr(parking, "MAX_MESSAGES", 5)
    worker, other, publish, task_ids = start(app=app), start(app=app), parking._publish, []
    for _ in range(5):
        task_ids.append(worker.add())
        worker.parking.park()
    other_id = other.add()

    def publish_after_another_round(*args):
        monkeypatch.setattr(parking, "_publish", publish)
        worker.parking.park()
        publish(*args)

    monkeypatch.setattr(parking, "_publish", publish_after_another_round)
    other.parking.park()

    assert worker.list_parked_ids() == sorted([*task_ids, other_id])
    worker.purge()
    worker.parking.park()
    assert worker.list_parked_ids() == sorted(task_ids)


@pytest.mark.parametrize(("failure_count", "warning_count"), [(1, 0), (3, 1)])
def test_worker_that_empties_a_full_queue_warns_for_a_while(start, monkeypatch, failure_count, warning_count):
    monkeypatch.setattr(parking, "MAX_MESSAGES", 2)
    lost, worker = start(), start()
    for _ in range(failure_count):
        lost.add(body="x" * 60_000)
    lost.parking.park()

    worker.step()
    worker.step()

    assert [worker.parking.queue in warning for warning in worker.report_warnings()] == [True] * warning_count
    monkeypatch.setattr(parking, "OVERFLOW_WARNING_SECONDS", 0)
    assert worker.report_warnings() == []


@pytest.mark.slow
def test_worker_that_finds_failures_in_a_half_full_redis_warns(start, valkey):
    lost, worker = start(app=valkey.app), start(app=valkey.app, warn_if_temporary=False)
    lost.add()
    lost.parking.park()
    valkey.config_set("maxmemory", int(valkey.info("memory")["used_memory"] * 1.7))

    worker.step()

    (warning,) = worker.report_warnings()
    assert "maxmemory" in warning


@pytest.mark.slow
def test_half_full_redis_is_reported_before_an_outage_until_it_has_room(start, valkey):
    valkey.config_set("maxmemory", int(valkey.info("memory")["used_memory"] * 1.7))
    worker = start(app=valkey.app)

    worker.step()

    (warning,) = worker.report_warnings()
    assert "maxmemory" in warning
    valkey.config_set("maxmemory", valkey.info("memory")["used_memory"] * 4)
    worker.step()
    assert worker.report_warnings() == []


def test_rest_is_parked_once_the_queue_has_room(start, monkeypatch):
    monkeypatch.setattr(parking, "MAX_MESSAGES", 1, raising=False)
    first, second = start(), start()
    first.add(body="x" * 60_000)
    first.parking.park()
    task_id = second.add(body="x" * 60_000)
    second.parking.park()
    first.step()

    second.parking.park()

    assert second.list_parked_ids() == [task_id]
    assert second.report_warnings() == []


def test_large_failure_stays_in_the_spool_and_no_message_exceeds_its_size(start):
    worker = start()
    large_id = worker.add(body="é" * 20_000)  # JSON needs six bytes for each.
    task_ids = [worker.add(body="x" * 9_700) for _ in range(30)]

    worker.parking.park()

    assert worker.list_parked_ids() == sorted(task_ids)
    assert max(map(len, worker.read_messages())) <= parking.MESSAGE_BYTES
    (warning,) = worker.report_warnings()
    assert str(worker.spool.directory) in warning
    worker.step()
    assert list_identities() == sorted([large_id, *task_ids])
    assert worker.report_warnings() == []


@pytest.mark.slow
def test_parking_leaves_half_of_the_memory_of_redis_to_tasks(start, valkey):
    limit = valkey.info("memory")["used_memory"] + 20 * 2**20
    valkey.config_set("maxmemory", limit)
    worker = start(app=valkey.app)
    for _ in range(5_000):
        worker.add(body="x" * 4_000)

    worker.parking.park()

    assert 0.4 < valkey.info("memory")["used_memory"] / limit < 0.55
    for _ in range(1_000):
        valkey.app.send_task("charge", ["x" * 4_000])
    assert worker.spool.waiting_count == 5_000
    (warning,) = worker.report_warnings()
    assert "maxmemory" in warning


@pytest.mark.slow
def test_failure_is_parked_in_a_redis_that_does_not_tell_its_memory(start, valkey):
    valkey.execute_command("ACL", "SETUSER", "default", "-info")
    worker = start(app=valkey.app)
    task_id = worker.add()

    worker.parking.park()

    assert worker.list_parked_ids() == [task_id]


@pytest.mark.slow
def test_failures_are_taken_back_from_a_redis_that_is_full(start, valkey, proxy):  # noqa: F811
    worker = start(app=valkey.app)
    url = worker.dashboard.api.url
    queue, task_ids = park_as_version_0_9_0(valkey.app, "billing", url, count=20, body="x" * 90_000)
    valkey.config_set("maxmemory", valkey.info("memory")["used_memory"] - 500_000)
    proxy.before = lambda path, _body: (503, b"") if path == "records" else None
    worker.step()
    proxy.before = lambda _path, _body: None

    start(app=valkey.app).step()

    assert list_identities() == task_ids
    assert worker.read_parked(queue) == []


@pytest.mark.parametrize("app", ["valkey", RABBITMQ], indirect=True)
def test_failures_that_the_queue_has_lost_are_parked_again_once(start, app):
    workers = [start(app=app) for _ in range(3)]
    task_ids = sorted(worker.add() for worker in workers)
    for worker in workers * 2:
        worker.parking.park()
    workers[0].purge()
    workers += [start(app=app, directory=worker.directory) for worker in workers]

    for worker in workers * 2:
        worker.parking.park()

    assert workers[0].list_parked_ids() == task_ids
    for worker in [start(app=app), *workers]:
        worker.step()
    assert sorted(DeadLetter.objects.values_list("origin__identity", "occurrence_count")) == [(i, 1) for i in task_ids]


@pytest.mark.slow
@pytest.mark.parametrize("has_snapshot", [False, True])
def test_loss_in_redis_is_noticed_although_another_worker_has_refilled_the_queue(start, valkey, has_snapshot):
    worker, other = start(app=valkey.app), start(app=valkey.app)
    task_ids = [worker.add()]
    worker.parking.park()
    snapshot = {key: valkey.dump(key) for key in valkey.scan_iter() if has_snapshot}
    task_ids.append(worker.add())
    worker.parking.park()
    valkey.flushall()
    for key, value in snapshot.items():
        valkey.restore(key, 0, value)
    task_ids += [other.add(body="x" * 60_000) for _ in range(3)]
    other.parking.park()

    start(app=valkey.app, directory=worker.directory).parking.park()

    assert set(worker.list_parked_ids()) == set(task_ids)


def test_worker_that_alone_is_cut_off_parks_again_ever_more_rarely_but_also_when_it_stops(start, proxy):  # noqa: F811
    cut_off, healthy = start(shutdown_seconds=0), start()
    task_id = cut_off.add()
    cut_off.parking.repeat_backoff.interval = parking.MAX_BACKOFF_SECONDS
    counts = []
    for _ in range(4):
        cut_off.parking.park()
        counts.append(len(cut_off.read_parked()))
        healthy.step()
    assert counts == [1, 1, 0, 0]
    assert DeadLetter.objects.get().occurrence_count == 1
    proxy.before = lambda _path, _body: (401, b"{}")
    cut_off.reporter.start()

    cut_off.reporter.stop()

    cut_off.reporter.join()
    assert cut_off.list_parked_ids() == [task_id]


def test_failures_that_return_to_the_queue_are_not_parked_again(start, proxy):  # noqa: F811
    worker = start()
    task_ids = sorted(worker.add(body="x" * 60_000) for _ in range(3))
    worker.parking.park()
    proxy.before = lambda path, _body: (503, b"") if path == "records" else None
    start().step()

    worker.parking.park()

    assert worker.list_parked_ids() == task_ids


@pytest.mark.parametrize(
    ("content_type", "is_parked"), [("application/x-python-serialize", True), ("application/x-encrypted", False)]
)
def test_arguments_that_a_serializer_keeps_from_the_broker_are_not_parked_in_plain_text(start, content_type, is_parked):
    worker = start()
    worker.add(decoded=[["Ann Smith"], {}, {}], properties={"content_type": content_type})

    worker.parking.park()

    (record,) = worker.read_parked()
    assert ("Ann Smith" in json.dumps(record)) == is_parked


def test_log_and_variables_stay_in_the_spool_and_are_not_parked(start):
    worker = start()
    worker.add(diagnostics={"log": [{"message": "Ann Smith"}]})

    worker.parking.park()

    assert "Ann Smith" not in json.dumps(worker.read_parked())
    assert len(worker.read_parked()) == 1
    assert "Ann Smith" in json.dumps(list(worker.parking.spool.read_unsent(skip=set())))


@pytest.mark.slow
@pytest.mark.parametrize("warns", [True, False])
def test_worker_whose_broker_refuses_the_queue_uses_its_spool_alone(start, sqs_url, warns):
    options = {"predefined_queues": {"celery": {"url": f"{sqs_url}/celery"}}, "region": "eu-west-1", "is_secure": False}
    with create_app(sqs_url.replace("http://", "sqs://test:test@"), **options) as app:
        worker = start(app=app, warn_if_temporary=warns)
        task_id = worker.add()

        worker.parking.park()

        assert worker.step() is None
    assert list_identities() == [task_id]
    assert [TEMPORARY_SPOOL in warning for warning in SourceWorker.objects.get().warnings] == [True] * warns


@pytest.mark.parametrize("app", ["valkey", RABBITMQ, SQS], indirect=True)
def test_failure_is_taken_back_after_the_url_and_the_token_have_changed(start, app):
    lost = start(app=app, url="http://127.0.0.1:1/")
    task_id = lost.add()
    lost.parking.park()

    start(app=app, token=issue_token(RemoteSource.objects.get())).step()

    assert list_identities() == [task_id]


def connect_directly(app, directory):
    connector = CeleryConnector("celery", spool_dir=directory)
    return parking.Parking(connector.capture, LocalDashboard(connector, app), app)


def test_failure_is_taken_back_after_the_database_has_moved(app, tmp_path, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setitem(connections.settings["default"], "NAME", "before")
        lost = connect_directly(app, tmp_path / "lost")
    lost.spool.add(failure(id="moved"))
    lost.park()

    connect_directly(app, tmp_path / "new").take_back(AMPLE_SECONDS)

    assert list_identities() == ["moved"]


def test_no_message_is_taken_while_the_database_is_down(app, tmp_path, monkeypatch):
    worker, idle = connect_directly(app, tmp_path / "worker"), connect_directly(app, tmp_path / "idle")
    worker.spool.add(failure())
    worker.park()
    send_parked = Mock(wraps=idle.dashboard.send_parked)
    monkeypatch.setattr(idle.dashboard, "send_parked", send_parked)

    with stop_database():
        idle.take_back(AMPLE_SECONDS)

    assert [call.args[0] for call in send_parked.call_args_list] == [[]]


@pytest.mark.parametrize("difference", ["source", "name", "default queue", "key prefix"])
def test_environments_on_one_broker_keep_their_failures_apart(start, app, difference):
    production = start(app=app)
    task_id = production.add()
    production.parking.park()
    options = {"global_keyprefix": "staging-"} if difference == "key prefix" else app.conf.broker_transport_options
    changes = {"token": issue_token(RemoteSource.objects.create(name="staging"))} if difference == "source" else {}
    with create_app(app.conf.broker_write_url, **options) as other:
        other.main = "staging" if difference == "name" else app.main
        other.conf.task_default_queue = "staging" if difference == "default queue" else app.conf.task_default_queue

        start(app=other, **changes).step()

    assert not DeadLetter.objects.exists()
    assert production.list_parked_ids() == [task_id]


@pytest.mark.parametrize("app", ["valkey", RABBITMQ, SQS, "filesystem"], indirect=True)
def test_queue_of_version_0_9_0_is_emptied(start, app):
    worker = start(app=app)
    queue, task_ids = park_as_version_0_9_0(app, "billing", worker.dashboard.api.url, count=2)

    worker.step()

    assert list_identities() == task_ids
    assert worker.read_parked(queue) == []


@pytest.mark.parametrize("app", ["valkey", RABBITMQ], indirect=True)
def test_queue_of_version_0_9_0_is_emptied_again_during_a_rolling_upgrade(start, app):
    worker, task_ids = start(app=app), []
    for _outage in range(2):
        task_ids += park_as_version_0_9_0(app, "billing", worker.dashboard.api.url)[1]

        worker.step()

    assert list_identities() == sorted(task_ids)


def test_failure_in_the_ledger_of_version_0_9_0_is_parked_in_the_new_queue(start):
    worker = start()
    task_id = worker.add()
    (record,) = worker.spool.read_unsent(skip=())
    (worker.spool.directory / "parked-records").write_text(f"{record['record_id']} 200\n")

    worker.parking.park()
    worker.parking.park()

    assert worker.list_parked_ids() == [task_id]


@pytest.mark.parametrize("app", [SQS], indirect=True)
def test_sqs_gets_only_the_new_queue_and_failures_are_parked_again_once_it_is_empty(start, app):
    worker = start(app=app, token=issue_token(RemoteSource.objects.create(name="sqs")))
    worker.step()
    task_id = worker.add()
    worker.parking.park()
    worker.purge()

    worker.parking.park()

    start(app=app, token=worker.dashboard.api.token).step()
    assert list_identities() == [task_id]
    with app.connection_for_write() as connection:
        queues = connection.default_channel.sqs().list_queues(QueueNamePrefix="test-deadletters-parked-sqs")
    assert len(queues["QueueUrls"]) == 1


@pytest.mark.parametrize("warns", [True, False])
def test_worker_on_kafka_parks_nothing_and_warns_about_its_spool(start, monkeypatch, warns):
    create_connection = Mock(side_effect=OSError)
    monkeypatch.setattr(parking, "create_brief_connection", create_connection)
    with create_app("confluentkafka://127.0.0.1:1") as app:
        worker = start(app=app, warn_if_temporary=warns)
        task_id = worker.add()

        worker.parking.park()
        worker.step()

    create_connection.assert_not_called()
    assert list_identities() == [task_id]
    assert [TEMPORARY_SPOOL in warning for warning in SourceWorker.objects.get().warnings] == [True] * warns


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
    with create_app(rabbitmq4_url) as app:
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
    monkeypatch.setattr(parking, "MESSAGE_BYTES", 17 * 2**20 + 400)
    worker = start(app=rabbitmq_app)
    worker.add(body="x" * 17 * 2**20)  # RabbitMQ 4 accepts 16 MiB.
    task_id = worker.add(body="x" * 400)

    worker.parking.park()
    worker.parking.park()

    assert [record["id"] for record in worker.read_parked()] == [task_id]


@pytest.mark.slow
def test_failure_returns_to_rabbitmq_if_the_worker_ends_while_it_is_sent(start, rabbitmq_app, monkeypatch):
    lost, interrupted = start(app=rabbitmq_app), start(app=rabbitmq_app)
    task_id = lost.add()
    lost.parking.park()
    monkeypatch.setattr(interrupted.dashboard, "send_parked", lambda records, _on_stored: records and sys.exit())
    with pytest.raises(SystemExit):
        interrupted.step()

    worker = start(app=rabbitmq_app)

    eventually(lambda: worker.step() or list_identities() == [task_id], "the failure is stored")
    assert list_identities() == [task_id]
