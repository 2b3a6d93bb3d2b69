"""A pool process behaves the same whether it is forked, as on Linux, or spawned, as on macOS."""

import os
import signal
from functools import partial

import pytest

from tests.support.workers import TIMEOUT, eventually
from tests.system.worker.cluster import CELERY, QUEUES, WORKER, start_cluster, unique_payloads

pytestmark = pytest.mark.slow

SEND_TASK = "from celery import current_app; current_app.send_task({!r}, {!r}, queue='inbox')"
WAITING_JOBS = "SELECT name FROM queues_due_work WHERE succeeded_at IS NULL"


@pytest.fixture(scope="module")
def shared_cluster(tmp_path_factory):
    with start_cluster(tmp_path_factory.mktemp("cluster")) as cluster:
        cluster.wait_for_periodic_jobs()
        cluster.kill_worker()
        yield cluster


@pytest.fixture(params=["fork", "spawn"])
def cluster(request, shared_cluster, monkeypatch):
    """The cluster without a worker. Like those of a host project, its new workers run Django's system checks."""
    monkeypatch.setitem(shared_cluster.fork_server.environment, "TEST_START_METHOD", request.param)
    monkeypatch.setitem(shared_cluster.fork_server.environment, "CELERY_SKIP_CHECKS", "")
    monkeypatch.setattr(shared_cluster, "start_worker", partial(shared_cluster.start_worker, processes=1))
    shared_cluster.gate.unlink(missing_ok=True)
    yield shared_cluster
    shared_cluster.gate.touch()
    shared_cluster.kill_worker()
    shared_cluster.execute("DELETE FROM wh_inbox")


def start_stream_at_gate(cluster):
    """Send three messages to one stream, and return their payloads once the first is waiting at the gate."""
    payloads = unique_payloads(3)
    cluster.send("test.Gate", *payloads, stream=payloads[0])
    eventually(lambda: payloads[0] in cluster.starts(), "the handler starts")
    return payloads


def begin_shutdown(cluster, worker, kill=os.kill):
    kill(worker.pid, signal.SIGTERM)
    eventually(lambda: "Warm shutdown" in cluster.log(worker), "the worker starts to shut down")


def find_draining_process(cluster):
    """Return the process ID of the latest worker's pool process, which the heartbeats link to that worker."""
    statement = """
        SELECT process.process_id
          FROM wh_service_instances process
          JOIN wh_service_instances worker ON worker.instance_id::text = process.metadata ->> 'worker'
         WHERE worker.process_id = %s AND process.metadata ->> 'draining' IS NOT NULL
         ORDER BY process.started_at DESC
    """
    return eventually(lambda: cluster.execute(statement, cluster.worker.pid), "the process reports its worker")[0][0]


def test_every_periodic_job_runs(cluster):
    cluster.start_worker()

    cluster.wait_for_periodic_jobs()

    assert len(cluster.execute("SELECT name FROM queues_due_work")) > 10


def test_pool_process_follows_the_queues_that_its_worker_consumes(cluster):
    (first, second), published = unique_payloads(2), unique_payloads(1)
    cluster.run_python(f"import queues; queues.publish('test.Good', {published[0]!r}, destination='here')")
    cluster.execute("UPDATE queues_due_work SET due_at = now(), succeeded_at = NULL WHERE name = 'apply retention'")
    cluster.start_worker(queues="inbox")
    for payload in (first, second):
        cluster.send("test.Good", payload)
        cluster.assert_handled_once([payload])
    assert cluster.execute("SELECT count(*) FROM wh_outbox") == [(1,)]
    assert ("apply retention",) in cluster.execute(WAITING_JOBS)

    for queue in ("outbox", "recovery"):
        assert cluster.start(*CELERY, "control", "--timeout=5", "add_consumer", queue).wait(TIMEOUT) == 0

    cluster.assert_handled_once(published)
    eventually(lambda: not cluster.execute(WAITING_JOBS), "the job has run")


