"""Many workers upload at once: group commit, admission and the pace of uploads."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from types import SimpleNamespace

import pytest
from django.db import OperationalError, connection
from django.test.utils import CaptureQueriesContext

from deadletters.base.requests import WAS_QUEUED
from deadletters.conf import conf
from deadletters.connectors.celery import running
from deadletters.contrib.api import throttle
from deadletters.contrib.api.uploads import admission, batches, group_commit, upload_pace
from deadletters.models import DeadLetter, TaskDelivery
from queues.db import fetch_value
from queues.models import OutboxMessage
from tests.support.budgets import AMPLE_SECONDS
from tests.support.connectors import recover_and_drain
from tests.support.locking import open_connection
from tests.support.protocol import RemoteWorker, acknowledgement, failure
from tests.support.workers import eventually

pytestmark = pytest.mark.django_db


@pytest.fixture(autouse=True)
def clock(monkeypatch):
    clock = SimpleNamespace(now=0, monotonic=lambda: clock.now)
    monkeypatch.setattr(throttle, "time", clock)
    monkeypatch.setattr(upload_pace, "time", clock)
    monkeypatch.setattr(upload_pace, "_rates", {})
    return clock


@pytest.fixture
def upload(transactional_db):
    """Return a function that uploads a failure from another thread. Its future gives the status code."""

    def post(worker, task_id, **fields):
        worker.client.defaults[WAS_QUEUED] = True
        try:
            return worker.post("records", {"records": [failure(id=task_id, **fields)]}).status_code
        finally:
            connection.close()

    with ThreadPoolExecutor(10) as pool:
        yield lambda task_id, **fields: pool.submit(post, RemoteWorker(), task_id, **fields)


@pytest.fixture
def under_load(monkeypatch):
    monkeypatch.setattr(upload_pace, "FREE_RATE", 0.01)
    monkeypatch.setattr(group_commit, "GATHER_SECONDS", AMPLE_SECONDS)


@contextmanager
def hold_half_of_the_threads():
    with ExitStack() as stack:
        for _ in range(conf().web_threads // 2):
            stack.enter_context(admission.limit_imports("billing"))
        yield


def count_transactions():
    return fetch_value("SELECT count(DISTINCT xmin::text) FROM deadletters_occurrences")


def test_queued_burst_waits_for_another_web_server_without_refusals(upload):
    with open_connection() as other, other.transaction(), hold_half_of_the_threads():
        other.execute("SELECT pg_advisory_xact_lock(hashtext('deadletters_import'), hashtext('billing'))")
        futures = [upload(str(number)) for number in range(8)]
        sql = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'advisory'"
        eventually(lambda: fetch_value(sql), "a group waits for the lock")
        assert not any(future.done() for future in futures)

    assert [future.result() for future in futures] == [200] * 8
    assert DeadLetter.objects.count() == 8


def test_uploads_share_a_transaction_under_load(upload, under_load):
    futures = [upload(str(number)) for number in range(group_commit.GATHER_UPLOADS)]

    assert {future.result() for future in futures} == {200}
    assert (DeadLetter.objects.count(), count_transactions()) == (len(futures), 1)


@pytest.mark.parametrize("source_reason", ["", "worker_died"])
@pytest.mark.parametrize("task_id", ["task", None])
def test_record_that_is_repeated_within_a_group_is_stored_once(upload, under_load, task_id, source_reason):
    fields = {"record_id": "same", "source_reason": source_reason, "failed_at": "2025-01-01T00:00:00Z"}
    futures = [upload(task_id, **fields) for _ in range(group_commit.GATHER_UPLOADS)]

    assert {future.result() for future in futures} == {200}
    assert (DeadLetter.objects.count(), fetch_value("SELECT count(*) FROM deadletters_occurrences")) == (1, 1)


def test_group_has_a_bounded_number_of_records(upload, under_load, monkeypatch):
    monkeypatch.setattr(group_commit, "MAX_RECORDS", 1)
    monkeypatch.setattr(group_commit, "GATHER_SECONDS", 0.2)

    assert [future.result() for future in (upload("1"), upload("2"))] == [200, 200]
    assert count_transactions() == 2


@pytest.mark.parametrize(("error", "statuses"), [(OperationalError, [503, 200]), (admission.SourceBusy, [429, 429])])
def test_failed_group_confirms_only_the_uploads_that_it_then_commits(upload, under_load, monkeypatch, error, statuses):
    def store_records(connector, batch, store=batches.store_records):
        store(connector, batch)
        if any(message.identity == "bad" for message in batch.messages):
            raise error

    monkeypatch.setattr(batches, "store_records", store_records)
    monkeypatch.setattr(group_commit, "GATHER_UPLOADS", 2)

    assert [future.result() for future in (upload("bad"), upload("good"))] == statuses
    assert DeadLetter.objects.count() == statuses.count(200)


def test_flood_of_failures_starves_no_other_request_or_source(operator):
    worker = RemoteWorker()
    recover_and_drain(worker.fail(), operator)
    with hold_half_of_the_threads():
        assert worker.post("records", '{"records": [{"kind": "failure", "never parsed"').status_code == 429
        worker.beat()
        (recovery,) = worker.claim()
        assert worker.post("records", {"records": [failure(id="2"), acknowledgement(recovery)]}).status_code == 429
        assert not OutboxMessage.objects.exists()
        assert worker.send(failure(kind="running", worker_id=worker.id)) == ["stored"]
        RemoteWorker("shipping").fail()


@pytest.mark.parametrize("has_id", [True, False])
def test_only_the_worker_that_ignores_the_pace_is_refused(clock, monkeypatch, has_id):
    def post(worker):
        envelope = {"worker_id": worker.id} if has_id else {}
        return worker.post("records", envelope | {"records": [failure(worker="celery@host" if has_id else worker.id)]})

    monkeypatch.setattr(upload_pace, "FREE_RATE", 10)
    monkeypatch.setattr(throttle, "BURST", 4)
    noisy, quiet = RemoteWorker(), RemoteWorker()
    assert post(noisy).json()["upload_seconds"] == 0
    for _ in range(200):
        upload_pace.count_upload("billing")

    assert [post(noisy).status_code for _ in range(5)] == [200, 200, 200, 200, 429]
    assert post(quiet).json()["upload_seconds"] == upload_pace.MAX_UPLOAD_SECONDS
    assert post(RemoteWorker("shipping")).json()["upload_seconds"] == 0
    clock.now += int(post(noisy)["Retry-After"])
    assert post(noisy).status_code == 200


def test_running_records_are_measured_again_only_at_the_limit(monkeypatch):
    monkeypatch.setattr(running, "USAGE_SECONDS", AMPLE_SECONDS)
    monkeypatch.setattr(running, "MAX_RECORDS", 2)
    worker = RemoteWorker("measured")
    first, second, third = (failure(kind="running", worker_id=worker.id) for _ in range(3))
    worker.send(first)
    with CaptureQueriesContext(connection) as queries:
        worker.send(second)

    assert sum(TaskDelivery._meta.db_table in query["sql"] for query in queries) == 1
    assert worker.send(third) == ["refused"]
    worker.send({"record_id": "1", "kind": "ended", "running_id": first["record_id"], "state": "SUCCESS"})
    assert worker.send(third) == ["stored"]
