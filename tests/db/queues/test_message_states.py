"""The SQL functions of each queue agree on the state of a message, and touch none of its neighbours.

The neighbours resemble the message as closely as they can. They are in adjacent lanes, have been processed, or have
its stream id and its lane in another queue.
"""

from contextlib import nullcontext
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any
from uuid import UUID, uuid4

import pytest
from django.utils import timezone

from queues.core.exceptions import LeaseLost
from queues.core.sources import INBOX, OUTBOX, PERSPECTIVES, STOPPED_UNTIL, Queue
from queues.db import execute, fetch_all
from queues.models import Arrival, CircuitState, Destination, Stream, StreamBlock
from queues.store import claims
from queues.store.claims import ClaimKind, Lease
from tests.support.queued import from_now
from tests.support.rows import MODELS, insert_row
from tests.support.unrelated import protect_existing_rows

pytestmark = pytest.mark.django_db

LANE = "orders"
LANE_COLUMNS = {INBOX: "message_type", OUTBOX: "destination", PERSPECTIVES: "perspective_name"}
QUEUES = [Queue(INBOX), Queue(OUTBOX), Queue(PERSPECTIVES, LANE)]
STREAM_ID, TOKEN, OTHER_TOKEN, LETTER_ID = (UUID(int=number) for number in range(100, 104))
PAST, FUTURE = from_now(days=-1), from_now(days=1)

LEASED = {"lease_token": TOKEN, "instance_id": TOKEN, "lease_expiry": FUTURE}
EXPIRED = {**LEASED, "lease_expiry": PAST}

in_each_queue = pytest.mark.parametrize(
    ("queue", "stream_id"),
    [
        pytest.param(Queue(INBOX), None, id="inbox"),
        pytest.param(Queue(INBOX), STREAM_ID, id="inbox stream"),
        pytest.param(Queue(OUTBOX), None, id="outbox"),
        pytest.param(Queue(PERSPECTIVES, LANE), STREAM_ID, id="perspective"),
    ],
)


def add_message(queue, stream_id, *, lane=LANE, lease=None, held_by=None, **columns):
    """Queue a message whose stream has been admitted. The lease is that of the stream, if there is one."""
    columns = {LANE_COLUMNS[queue.source]: queue.perspective or lane, "attempts": 0, "scheduled_for": PAST, **columns}
    if queue.source == PERSPECTIVES:
        columns["event_id"] = uuid4()
    if stream_id is None:
        return insert_row(queue.source, stream_id=None, **columns, **(lease or {}))

    message_id = insert_row(queue.source, stream_id=stream_id, **columns)
    stream_key = {"queue": queue.name, "stream_id": stream_id}
    Arrival.objects.filter(**stream_key).delete()
    if "processed_at" not in columns:
        due_at = STOPPED_UNTIL if held_by else columns["scheduled_for"]
        defaults = {"lane": lane, "due_at": due_at, "held_by": held_by, **(lease or {})}
        Stream.objects.get_or_create(**stream_key, defaults=defaults)
    if held_by:
        StreamBlock.objects.create(**stream_key, dead_letter_id=held_by, position=0)
    return message_id


def add_neighbours(queue):
    """Add the rows that a function would mistake for the test's message if it lacked a condition."""
    other_queues = (Queue(PERSPECTIVES, f"another {number}") for number in range(10))
    add_message(next(other_queues), STREAM_ID, held_by=uuid4())
    add_message(next(other_queues), STREAM_ID, lease=LEASED, started_at=PAST)
    add_message(next(other_queues), STREAM_ID, lease=EXPIRED)
    add_message(next(other_queues), STREAM_ID, scheduled_for=FUTURE)
    add_message(next(other_queues), STREAM_ID, lane=None)
    add_message(next(other_queues), STREAM_ID, lane="a lane of another queue")
    Arrival.objects.create(queue=next(other_queues).name, stream_id=STREAM_ID)

    add_message(queue, STREAM_ID, processed_at=PAST, started_at=PAST)
    if queue.source != PERSPECTIVES:
        add_message(queue, None, processed_at=PAST)
        add_message(queue, None, processed_at=PAST, lane="a processed lane")
        for lane in list_neighbouring_lanes(queue):
            add_message(queue, None, lane=lane)
            add_message(queue, uuid4(), lane=lane)


def list_neighbouring_lanes(queue):
    return [] if queue.source == PERSPECTIVES else ["earlier", "subsequent"]


def call(queue, function, *arguments):
    return fetch_all(f"SELECT * FROM queues_{function}_{queue.source}({', '.join(['%s'] * len(arguments))})", arguments)


def claim(queue):
    lease = Lease(queue, OTHER_TOKEN)
    return [row for kind in ClaimKind for row in lease.claim(LANE, kind, instance_id=uuid4(), limit=9, per_stream=9)]


def get_row(queue, message_id):
    return MODELS[queue.source].objects.filter(pk=message_id).first()


