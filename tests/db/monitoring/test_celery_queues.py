"""Which Celery queues are listed, and the state that their samples give them."""

from datetime import timedelta

import pytest
from django.db.models.functions import Now

from deadletters.connectors.celery.queue_coverage import MAX_QUEUES
from deadletters.models import CeleryQueue, QueueProblem, Schedule, SourceWorker
from deadletters.monitoring.celery_queues import QueueState, list_sources
from queues.store.controls import database_now
from tests.support.celery_queues import BROKER, add_samples, add_worker

pytestmark = pytest.mark.django_db
MINUTE = timedelta(minutes=1)
OTHER_BROKER = "redis://other:6379/0"


@pytest.fixture
def own_source(settings, tmp_path):
    connector = {"BACKEND": "deadletters.connectors.celery.CeleryConnector", "OPTIONS": {"spool_dir": tmp_path}}
    settings.DEADLETTERS = {**settings.DEADLETTERS, "CONNECTORS": {"shop": connector}}


def read_queues():
    return {queue.name: queue for source in list_sources() for queue in source.queues}


def ramp(first, last, minutes=31):
    return [round(first + (last - first) * minute / (minutes - 1)) for minute in range(minutes)]


@pytest.mark.parametrize(
    ("lengths", "consumers", "state"),
    [
        ([500] * 6, None, QueueState.NO_WORKER),
        ([1, 2, 3, 4, 5, 6], 0, QueueState.NO_WORKER),
        ([9, 5, 5, 5, 5, 5, 5], None, QueueState.NO_WORKER),
        (ramp(10, 5_000), None, QueueState.NO_WORKER),
        ([0, 5, 5, 5, 5, 5], None, QueueState.WAITING),
        ([5, 6, 7, 6, 8, 9], None, QueueState.WAITING),  # A worker without capture takes tasks.
        ([500] * 6, 1, QueueState.WAITING),  # RabbitMQ knows such a worker.
        ([500] * 6 + [499, 500] * 10, 0, QueueState.NO_WORKER),  # Tasks expire.
        ([9, 8, 7, 6, 5, 4], 0, QueueState.WAITING),  # A worker connects between the samples.
        ([500] * 6 + [0], None, QueueState.EMPTY),
        (ramp(200, 300), 1, QueueState.FALLING_BEHIND),
        (ramp(1, 100), 1, QueueState.WAITING),
        (ramp(1_000, 1_499), 1, QueueState.WAITING),
        (ramp(200, 900, minutes=30), 1, QueueState.WAITING),
        ([*ramp(200, 300), 0, *ramp(400, 900, minutes=10)], 1, QueueState.WAITING),
        (ramp(10, 900) + [900] * 31, 1, QueueState.WAITING),
    ],
)
def test_state_follows_from_the_samples(lengths, consumers, state):
    add_worker("shop", "celery")
    add_samples("shop", "mail", lengths, consumers=consumers)

    queue = read_queues()["mail"]

    assert (queue.state, queue.length) == (state, lengths[-1])


@pytest.mark.parametrize(
    ("later_lengths", "state"),
    [
        (ramp(180_000, 195_000), QueueState.FALLING_BEHIND),
        ([180_000] * 31, QueueState.WAITING),
        (ramp(180_000, 179_000), QueueState.WAITING),
        ([180_000] * 31 + ramp(180_000, 181_000), QueueState.WAITING),
    ],
    ids=["growing", "level", "shrinking", "nearly level"],
)
def test_long_queue_falls_behind_for_as_long_as_it_grows(later_lengths, state):
    add_worker("shop", "mail")
    add_samples("shop", "mail", ramp(1, 180_000, minutes=360) + later_lengths)

    assert read_queues()["mail"].state == state


def test_queue_has_no_worker_since_its_tasks_arrived():
    add_worker("shop", "celery")
    row = add_samples("shop", "mail", [0] * 3 + [500] * 25)

    assert read_queues()["mail"].since == row.measured_at - 24 * MINUTE


@pytest.mark.parametrize("consumers", [None, 0])
def test_new_worker_ends_no_worker_before_the_next_sample(consumers):
    add_samples("shop", "mail", [500] * 10, consumers=consumers)
    add_worker("shop", "mail")

    queue = read_queues()["mail"]

    assert (queue.state, queue.workers) == (QueueState.WAITING, 1)


