"""A real Celery worker and beat, with crashes and restarts of the worker, the broker and the database.

Handlers of `test.Gate` messages block until the file `cluster.gate` exists. "Effects" are the rows that handlers write.
"""

import json
import os
import signal

import pytest

from deadletters.models import RecoveryStatus
from queues.core.outcomes import Cause
from tests.support.workers import TIMEOUT, eventually
from tests.system.worker.cluster import PROCESSES, QUEUES, start_cluster, unique_payloads

DEAD_LETTER_AND_RECOVER = """
from django.core.management import call_command
from django.db import transaction
from queues import send
from tests.support.rows import move_with_sql
with transaction.atomic():
    letters = [str(move_with_sql(send("test.Good", item).message_id, cause="terminal")) for item in {payloads!r}]
call_command("dead_letters", "recover", *letters, "--canary=0", "--rate={rate}", "--yes")
"""

ASSERT_ONE_WORKER = """
from queues.models import ServiceInstance
workers = ServiceInstance.objects.workers().live()
worker = workers.get(process_id={process_id}, metadata__has_broker=True, metadata__celery_queues__contains="recovery")
assert not workers.filter(started_at__gt=worker.started_at, metadata__has_key="draining").exists()
"""


@pytest.fixture(scope="module")
def shared_cluster(tmp_path_factory):
    with start_cluster(tmp_path_factory.mktemp("cluster")) as cluster:
        yield cluster


@pytest.fixture
def cluster(shared_cluster):
    """The cluster, with the gate closed and a running worker."""
    shared_cluster.gate.unlink(missing_ok=True)
    if shared_cluster.worker.poll() is not None:
        shared_cluster.start_worker()
    yield shared_cluster
    shared_cluster.gate.touch()


@pytest.fixture
def stopped_cluster(shared_cluster):
    """The cluster without a worker. The test starts its own."""
    shared_cluster.kill_worker()
    shared_cluster.gate.unlink(missing_ok=True)
    yield shared_cluster
    shared_cluster.gate.touch()
    shared_cluster.kill_worker()


def insert_without_wakeup(cluster):
    payloads = unique_payloads(1)
    cluster.execute(
        "INSERT INTO wh_inbox (message_id, message_type, event_data)"
        " VALUES (gen_random_uuid(), 'test.Good', to_jsonb(%s::text))",
        *payloads,
    )
    return payloads


def start_at_gate(cluster, message_type="test.Gate", **options):
    """Send a message, wait until its handler is waiting at the gate, and return its payload."""
    (payload,) = unique_payloads(1)
    cluster.send(message_type, payload, **options)
    eventually(lambda: payload in cluster.starts(), "the handler starts")
    return payload


def kill_broker(cluster):
    cluster.servers.valkey.process.kill()
    cluster.servers.valkey.process.wait()


def restart_database(cluster):
    cluster.servers.postgres.stop()
    cluster.servers.postgres.start()


def crash_database(cluster):
    cluster.servers.postgres.process.send_signal(signal.SIGQUIT)
    cluster.servers.postgres.process.wait()
    cluster.servers.postgres.start()


@pytest.mark.slow
def test_worker_stands_in_for_a_stopped_beat(cluster):
    eventually(lambda: cluster.execute("SELECT name FROM queues_due_work WHERE name = 'tick'"), "a tick arrives")
    stand_in = "UPDATE queues_due_work SET due_at = due_at - interval '1 min' WHERE name = 'tick' RETURNING due_at"
    is_stopped = "SELECT name FROM queues_due_work WHERE name = 'tick' AND due_at <= now() - interval '1 min'"

    def has_stood_in():
        # A tick that was already queued may record itself once more.
        cluster.execute("UPDATE queues_due_work SET succeeded_at = now() - interval '3 min' WHERE name = 'tick'")
        return cluster.execute(stand_in) != [(None,)]

    with cluster.beat_paused():
        eventually(has_stood_in, "the worker stands in")
        cluster.assert_handled_once(insert_without_wakeup(cluster))
        eventually(lambda: has_stood_in() and cluster.execute(is_stopped), "beat counts as stopped")

    eventually(lambda: cluster.execute(stand_in) == [(None,)], "beat ticks again")