@pytest.mark.parametrize("kill", [os.kill, os.killpg])
def test_replacement_of_a_killed_pool_process_stops_with_its_worker(cluster, kill):
    cluster.start_worker()
    running, *waiting = payloads = start_stream_at_gate(cluster)
    os.kill(killed := find_draining_process(cluster), signal.SIGKILL)
    eventually(lambda: cluster.starts().count(running) == 2, "the next process runs the message")
    eventually(lambda: find_draining_process(cluster) != killed, "the next process reports its worker")

    begin_shutdown(cluster, cluster.worker, kill)
    ((signalled_at,),) = cluster.execute("SELECT now()")
    statement = (
        "SELECT 1 FROM wh_service_instances"
        " WHERE metadata ->> 'draining' IS NOT NULL AND last_heartbeat_at > %s::timestamptz + interval '3 seconds'"
    )
    eventually(lambda: cluster.execute(statement, signalled_at), "the handler outlives SIGTERM")
    cluster.gate.touch()

    assert cluster.worker.wait(TIMEOUT) == 0
    assert cluster.get_effects(payloads) == [running]
    assert cluster.get_queued(waiting) == [(0, None)] * 2


def test_shutdown_stops_only_one_of_two_workers_on_a_host(cluster):
    cluster.start_worker()
    stopping = cluster.worker
    try:
        first = start_stream_at_gate(cluster)
        cluster.start_worker()
        second = start_stream_at_gate(cluster)

        begin_shutdown(cluster, stopping)
        cluster.gate.touch()

        assert stopping.wait(TIMEOUT) == 0
        cluster.assert_handled_once(first + second)
    finally:
        cluster.kill_worker(stopping)


def test_worker_that_is_killed_while_it_stops_does_not_stop_the_next(cluster, tmp_path):
    cluster.start_worker(TMPDIR=str(tmp_path))
    payloads = start_stream_at_gate(cluster)
    begin_shutdown(cluster, cluster.worker)

    cluster.kill_worker()

    assert [path for path in tmp_path.rglob("*") if path.is_file()] == []
    cluster.gate.touch()
    cluster.start_worker(TMPDIR=str(tmp_path))
    cluster.assert_handled_once(payloads)


def test_worker_waits_for_a_database_that_is_down_at_its_start(cluster):
    payloads, (last_task,) = unique_payloads(1), unique_payloads(1)
    cluster.gate.touch()
    cluster.send("test.Good", *payloads)
    cluster.run_python(SEND_TASK.format("queues.drain", ["wh_inbox", True]))
    cluster.run_python(SEND_TASK.format("shop.work", [last_task]))
    cluster.servers.postgres.stop()
    try:
        cluster.start_worker()
        eventually(lambda: last_task in cluster.starts("task"), "the process has run the waiting tasks")
    finally:
        cluster.servers.postgres.start()

    cluster.assert_handled_once(payloads)
    assert cluster.log(cluster.worker).count("database_not_ready") == 1
    assert "raised unexpected" not in cluster.log(cluster.worker)


def test_worker_waits_for_a_broker_that_is_down_at_its_start(cluster):
    payloads = unique_payloads(1)
    cluster.send("test.Good", *payloads)
    cluster.servers.valkey.stop()
    try:
        cluster.worker = cluster.start(*CELERY, *WORKER, "--concurrency=1", "-Q", QUEUES)
        eventually(lambda: "Cannot connect" in cluster.log(cluster.worker), "the worker has tried the broker")
    finally:
        cluster.servers.valkey.start()

    cluster.assert_handled_once(payloads)
    cluster.wait_for_periodic_jobs()


def test_task_gets_a_new_connection_after_an_earlier_task_has_lost_its_own(cluster):
    (payload,) = unique_payloads(1)
    cluster.start_worker(queues="shop")

    cluster.run_python(
        "from tests.system.worker.shop.tasks import lose_connection, send; lose_connection.apply_async(queue='shop');"
        f" send.apply_async(['test.Good', {payload!r}], queue='shop')"
    )

    eventually(lambda: cluster.get_queued([payload]), "the second task has sent its message")


def test_task_that_a_pool_process_starts_goes_to_a_queue_of_the_worker(cluster):
    (payload,) = unique_payloads(1)
    cluster.start_worker()

    cluster.run_python(SEND_TASK.format("shop.start_send", ["test.Good", payload]))

    cluster.assert_handled_once([payload])