def test_broker_that_counts_no_consumer_overrules_a_heartbeat():
    add_worker("shop", "mail", first_seen_at=Now() - MINUTE)
    add_samples("shop", "mail", [500] * 10, consumers=0)

    assert read_queues()["mail"].state == QueueState.NO_WORKER


@pytest.mark.parametrize(("minutes", "state"), [(2, QueueState.WAITING), (6, QueueState.NO_WORKER)])
def test_five_minutes_count_from_the_last_worker(minutes, state):
    add_worker("shop", "celery")
    add_worker("shop", "mail", is_stopped=True, last_seen_at=Now() - minutes * MINUTE)
    add_samples("shop", "mail", [500] * 20)

    assert read_queues()["mail"].state == state


@pytest.mark.parametrize(("earlier_minutes", "state"), [(2, QueueState.WAITING), (6, QueueState.NO_WORKER)])
def test_gap_between_samples_neither_raises_nor_ends_no_worker(earlier_minutes, state):
    add_worker("shop", "celery")
    add_samples("shop", "mail", [5] * earlier_minutes, age=60 * MINUTE)
    add_samples("shop", "mail", [500])

    assert read_queues()["mail"].state == state


def test_short_run_of_samples_does_not_age_into_no_worker():
    add_worker("shop", "celery")
    add_samples("shop", "mail", [5] * 4, age=2.5 * MINUTE)

    assert read_queues()["mail"].state == QueueState.WAITING


@pytest.mark.parametrize("age", [4 * MINUTE, -60 * MINUTE])
def test_old_sample_is_not_a_length(age):
    add_worker("shop", "mail")
    add_samples("shop", "mail", [0], age=age)

    queue = read_queues()["mail"]

    assert (queue.state, queue.length, queue.problem) == (QueueState.NOT_MEASURED, None, QueueProblem.NO_RECENT_SAMPLE)


def test_samples_continue_after_the_clock_is_set_back():
    add_worker("shop", "celery")
    add_samples("shop", "mail", [5] * 10, age=-60 * MINUTE)
    add_samples("shop", "mail", [7] * 6)

    queue = read_queues()["mail"]

    assert (queue.state, queue.trend[-1]) == (QueueState.NO_WORKER, 7)


def test_source_without_a_worker_keeps_its_queues_unmeasured():
    worker = add_worker("shop", "celery", is_stopped=True)
    add_samples("shop", "mail", [500] * 10)

    (source,) = list_sources()

    assert (source.has_worker, source.last_seen_at) == (False, worker.last_seen_at)
    assert (source.length, source.problem) == (None, QueueProblem.NO_LIVE_WORKER)
    assert {queue.name: queue.last_length for queue in source.queues} == {"celery": None, "mail": 500}


def test_queues_of_old_clients_are_listed_without_lengths():
    add_worker("shop", "celery", routes={"shop.mail": "mail"}, checks=["signature"])

    (source,) = list_sources()

    assert (source.length, source.problem) == (None, QueueProblem.OLD_CLIENT)
    assert {queue.name: queue.workers for queue in source.queues} == {"celery": 1, "mail": 0}


def test_trend_and_history_cover_the_last_hour():
    add_worker("shop", "mail")
    add_samples("shop", "mail", [1] * 60, age=31 * MINUTE)
    row = add_samples("shop", "mail", range(21))

    assert read_queues()["mail"].trend == [1] * 6 + [None, 0, 5, 10, 15, 20]
    assert len(row.history) == 29 + 21


def test_own_queues_are_listed_only_if_they_carry_tasks(own_source):
    queues = ["celery", "inbox", "outbox", "recovery", "deadletters-parked-shop-1", "bcast.1"]
    add_worker("shop", *queues, routes={"queues.send": "inbox", "shop.export": "outbox"})
    add_worker("other", "inbox")

    names = {source.source: {queue.name for queue in source.queues} for source in list_sources()}

    assert names == {"shop": {"celery", "outbox"}, "other": {"inbox"}}


def test_own_queue_that_carried_tasks_outlasts_the_last_worker(own_source):
    add_worker("shop", "inbox", "outbox", routes={"shop.export": "outbox"}, is_stopped=True)
    add_samples("shop", "outbox", [5])

    assert read_queues().keys() == {"outbox"}