def get_lease_holder(queue, message_id):
    """Return the row that has a message's lease."""
    row = get_row(queue, message_id)
    return Stream.objects.get(queue=queue.name, stream_id=row.stream_id) if row.stream_id else row


@dataclass
class State:
    """The arguments of `add_message`, and the answers for that message.

    Attributes:
        counted_as: The column of `queues_count_*` that includes the message.
        is_due: Polling finds the message, and a drainer claims it.
        inspected_as: The state that `queues_inspect_lanes_*` reports, if any.
    """

    counted_as: str
    is_due: bool = False
    inspected_as: str | None = None
    arguments: dict[str, Any] = field(default_factory=dict)


FAILED = {"attempts": 2, "failing_since": PAST}
STATES = {
    "due": State("waiting", is_due=True, inspected_as="waiting"),
    "delayed": State("delayed", arguments={"scheduled_for": FUTURE}),
    "stopped": State("stopped", arguments={"scheduled_for": STOPPED_UNTIL}),
    "processed": State("processed", arguments={"processed_at": PAST}),
    "leased": State("in_flight", inspected_as="running", arguments={"lease": LEASED}),
    "expired": State("waiting", is_due=True, inspected_as="waiting", arguments={"lease": EXPIRED}),
    "due for a retry": State("retrying", is_due=True, inspected_as="failing", arguments=FAILED),
    "in its backoff": State("retrying", arguments={**FAILED, "scheduled_for": FUTURE}),
}


def check_answers(queue, stream_id, state):
    add_neighbours(queue)
    (counts_before,) = call(queue, "count")
    other_lanes = set(list_neighbouring_lanes(queue))
    with protect_existing_rows():
        message_id = add_message(queue, stream_id, **state.arguments)
        now = timezone.now()

        counts = call(queue, "count")[0]._replace(oldest=None)
        one_more = {state.counted_as: getattr(counts_before, state.counted_as) + 1}
        assert counts == counts_before._replace(oldest=None, **one_more)

        is_listed = state.counted_as != "processed"
        assert claims.list_lanes(queue) == sorted(other_lanes | {LANE} if is_listed else other_lanes)

        kind = ClaimKind.STREAMS if stream_id else ClaimKind.UNORDERED
        assert claims.find_due_lanes(queue, [LANE]) == ({LANE: [kind]} if state.is_due else {})
        waiting_lanes = {row.lane for row in call(queue, "waiting_lanes", queue.name, timedelta(0))}
        assert waiting_lanes == (other_lanes | {LANE} if state.is_due else other_lanes)

        next_messages = [tuple(row) for row in call(queue, "list_next", queue.name, [LANE], now, now, 9)]
        assert next_messages == ([(message_id, state.inspected_as == "running")] if state.inspected_as else [])
        inspected = call(queue, "inspect_lanes", queue.name, list(other_lanes), now, now, 9, now, 9)
        assert [row.state for row in inspected] == ([state.inspected_as] if state.inspected_as else [])

        assert not claims.admit_streams(queue)
        assert [row.message_id for row in claim(queue)] == ([message_id] if state.is_due else [])


@in_each_queue
@pytest.mark.parametrize("state", STATES.values(), ids=STATES)
def test_functions_agree_on_the_state_of_a_message(queue, stream_id, state):
    check_answers(queue, stream_id, state)


@pytest.mark.parametrize("queue", QUEUES, ids=lambda queue: queue.source)
def test_functions_agree_that_a_message_is_blocked(queue):
    check_answers(queue, STREAM_ID, State("blocked", arguments={"held_by": LETTER_ID}))


@pytest.mark.parametrize(
    ("arguments", "is_admitted"), [({}, True), ({"scheduled_for": FUTURE}, False), ({"lease": LEASED}, False)]
)
def test_stream_without_a_lane_is_admitted_if_it_is_due_and_not_leased(arguments, is_admitted):
    queue = Queue(PERSPECTIVES, LANE)
    add_neighbours(queue)
    with protect_existing_rows():
        message_id = add_message(queue, STREAM_ID, lane=None, **arguments)

        assert bool(call(queue, "waiting_lanes", queue.name, timedelta(0))) is is_admitted
        claims.admit_streams(queue)

    assert get_lease_holder(queue, message_id).lane == (LANE if is_admitted else None)


@pytest.mark.parametrize("is_admitted", [False, True])
def test_new_stream_is_inspected_although_other_queues_have_more_than_the_limit(is_admitted):
    queue = Queue(INBOX)
    other_queue = Queue(PERSPECTIVES, "another")
    add_message(other_queue, uuid4(), lane=None, scheduled_for=PAST - timedelta(days=1))
    Arrival.objects.create(queue=other_queue.name, stream_id=uuid4())
    message_id = insert_row(INBOX, stream_id=STREAM_ID)
    if is_admitted:
        execute("SELECT queues_admit_arrivals(%s, 1)", [queue.name])
    now = timezone.now()

    assert [row.message_id for row in call(queue, "inspect_lanes", queue.name, [], now, now, 1, now, 1)] == [message_id]