def test_failed_message_is_dead_lettered_and_recovered(cluster):
    (payload,) = payloads = unique_payloads(1)
    cluster.send("test.FailUntilGate", payload, max_attempts=1)
    cause, error = cluster.wait_for_dead_letter(payload)
    assert (cause, cluster.get_effects(payloads)) == (Cause.ATTEMPTS_EXHAUSTED, [])
    assert "no such warehouse" in error

    cluster.gate.touch()
    letter = "SELECT dead_letter_id, recovery_status FROM wh_dead_letters WHERE envelope ->> 'event_data' = %s"
    ((letter_id, _),) = cluster.execute(letter, payload)
    assert cluster.run("dead_letters", "recover", str(letter_id)).wait() == 0, cluster.log()

    cluster.assert_handled_once(payloads)
    assert cluster.execute(letter, payload) == [(letter_id, RecoveryStatus.RECOVERED)]


@pytest.mark.slow
def test_wakeups_deliver_every_source_without_beat(cluster):
    sent, published, appended = payloads = unique_payloads(3)
    with cluster.beat_paused():
        cluster.run_python(
            f"import queues; queues.send('test.Async', {sent!r});"
            f" queues.publish('test.Good', {published!r}, destination='here');"
            f" queues.append_event({appended!r}, 'test.Added', {appended!r})"
        )
        cluster.assert_handled_once(payloads)


@pytest.mark.slow
def test_poll_finds_a_message_without_a_wakeup(cluster):
    cluster.assert_handled_once(insert_without_wakeup(cluster))


@pytest.mark.slow
def test_poll_continues_if_no_worker_receives_the_ticks(stopped_cluster):
    stopped_cluster.start_worker(queues="inbox", options=["--concurrency=1"])

    for _ in range(2):
        stopped_cluster.assert_handled_once(insert_without_wakeup(stopped_cluster))


@pytest.mark.slow
def test_periodic_work_runs_in_a_single_process_that_is_replaced_after_each_task(stopped_cluster):
    cluster = stopped_cluster
    cluster.start_worker(options=["--concurrency=1", "--max-tasks-per-child=1"])
    cluster.wait_for_periodic_jobs()

    payload = start_at_gate(cluster)
    cluster.wait_for_periodic_jobs()

    cluster.gate.touch()
    cluster.assert_handled_once([payload])


@pytest.mark.slow
def test_late_wakeup_overtakes_a_backlog_of_ordinary_tasks(stopped_cluster):
    cluster, (payload, *tasks) = stopped_cluster, unique_payloads(61)
    with cluster.beat_paused():
        cluster.start_worker(queues=f"{QUEUES},shop", options=["--concurrency=2"])
        cluster.run_python(f"from tests.system.worker.shop.tasks import work\nfor each in {tasks}:"
                           " work.apply_async([each], queue='shop')")  # fmt: skip
        eventually(lambda: len(cluster.starts("task")) == 2, "every process is busy")
        cluster.send("test.Good", payload)
        with cluster.connect_to_broker() as broker:
            assert json.loads(broker.lindex(*broker.keys("*-inbox"), 0))["headers"]["expires"] is None

        cluster.gate.touch()
        cluster.assert_handled_once([payload])

    starts = cluster.starts()
    assert len(set(starts[: starts.index(payload)]) & set(tasks)) <= 6


@pytest.mark.slow
def test_burst_of_slow_messages_occupies_every_process(cluster):
    payloads = unique_payloads(3 * PROCESSES)
    with cluster.beat_paused():
        cluster.send("test.Gate", *payloads)
        eventually(lambda: len(set(payloads) & set(cluster.starts())) == PROCESSES, "every process is busy")

        assert sum(token is not None for _, token in cluster.get_queued(payloads)) == PROCESSES
        cluster.gate.touch()
        cluster.assert_handled_once(payloads)