def test_queues_of_enabled_beat_entries_are_listed(own_source):
    add_worker("shop", "celery")
    add_worker("other", "default")
    entries = [("a", "shop", True), ("b", "", True), ("c", "shop", False), ("inbox", "wh_inbox", True)]
    for name, source, is_enabled in entries:
        Schedule.objects.create(
            name=name, queue=name, source=source, is_enabled=is_enabled, timing={}, counts_from=database_now()
        )
    Schedule.objects.create(name="d", sent_queue="d", source="shop", timing={}, counts_from=database_now())

    names = {source.source: {queue.name for queue in source.queues} for source in list_sources()}

    assert names == {"shop": {"celery", "a", "b", "d"}, "other": {"default"}}


@pytest.mark.parametrize(("days", "names"), [(6, {"celery", "mail", "sms"}), (8, {"celery"})])
def test_queue_is_remembered_for_a_week(days, names):
    then = Now() - timedelta(days=days)
    add_worker("shop", "celery")
    add_worker("shop", "mail", "celery@gone.dq2", last_seen_at=then)
    add_samples("shop", "sms", [0])  # The row of its worker has been pruned.
    CeleryQueue.objects.update(covered_at=then)

    assert read_queues().keys() == names


def test_private_queues_displace_no_other_queue(django_assert_num_queries):
    add_worker("shop", "celery", routes={"shop.mail": "mail"})
    add_worker("shop", *(f"a-{number}" for number in range(1_000)), "shared")
    add_worker("shop", *(f"a@{number}.dq2" for number in range(1_000)), "shared")
    add_samples("shop", "celery", [0])
    add_samples("shop", "stuck", [5])
    add_worker("other", "default")

    with django_assert_num_queries(6):
        _other, shop = list_sources()

    assert {queue.name for queue in shop.queues if not queue.name.startswith("a-")} == {
        *("celery", "mail", "shared", "stuck")
    }
    assert (len(shop.queues), shop.omitted_count) == (MAX_QUEUES, 2_004 - MAX_QUEUES)


@pytest.mark.parametrize(("brokers", "state"), [([OTHER_BROKER], "no_worker"), ([OTHER_BROKER, BROKER], "waiting")])
def test_worker_counts_only_for_its_own_broker(brokers, state):
    add_worker("shop", "celery")
    add_worker("shop", "mail", brokers=brokers)
    add_samples("shop", "mail", [500] * 10)

    (source,) = list_sources()

    assert [queue.state for queue in source.queues if (queue.broker, queue.name) == (BROKER, "mail")] == [state]


@pytest.mark.parametrize(
    ("fields", "state"),
    [({}, "waiting"), ({"brokers": [OTHER_BROKER]}, "no_worker"), ({"is_stopped": True}, "no_worker")],
)
def test_worker_of_another_service_counts_on_the_same_broker(fields, state):
    add_worker("shop", "celery")
    add_worker("mailer", "mail", "sms", **fields)
    add_samples("shop", "mail", [500] * 10)

    (source,) = list_sources(["shop"])

    assert {queue.name: queue.state for queue in source.queues} == {"mail": state, "celery": "not_measured"}


@pytest.mark.parametrize(
    ("lengths", "age", "state"),
    [
        (ramp(50, 950, 10), MINUTE / 2, "waiting"),
        ([0] * 10, MINUTE / 2, "no_worker"),
        ([0] * 10, 90 * MINUTE, "no_worker"),
        ([9_000] * 10, -MINUTE / 2, "no_worker"),
    ],
)
def test_worker_of_another_service_counts_only_if_their_samples_agree(lengths, age, state):
    add_worker("shop", "celery")
    add_worker("mailer", "mail")
    add_samples("shop", "mail", ramp(100, 1_000, 10))
    add_samples("mailer", "mail", lengths, age=age)

    (source,) = list_sources(["shop"])

    assert [queue.state for queue in source.queues if queue.name == "mail"] == [state]


def test_broker_that_was_left_is_listed_only_for_the_tasks_that_stayed():
    add_worker("shop", "celery", "mail")
    add_samples("shop", "celery", [0])
    add_samples("shop", "mail", [5])
    SourceWorker.objects.update(is_stopped=True)
    add_worker("shop", "celery", "mail", brokers=[OTHER_BROKER])

    (source,) = list_sources()

    assert [(queue.name, queue.state) for queue in source.queues if queue.broker == BROKER] == [
        ("mail", "not_measured")
    ]
