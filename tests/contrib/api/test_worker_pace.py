"""Which workers poll, and what the requests of an idle worker cost."""

from functools import partial
from unittest.mock import Mock
from uuid import uuid4

import pytest

from deadletters.connectors.celery import heartbeats, reception
from deadletters.connectors.remote import pace
from deadletters.contrib.api import throttle
from deadletters.models import DeadLetter, Poller, SourceWorker, TaskCount
from queues.db import fetch_all, fetch_value
from queues.models import SourcePause
from tests.support.locking import run_concurrently
from tests.support.protocol import RemoteWorker, check_workers, failure, pass_time, receipt

pytestmark = pytest.mark.django_db


class Worker(RemoteWorker):
    """A worker that has started, with a heartbeat and a claim."""

    def __init__(self, *queues, **status):
        super().__init__()
        self.queues = ["default", *queues]
        self.beat(destinations=self.queues, **status)
        self.poll()

    def poll(self, **fields):
        body = {"worker_id": self.id, "claim_id": str(uuid4()), "destinations": self.queues, **fields}
        return self.post("claims", body).json()


def start(count, *queues, **status):
    return [Worker(*(queue.format(uuid4()) for queue in queues), **status) for _ in range(count)]


def list_pollers(workers):
    return [worker for worker in workers if worker.poll()["is_poller"]]


def recover(letter):
    assert fetch_all("SELECT deadletters_recover_letter(%s, 'test')", [letter.pk]) == [("sent",)]


@pytest.mark.parametrize("queues", [(), ("celery@{}.dq2", "bcast.{}")])
def test_only_the_oldest_and_the_newest_workers_poll(queues):
    fleet = start(10, *queues)

    assert [worker.poll()["poll_seconds"] for worker in fleet] == [2] * 4 + [20] * 2 + [2] * 4
    assert [worker.beat()["should_claim"] for worker in fleet] == [True] * 4 + [False] * 2 + [True] * 4


@pytest.mark.parametrize(("queues", "status"), [(["mail"], {}), ([], {"build": "2"}), ([], {"brokers": ["amqp://b"]})])
def test_each_queue_build_and_broker_has_pollers(queues, status):
    start(4)
    others, alone = start(5, *queues, **status), Worker("reports")
    start(4)

    assert list_pollers([*others, alone]) == [*others[:2], *others[-2:], alone]


def test_queues_of_single_workers_have_limited_pollers_and_displace_no_shared_queue():
    older, mail, newer = start(30, "host-{}"), start(2, "host-{}", "mail"), start(30, "host-{}")
    list_pollers(older + newer)

    assert list_pollers(mail) == mail
    assert len(list_pollers(older + newer)) == 54
    assert not newer[0].beat()["should_claim"]


@pytest.mark.parametrize("event", ["stops", "dies", "loses_broker", "stops_claiming", "is_deleted"])
def test_poller_is_replaced(event):
    poller, *others = start(9)
    spare = others.pop(3)
    assert not list_pollers([spare])

    if event == "stops":
        poller.beat(is_stopped=True)
    elif event == "loses_broker":
        poller.poll(has_broker=False)
        assert not poller.beat(has_broker=False)["should_claim"]
    elif event == "is_deleted":
        SourceWorker.objects.filter(worker_id=poller.id).delete()
    else:
        pass_time(27)
        list_pollers(others)
        if event == "stops_claiming":
            poller.beat()

    assert spare.beat()["should_claim"]
    assert list_pollers([spare])


def test_heartbeat_calls_for_a_claim_only_if_the_worker_can_take_an_overdue_recovery():
    owner, other = start(10, "{}.dq2")[4:6]
    assert not list_pollers([owner, other])
    recover(owner.fail(destination=owner.queues[1]))
    pass_time(2)

    assert (owner.beat()["should_claim"], other.beat()["should_claim"]) == (True, False)
    SourcePause.objects.create(source="wh_outbox", kind="source", value="")
    assert not owner.beat()["should_claim"]


def test_empty_claims_write_once_per_heartbeat():
    def list_versions():
        tables = ("deadletters_source_workers", "deadletters_pollers")
        return [fetch_value(f"SELECT array_agg((ctid, xmax)::text ORDER BY id) FROM {table}") for table in tables]

    fleet = start(9)
    pass_time(21)
    aged = list_versions()
    list_pollers([*fleet[:4], *fleet[5:], fleet[4]])
    renewed = list_versions()
    list_pollers(fleet)

    assert aged != renewed == list_versions()


@pytest.mark.django_db(transaction=True)
def test_concurrent_repeats_of_a_claim_get_the_same_recoveries():
    worker = Worker()
    for number in range(4):
        recover(worker.fail(id=f"task-{number}"))

    first, *others = run_concurrently(*[partial(worker.claim, claim_id=str(uuid4()), limit=1)] * 4)

    assert (len(first), others) == (1, [first] * 3)


def test_short_lease_does_not_make_the_time_between_heartbeats_a_silence(settings):
    settings.QUEUES = {**settings.QUEUES, "LEASE_SECONDS": 4, "RENEWAL_SECONDS": 1}
    holder, other = start(2)
    recover(letter := holder.fail())
    holder.claim()

    for _ in range(3):
        holder.beat()
        pass_time(21)
        other.claim()
    letter.refresh_from_db()
    assert not letter.get_warnings()

    pass_time(21)
    other.claim()
    letter.refresh_from_db()
    assert letter.get_warnings()


