"""A process that waits for its periodic jobs still delivers messages."""

import threading
from ctypes import c_bool

import pytest
from django.db.models.functions import Now

from queues import handles, send, tasks
from queues.conf import conf
from queues.drainer.threads import close_threads
from queues.maintenance import job_runner, periodic, poller, redundant_wakeups
from queues.maintenance.periodic import PeriodicJob
from queues.models import DueWork, InboxMessage
from queues.workers import shared_state
from queues.workers.connections import connect_for_short_queries
from tests.support.workers import TIMEOUT, eventually

pytestmark = pytest.mark.django_db(transaction=True)


@pytest.fixture
def delivered(handlers, monkeypatch):
    """An event that the handler of `test.Known` sets."""
    monkeypatch.setattr("queues.workers.wakeups.send", lambda wakeup: None)
    event = threading.Event()
    handles("test.Known")(lambda message: event.set())
    return event


@pytest.fixture
def run_tick(monkeypatch):
    """Return a function that runs the tick as a worker would, with `function` as the only periodic job."""
    monkeypatch.setattr(redundant_wakeups, "MERGE_SECONDS", 0)

    def run(function, *, max_memory_kb=None, **row):
        monkeypatch.setattr(periodic, "get_periodic_jobs", lambda: [PeriodicJob(name="slow", function=function)])
        DueWork.objects.create(name="slow", due_at=Now(), **row)
        is_consuming = {name: c_bool(True) for name in conf().get_celery_queues()}
        state = shared_state.WorkerState(is_consuming=is_consuming, max_memory_kb=max_memory_kb)
        monkeypatch.setattr(shared_state, "current", state)
        tasks.tick.push_request(called_directly=False)
        try:
            tasks.tick.run()
        finally:
            tasks.tick.pop_request()
            close_threads()

    return run


def test_message_is_delivered_while_a_periodic_job_runs(delivered, run_tick):
    results = []

    def send_and_wait():
        send("test.Known", 1)
        results.append(delivered.wait(TIMEOUT))

    run_tick(send_and_wait)

    assert results == [True]


def test_message_is_delivered_while_jobs_use_every_other_connection(delivered, run_tick, configure):
    configure(MAX_CONNECTIONS=4)
    results = []

    def send_and_wait():
        with connect_for_short_queries():
            send("test.Known", 1)
            results.append(delivered.wait(TIMEOUT))

    run_tick(send_and_wait)

    assert results == [True]


def test_slow_handler_that_starts_beside_a_job_does_not_stop_other_types(delivered, run_tick):
    has_started, results = threading.Event(), []

    @handles("test.Report", atomic=False)
    def report(message):
        has_started.set()
        eventually(DueWork.objects.exclude(succeeded_at=None).exists, "the job has ended")
        send("test.Known", 1)
        results.append(delivered.wait(TIMEOUT))

    def send_and_wait():
        send("test.Report", 1)
        has_started.wait(TIMEOUT)

    run_tick(send_and_wait)

    assert results == [True]


@pytest.mark.parametrize(
    "options",
    [{"lease_expiry": Now(), "interruptions": periodic.MAX_INTERRUPTIONS - 1}, {"max_memory_kb": 1}],
    ids=["the job keeps crashing", "the process is over its memory limit"],
)
def test_message_is_left_to_a_later_task(delivered, run_tick, monkeypatch, options):
    checks = threading.Semaphore(0)
    monkeypatch.setattr(poller, "_is_poll_due", checks.release)  # Is called once in each round of the wait.
    results = []

    def send_and_wait():
        send("test.Known", 1)
        results.extend(checks.acquire(timeout=TIMEOUT) for _ in range(3))

    run_tick(send_and_wait, **options)

    assert results == [True] * 3
    assert not delivered.is_set()


def test_task_ends_with_its_job_although_messages_remain(handlers, delivered, run_tick, configure):
    configure(DRAIN_SECONDS=10 * TIMEOUT)

    @handles("test.Endless")
    def send_next(message):
        send("test.Endless", 1)
        delivered.set()

    def send_and_wait():
        send("test.Endless", 1)
        delivered.wait(TIMEOUT)

    run_tick(send_and_wait)

    assert delivered.is_set()
    assert InboxMessage.objects.exists()
    assert not job_runner.get_unfinished(TIMEOUT)