@pytest.mark.slow
def test_other_work_continues_while_slow_messages_occupy_every_process(cluster):
    slow, (published, *recovered) = unique_payloads(PROCESSES), unique_payloads(3)
    cluster.send("test.Gate", *slow)
    eventually(lambda: set(slow) <= set(cluster.starts()), "every process is busy")

    cluster.run_python(f"import queues; queues.publish('test.Good', {published!r}, destination='here')")
    cluster.run_python(DEAD_LETTER_AND_RECOVER.format(payloads=recovered, rate=1))

    cluster.assert_handled_once([published, *recovered])
    cluster.wait_for_periodic_jobs()
    cluster.gate.touch()
    cluster.assert_handled_once(slow)


@pytest.mark.slow
def test_crash_dead_letters_only_the_message_that_caused_it(cluster):
    crashing, *healthy = unique_payloads(4)
    cluster.send("test.CrashTogether", crashing, *healthy)

    assert cluster.wait_for_dead_letter(crashing)[0] == Cause.WORKER_LOST
    cluster.assert_handled_once(healthy)


@pytest.mark.slow
def test_message_that_sends_sigterm_to_its_process_is_dead_lettered(cluster):
    (payload,) = unique_payloads(1)
    cluster.send("test.SigtermItself", payload)

    assert cluster.wait_for_dead_letter(payload)[0] == Cause.WORKER_LOST


@pytest.mark.slow
def test_process_with_an_overdue_sync_handler_is_replaced(cluster):
    overdue, later = unique_payloads(2)
    cluster.send("test.Hang", overdue, stream=overdue)

    assert "TimeLimitExceeded" in cluster.wait_for_dead_letter(overdue)[1]
    cluster.send("test.Good", later)
    cluster.assert_handled_once([later])
    assert cluster.get_effects([overdue]) == []
    cluster.run_python(ASSERT_ONE_WORKER.format(process_id=cluster.worker.pid))


@pytest.mark.slow
def test_draining_resumes_after_a_broker_restart(cluster):
    running = start_at_gate(cluster)
    during, after = unique_payloads(2)
    kill_broker(cluster)
    try:
        cluster.gate.touch()
        cluster.assert_handled_once([running])
        cluster.send("test.Good", during)
    finally:
        cluster.servers.valkey.start()

    cluster.send("test.Good", after)

    def supervise_until_handled():
        # With unacknowledged tasks, kombu's Redis transport fails to close the lost connection and the worker exits.
        if cluster.worker.poll() is not None:
            cluster.start_worker()
        return cluster.get_effects([during, after]) == [during, after]

    eventually(supervise_until_handled, "draining resumes")


@pytest.mark.slow
def test_draining_continues_after_the_broker_loses_its_data(cluster):
    payloads = unique_payloads(3)
    with cluster.connect_to_broker() as broker:
        broker.flushall()
    cluster.send("test.Good", *payloads)

    cluster.assert_handled_once(payloads)


@pytest.mark.slow
@pytest.mark.parametrize(("message_type", "max_attempts"), [("test.Gate", 1), ("test.GateNonAtomic", 2)])
def test_handler_that_outlives_its_database_is_retried(cluster, message_type, max_attempts):
    payload = start_at_gate(cluster, message_type, max_attempts=max_attempts)
    cluster.servers.postgres.stop()
    try:
        failed_tasks = cluster.log(cluster.worker).count("raised unexpected")
        cluster.gate.touch()
        eventually(lambda: cluster.log(cluster.worker).count("raised unexpected") > failed_tasks, "a drain fails")
    finally:
        cluster.servers.postgres.start()

    cluster.assert_handled_once([payload])
    assert cluster.starts().count(payload) <= 2