def test_unchanged_description_is_not_masked_again(monkeypatch):
    worker = RemoteWorker()
    description_id = worker.beat(routes={"a": "b"})["description_id"]
    monkeypatch.setattr(heartbeats, "mask_tokens", Mock(side_effect=AssertionError))

    assert worker.beat(routes={"a": "b"}, spooled=1)["description_id"] == description_id
    assert worker.beat(description_id=description_id, refused=2)["description_id"] == description_id
    assert SourceWorker.objects.values_list("routes", "spooled", "refused").get() == ({"a": "b"}, 1, 2)


@pytest.mark.parametrize("change", ["deleted", "overwritten", "masking"])
def test_description_that_is_out_of_date_is_asked_for_again(settings, change):
    worker = RemoteWorker()
    description_id = worker.beat(name="acme", destinations=["mail"])["description_id"]
    if change == "deleted":
        SourceWorker.objects.all().delete()
    elif change == "overwritten":
        worker.claim()
    else:
        settings.QUEUES = {**settings.QUEUES, "MASK_PATTERNS": ["acme"]}

    assert worker.beat(description_id=description_id)["description_id"] is None
    worker.beat(name="acme", destinations=["mail"])
    row = SourceWorker.objects.get()
    assert (row.destinations, row.name == "acme") == (["mail"], change != "masking")


def test_only_workers_that_are_gone_and_run_nothing_are_forgotten(monkeypatch):
    _gone, busy, silent, live = start(4)
    assert busy.send(failure(kind="running", worker_id=busy.id)) == ["stored"]
    pass_time(600, silent, live)
    pass_time(120, live)
    monkeypatch.setattr(heartbeats, "MAX_GONE_WORKERS", 0)
    monkeypatch.setattr(heartbeats, "PRUNE_EVERY", 1)

    new = Worker()

    assert {str(row.worker_id) for row in SourceWorker.objects.all()} == {busy.id, silent.id, live.id, new.id}
    assert {str(row.worker.worker_id) for row in Poller.objects.all()} == {live.id, new.id}


@pytest.fixture
def clock(monkeypatch):
    monkeypatch.setattr(throttle, "BURST", 3)
    monkeypatch.setattr(throttle, "time", Mock(monotonic=Mock(return_value=0)))
    return throttle.time.monotonic


def test_worker_that_ignores_the_pace_is_refused_alone_and_loses_nothing(clock, django_assert_num_queries):
    worker, other = start(2)
    counts = {"counts_sequence": 1, "task_counts": {"a": {"succeeded": 1}}}
    assert ["recoveries" in worker.poll() for _ in range(3)] == [True, True, False]
    worker.beat()
    worker.beat()

    with django_assert_num_queries(1):  # For the token.
        response = worker.post("heartbeats", {"worker_id": worker.id, **counts})

    assert (response.status_code, response["Retry-After"], other.claim()) == (429, "1", [])
    clock.return_value += 1
    worker.beat(**counts)
    assert TaskCount.objects.get().succeeded == 1


def test_bursts_of_released_clients_are_not_refused(clock):
    worker = Worker()
    for number in range(5):
        letter = worker.fail(id=f"task-{number}")
        clock.return_value += 0.5
        assert worker.claim(destinations=["other"]) == []
        recover(letter)
    for (recovery,) in [worker.claim(limit=1) for _ in range(5)]:
        worker.send(receipt(recovery["token"]))
        assert worker.claim() == []


def start_large_fleet(monkeypatch, workers_per_interval=1):
    """Return a poller and two workers that do not poll."""
    monkeypatch.setattr(pace, "WORKERS_PER_INTERVAL", workers_per_interval)
    fleet = start(10)
    list_pollers(fleet)
    reception.check()
    return fleet[0], fleet[4], fleet[5]


@pytest.mark.parametrize(("workers_per_interval", "seconds"), [(11, 20), (10, 40), (1, 60)])
def test_heartbeats_slow_down_as_the_fleet_grows(monkeypatch, workers_per_interval, seconds):
    poller, spare, unpaced = start_large_fleet(monkeypatch, workers_per_interval)

    assert spare.beat(follows_pace=True)["heartbeat_seconds"] == seconds
    assert poller.beat(follows_pace=True)["heartbeat_seconds"] == 20
    assert unpaced.beat()["heartbeat_seconds"] == 20


def test_slow_heartbeat_keeps_a_worker_live_and_in_contact(monkeypatch):
    _, spare, _ = start_large_fleet(monkeypatch)
    spare.beat(follows_pace=True)
    pass_time(61)

    row = SourceWorker.objects.live().get()
    assert str(row.worker_id) == spare.id
    assert spare.beat(follows_pace=True)["heartbeat_seconds"] == 20  # It replaces the pollers.
    assert SourceWorker.objects.live().get().connected_since == row.connected_since


def test_claim_is_not_taken_from_its_holder_between_slow_heartbeats(monkeypatch):
    poller, holder, _ = start_large_fleet(monkeypatch)
    holder.beat(follows_pace=True)
    recover(letter := holder.fail())
    assert holder.claim()

    for seconds, is_ended in [(55, False), (35, True)]:
        pass_time(seconds, poller)
        poller.claim()
        letter.refresh_from_db()
        assert bool(letter.get_warnings()) == is_ended


def test_crash_is_found_later_by_the_delay_of_the_heartbeat(monkeypatch):
    poller, spare, unpaced = start_large_fleet(monkeypatch)
    spare.beat(follows_pace=True)
    for worker in (spare, unpaced):
        assert worker.send(failure(kind="running", worker_id=worker.id, id=worker.id)) == ["stored"]
    lost = DeadLetter.objects.values_list("origin__identity", flat=True)

    check_workers(6, poller.id, seconds=20)
    assert set(lost.all()) == {unpaced.id}
    check_workers(2, poller.id, seconds=20)
    assert set(lost.all()) == {unpaced.id, spare.id}
