"""Which worker is appointed to measure its broker's queues, and which of its samples are believed."""

from datetime import timedelta
from unittest.mock import Mock
from uuid import uuid4

import pytest
from django.db import OperationalError, connection
from django.db.models import F
from django.db.models.functions import Now
from django.test.utils import CaptureQueriesContext

from deadletters.common.heartbeats import MEASURES_QUEUES
from deadletters.connectors.celery import queue_probes
from deadletters.connectors.celery.heartbeats import save_heartbeat
from deadletters.connectors.celery.queue_coverage import MAX_QUEUES
from deadletters.connectors.celery.workers import delete_old_workers
from deadletters.connectors.remote.services import remove_source
from deadletters.models import CeleryQueue, QueueProblem, SourceWorker
from deadletters.monitoring.celery_queues import QueueState, list_sources
from tests.support.celery_queues import BROKER, add_samples
from tests.support.factories import create_user
from tests.support.locking import run_concurrently
from tests.support.protocol import RemoteWorker

pytestmark = pytest.mark.django_db
DESCRIPTION = {"destinations": ["celery"], "routes": {"a": "mail"}, "brokers": [BROKER], "checks": [MEASURES_QUEUES]}


class Worker(RemoteWorker):
    """A worker that has sent its first heartbeat. `requested` has the names of the queues that it should measure."""

    def __init__(self, source="billing", **status):
        super().__init__(source)
        self.ask(**DESCRIPTION | status)

    def ask(self, **status):
        self.requested = {queue["name"] for queue in self.beat(**status).get("measure_queues", [])}
        return self.requested

    def report(self, **lengths):
        return self.ask(queue_lengths={name: {"length": length} for name, length in lengths.items()})


def pass_seconds(seconds):
    """Move the appointments and the samples into the past. The workers stay live."""
    delta = timedelta(seconds=seconds)
    SourceWorker.objects.exclude(probed_at=None).update(probed_at=F("probed_at") - delta)
    times = ("covered_at", "probe_started_at", "measured_at", "waiting_since", "stuck_since")
    CeleryQueue.objects.update(**{name: F(name) - delta for name in times})


def read_queues():
    return {queue.name: queue for source in list_sources() for queue in source.queues}


def test_appointed_worker_reports_the_lengths():
    worker = RemoteWorker()

    requests = worker.beat(**DESCRIPTION)["measure_queues"]
    worker.beat(queue_lengths={"mail": {"length": 500}, "celery": {"length": 374, "consumers": 3}})

    assert {queue["name"]: queue["is_consumed"] for queue in requests} == {"mail": False, "celery": True}
    queues = read_queues().values()
    assert [(queue.name, queue.length, queue.workers) for queue in queues] == [("mail", 500, 0), ("celery", 374, 3)]


def test_queue_without_a_worker_is_found_within_six_minutes():
    worker = Worker()
    worker.report(mail=0, celery=0)  # The tasks arrive just after this sample.
    states = {}

    for seconds in range(20, 360, 20):
        pass_seconds(20)
        if worker.ask():
            worker.report(mail=500, celery=374)
        states[seconds] = read_queues()["mail"].state

    assert [seconds for seconds, state in states.items() if state == QueueState.NO_WORKER] == [340]


@pytest.mark.parametrize("count", [5, pytest.param(1_000, marks=pytest.mark.slow)])
def test_broker_gets_one_probe_in_30_seconds(count):
    workers = [SourceWorker(source="billing", worker_id=uuid4(), **DESCRIPTION) for _ in range(count)]
    SourceWorker.objects.bulk_create(workers)
    probe_times = []

    for step in range(2 * count):  # Each worker sends a heartbeat every 20 simulated seconds.
        seconds, worker_id = step * 20 / count, workers[step % count].worker_id
        if probe_times:
            age = timedelta(seconds=seconds - probe_times[-1])
            SourceWorker.objects.exclude(probed_at=None).update(probed_at=Now() - age)
        saved = save_heartbeat("billing", worker_id=worker_id)
        if queue_probes.exchange_samples("billing", worker_id, None, is_due=saved.is_probe_due):
            probe_times.append(seconds)

    assert len(probe_times) == 2


@pytest.mark.django_db(transaction=True)
def test_only_one_of_simultaneous_heartbeats_is_appointed():
    workers = [Worker() for _ in range(4)]
    pass_seconds(31)

    run_concurrently(*(worker.ask for worker in workers))

    assert sum(bool(worker.requested) for worker in workers) == 1


def test_other_workers_need_no_further_statement(django_assert_num_queries):
    Worker()
    old, new = Worker(checks=[]), Worker()
    with CaptureQueriesContext(connection) as queries:
        old.ask()

    with django_assert_num_queries(len(queries)):
        new.ask()


def test_each_broker_and_source_has_its_own_worker():
    first, alias = Worker(), Worker(brokers=["redis://alias/0", BROKER])
    other_broker, other_source = Worker(brokers=["amqp://other/"], destinations=["sms"]), Worker("shop")

    assert (first.requested, alias.requested) == ({"celery", "mail"}, set())
    assert (other_broker.requested, other_source.requested) == ({"sms", "mail"}, {"celery", "mail"})


def test_number_of_probed_brokers_is_limited():
    workers = [Worker(brokers=[f"redis://{number}/0"]) for number in range(queue_probes.MAX_PROBES + 1)]

    assert [bool(worker.requested) for worker in workers] == [True] * queue_probes.MAX_PROBES + [False]