@pytest.mark.slow
@pytest.mark.parametrize("interrupt", [restart_database, crash_database])
def test_database_restart_neither_loses_nor_repeats_writes(cluster, interrupt):
    running, payloads = start_at_gate(cluster, max_attempts=1), unique_payloads(40)
    cluster.send("test.Async", *payloads, max_attempts=1)
    eventually(lambda: cluster.get_effects(payloads), "the messages are being drained")

    interrupt(cluster)
    cluster.assert_handled_once(payloads)
    cluster.gate.touch()

    cluster.assert_handled_once([running, *payloads])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("pool", "kill"),
    [
        ("prefork", os.killpg),  # As systemd does.
        pytest.param("prefork", os.kill, marks=pytest.mark.exhaustive),
        ("solo", os.kill),
        ("threads", os.kill),
    ],
)
def test_warm_shutdown_finishes_the_running_message_and_releases_the_rest(cluster, pool, kill):
    running, *waiting = payloads = unique_payloads(5)
    with cluster.beat_paused():
        if pool != "prefork":
            cluster.kill_worker()
            cluster.start_worker(pool)
        cluster.send("test.Gate", *payloads, stream=running)
        eventually(lambda: running in cluster.starts(), "the handler starts")

        kill(cluster.worker.pid, signal.SIGTERM)
        eventually(lambda: "Warm shutdown" in cluster.log(cluster.worker), "the worker starts to shut down")
        # A pool process that exits lingers for a second. The heartbeats of a drain that goes on outlast that.
        ((signalled_at,),) = cluster.execute("SELECT now()")
        statement = (
            "SELECT 1 FROM wh_service_instances"
            " WHERE metadata ->> 'draining' IS NOT NULL AND last_heartbeat_at > %s::timestamptz + interval '2 seconds'"
        )
        eventually(lambda: kill is os.kill or cluster.execute(statement, signalled_at), "the handler outlives SIGTERM")
        cluster.gate.touch()

        assert cluster.worker.wait(TIMEOUT) == 0
        query = "SELECT metadata -> 'is_stopped' FROM wh_service_instances WHERE metadata ? 'name' AND process_id = %s"
        assert cluster.execute(query, cluster.worker.pid) == [(True,)]
        assert cluster.get_effects(payloads) == [running]
        assert cluster.get_queued(waiting) == [(0, None)] * 4
        assert cluster.execute("SELECT * FROM wh_streams WHERE lease_token IS NOT NULL") == []
    cluster.start_worker()
    cluster.assert_handled_once(payloads)


@pytest.mark.slow
def test_rate_limited_run_continues_without_beat(cluster):
    payloads = unique_payloads(3)
    with cluster.beat_paused():
        cluster.run_python(DEAD_LETTER_AND_RECOVER.format(payloads=payloads, rate=1))
        cluster.assert_handled_once(payloads)


@pytest.mark.slow
def test_run_continues_after_the_whole_worker_is_killed(cluster):
    payloads = unique_payloads(40)
    cluster.run_python(DEAD_LETTER_AND_RECOVER.format(payloads=payloads, rate=5))
    eventually(lambda: cluster.get_effects(payloads), "the run has started")

    cluster.kill_worker()
    assert cluster.get_effects(payloads) != payloads
    cluster.start_worker()

    cluster.assert_handled_once(payloads)
    statement = "SELECT DISTINCT recovery_status FROM wh_dead_letters WHERE envelope ->> 'event_data' = ANY (%s)"
    assert cluster.execute(statement, payloads) == [(RecoveryStatus.RECOVERED,)]


@pytest.mark.slow
def test_starting_worker_creates_missing_log_partitions(cluster):
    query = "SELECT inhrelid::regclass::text FROM pg_inherits WHERE inhparent = 'delivery_log'::regclass ORDER BY 1"
    cluster.kill_worker()
    partitions = cluster.execute(query)
    cluster.execute(f"DROP TABLE {partitions[-1][0]}")

    cluster.start_worker()

    eventually(lambda: cluster.execute(query) == partitions, "the partition is created")