@pytest.mark.parametrize(
    ("source", "circuit", "is_due"),
    [
        (OUTBOX, {}, False),
        (OUTBOX, {"retry_at": PAST}, True),
        (OUTBOX, {"state": CircuitState.CLOSED}, True),
        (OUTBOX, {"name": "another"}, True),
        (INBOX, {}, True),
    ],
)
def test_only_the_open_circuit_of_its_destination_holds_a_message_back(source, circuit, is_due):
    queue = Queue(source)
    open_circuit = {"state": CircuitState.OPEN, "opened_at": PAST}
    awaiting_trial = Destination.objects.create(name="awaits a trial", retry_at=PAST, **open_circuit)
    Destination.objects.create(**{"name": LANE, "retry_at": FUTURE, **open_circuit, **circuit})
    add_message(queue, STREAM_ID)

    assert bool(call(queue, "waiting_lanes", queue.name, timedelta(0))) is is_due
    assert bool(claim(queue)) is is_due
    assert Destination.objects.get(pk=awaiting_trial.pk).state == CircuitState.OPEN


@pytest.fixture
def among_neighbours(queue, stream_id):
    """Protect the usual neighbours, and others in the test's own lane. One of them has the test's lease token."""
    add_neighbours(queue)
    add_message(queue, UUID(int=1) if stream_id else None, lease=LEASED, started_at=PAST)
    add_message(queue, UUID(int=2) if stream_id else None, scheduled_for=FUTURE)
    add_message(queue, UUID(int=3), held_by=uuid4())
    with protect_existing_rows():
        yield


@in_each_queue
@pytest.mark.usefixtures("among_neighbours")
class TestChanges:
    @pytest.mark.parametrize("has_lease", [True, False])
    def test_only_the_holder_of_a_lease_reads_starts_renews_and_releases(self, queue, stream_id, has_lease):
        message_id = add_message(queue, stream_id, lease={**LEASED, "lease_token": TOKEN if has_lease else OTHER_TOKEN})
        lease = Lease(queue, TOKEN)
        stream_ids = [stream_id] if stream_id else []

        assert len(lease.get_messages([message_id])) == int(has_lease)

        call(queue, "start", queue.name, TOKEN, message_id)
        assert get_row(queue, message_id).attempts == int(has_lease)

        call(queue, "renew", queue.name, TOKEN, [message_id], stream_ids, timedelta(days=2))
        assert (get_lease_holder(queue, message_id).lease_expiry > FUTURE) is has_lease

        lease.release([message_id], stream_ids)
        assert (get_lease_holder(queue, message_id).lease_token is None) is has_lease

    @pytest.mark.parametrize("has_lease", [True, False])
    def test_only_the_holder_of_a_lease_records_results(self, queue, stream_id, has_lease):
        columns = {**LEASED, "lease_token": TOKEN if has_lease else OTHER_TOKEN}
        succeeded, first, second = (add_message(queue, stream_id, lease=columns) for _ in range(3))
        retry = {"delays": 0, "releases": 0, "due_in_ms": 0}
        retries = [
            {**retry, "message_id": str(first), "attempts": 1},
            {**retry, "message_id": str(second), "attempts": 2},
        ]

        with nullcontext() if has_lease else pytest.raises(LeaseLost):
            Lease(queue, TOKEN).record(succeeded=[succeeded], retries=retries, stream_ids={stream_id} - {None})

        assert (get_row(queue, succeeded) is None) is has_lease
        assert [get_row(queue, each).attempts for each in (first, second)] == ([1, 2] if has_lease else [0, 0])

    @pytest.mark.parametrize(
        ("state", "can_be_locked", "run_now_result", "stop_result"),
        [
            ("due", True, "waiting", "stopped"),
            ("delayed", True, "due", "stopped"),
            ("expired", True, "waiting", "stopped"),
            ("leased", False, "in_flight", "revoked"),
            ("processed", False, None, None),
        ],
    )
    def test_operator_actions_follow_the_state(
        self, queue, stream_id, state, can_be_locked, run_now_result, stop_result
    ):
        message_id = add_message(queue, stream_id, **STATES[state].arguments)

        assert call(queue, "lock_unclaimed", [message_id]) == [([message_id] if can_be_locked else [],)]
        assert call(queue, "run_now", message_id) == [(run_now_result,)]
        assert call(queue, "stop", message_id, STOPPED_UNTIL) == [(stop_result,)]

    @pytest.mark.parametrize("build", ["this build", "another build"])
    def test_reserved_message_is_claimed_only_by_its_build(self, queue, stream_id, configure, build):
        configure(GENERATION="this build")
        add_message(queue, stream_id, only_generation=build)

        assert bool(claim(queue)) is (build == "this build")