@pytest.mark.parametrize("status", [{"checks": ["signature"]}, {"has_broker": False}, {"is_stopped": True}])
def test_worker_that_cannot_measure_leaves_it_to_another(status):
    unable = Worker(destinations=["sms"], **status)

    assert (unable.requested, Worker().requested) == (set(), {"celery", "mail", "sms"})


@pytest.mark.parametrize("seconds", [31, -3_600])
def test_another_worker_follows_a_silent_one_or_a_stepped_clock(seconds):
    silent, other = Worker(), Worker()
    pass_seconds(seconds)

    assert other.ask()
    other.report(mail=5)
    silent.report(mail=0)

    assert read_queues()["mail"].length == 5


def test_interval_starts_again_when_a_slow_probe_ends():
    slow, other = Worker(), Worker()
    pass_seconds(20)
    slow.report(mail=5)
    pass_seconds(20)

    assert not other.ask()


def test_sample_that_was_delayed_is_old():
    worker = Worker()
    pass_seconds(600)

    worker.report(mail=0)

    assert read_queues()["mail"].problem == QueueProblem.NO_RECENT_SAMPLE


def test_repeated_heartbeat_does_not_renew_its_sample():
    worker = Worker()
    worker.report(mail=0)
    pass_seconds(600)

    worker.report(mail=0)
    worker.report(mail=0)

    assert read_queues()["mail"].state == QueueState.NOT_MEASURED


def test_only_requested_samples_are_stored():
    appointed, other, stranger = Worker(), Worker(), Worker("shop", checks=[], destinations=[], routes={})
    stranger.id = appointed.id

    other.report(mail=1)
    stranger.report(mail=2)
    appointed.report(**{"mail": 3, "invented": 4, "\0": 5})

    assert dict(CeleryQueue.objects.values_list("name", "length")) == {"mail": 3, "celery": None}


@pytest.mark.parametrize(
    "sample",
    [
        *({"length": length} for length in (-1, 10**30, 1.5, True, "5", None, [], float("nan"))),
        *({"length": 0, "consumers": consumers} for consumers in (-1, 10**30, "")),
        *({"problem": problem} for problem in ("refused", "unreachable", "\0", "old_client", [], {})),
        {"length": 0, "problem": "refused"},
        *(0, None, "", [0]),
    ],
)
def test_failed_or_invalid_sample_is_not_a_length(sample):
    worker = Worker()
    add_samples("billing", "mail", [500] * 10, age=timedelta(minutes=1))

    worker.ask(queue_lengths={"mail": sample, "celery": {"length": 1}})

    queues = read_queues()
    assert (queues["mail"].state, queues["mail"].length, queues["celery"].length) == ("not_measured", None, 1)


def test_no_worker_outlasts_a_refusal():
    worker = Worker()
    row = add_samples("billing", "mail", [500] * 10, age=timedelta(minutes=1))
    worker.ask(queue_lengths={"mail": {"problem": "refused"}})
    assert read_queues()["mail"].problem == QueueProblem.REFUSED
    pass_seconds(31)

    worker.ask()
    worker.report(mail=500)

    queue = read_queues()["mail"]
    assert (queue.state, queue.since) == (QueueState.NO_WORKER, row.stuck_since - timedelta(seconds=31))


def test_names_that_were_altered_for_storage_are_not_measured():
    names = ["a\0b", "\ud800", "".join(chr(0x1F300 + number * 7 % 700) for number in range(4_000))]

    worker = Worker(destinations=["celery", "gr\u00fc\u00dfe", RemoteWorker().token, *names], brokers=[names[-1]])

    assert worker.requested == {"celery", "mail", "gr\u00fc\u00dfe"}
    assert [queue.problem for queue in read_queues().values()].count(QueueProblem.INVALID) == 4


def test_private_queues_do_not_grow_the_probe_or_the_table():
    for _deploy in range(2):
        SourceWorker.objects.update(is_stopped=True, probed_at=None)
        worker = Worker(destinations=[f"{uuid4()}.dq2" for _ in range(999)] + ["celery"])

    assert {"mail", "celery"} < worker.requested
    assert len(worker.requested) == CeleryQueue.objects.count() == MAX_QUEUES


def test_private_queue_is_not_probed_once_its_worker_has_gone():
    gone = Worker(destinations=["celery@gone.dq2"])
    gone.report(**{"celery@gone.dq2": 5})
    gone.ask(is_stopped=True)
    pass_seconds(31)

    assert Worker().requested == {"celery", "mail"}


def test_heartbeat_succeeds_if_the_appointment_fails(monkeypatch):
    monkeypatch.setattr(queue_probes, "load_coverage", load_coverage := Mock(side_effect=OperationalError))

    workers = [Worker(), Worker()]

    assert SourceWorker.objects.live().count() == len(workers)
    assert load_coverage.call_count == 1


def test_queues_are_deleted_after_a_week_or_with_their_source():
    Worker("old")
    pass_seconds(2 * 86_400)
    Worker("recent")
    Worker("removed")
    pass_seconds(6 * 86_400)

    delete_old_workers()
    remove_source(user=create_user("lea", "Leads"), name="removed")

    assert set(CeleryQueue.objects.values_list("source", flat=True)) == {"recent"}


def test_length_at_which_the_growth_began_is_stored():
    worker = Worker()
    worker.report(mail=5)
    pass_seconds(31)

    worker.ask()
    worker.report(mail=500)

    assert CeleryQueue.objects.get(name="mail").base_length == 5
