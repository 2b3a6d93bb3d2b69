"""The queries of the queue pages agree with the claim about which messages wait only for a worker."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any
from uuid import UUID, uuid4

import pytest
from django.db.models import Q
from django.utils import timezone

from deadletters.live_queues.queries import depth, handlers, lanes, messages, obstacles
from deadletters.live_queues.queries.pauses import LANE_FIELDS, get_kind
from queues.core.sources import INBOX, OUTBOX, PERSPECTIVES, STOPPED_UNTIL, Queue
from queues.models import Destination, Perspective, Source, SourcePause, Stream
from queues.models.events import Stage
from tests.support.claims import claim_messages
from tests.support.queued import from_now
from tests.support.rows import MODELS, expire_message_leases, insert_row

pytestmark = pytest.mark.django_db

LANE = "orders"
STREAM_ID = UUID(int=100)
DUE_AT = from_now(hours=-1)


@dataclass
class Place:
    """A lane of a queue, and the stream in it, if any, to which a test sends its messages."""

    queue: Queue
    stream_id: UUID | None

    def send(self, **columns: Any) -> UUID:
        source = self.queue.source
        defaults = {LANE_FIELDS[Source(source)]: LANE, "scheduled_for": DUE_AT, "attempts": 0}
        if source == PERSPECTIVES:
            defaults["event_id"] = uuid4()
        message_id: UUID = insert_row(source, **{"stream_id": self.stream_id} | defaults | columns)
        return message_id

    def claim_next(self) -> list[UUID]:
        rows, _lease = claim_messages(self.queue, per_stream=1)
        return [row.message_id for row in rows]

    def pause(self, lane: str, **fields: Any) -> None:
        source = self.queue.source
        SourcePause.objects.create(source=source, kind=get_kind(source, lane), value=lane, paused_by="lea", **fields)

    def block(self) -> UUID:
        letter_id = uuid4()
        Stream.objects.create(queue=self.queue.name, stream_id=STREAM_ID, due_at=DUE_AT, held_by=letter_id)
        return letter_id


def send_to_stream_of_other_perspective(place):
    place.send(perspective_name="other", scheduled_for=from_now(hours=1))


def send_then_lose_worker(place):
    place.send()
    place.claim_next()
    expire_message_leases(place.queue.source)


def open_circuit(place):
    Destination.objects.create(name=LANE, state="open", opened_at=from_now(), retry_at=from_now(minutes=5))


def stop_perspective(place):
    stage = next(stage for stage in Stage if stage != Stage.RUNNING)
    Perspective.objects.create(key=LANE, names=[LANE], stage=stage)


@dataclass
class Case:
    """`prepare` runs first, and then a message with `columns` is sent, unless `columns` is None."""

    is_claimable: bool
    prepare: Callable[[Place], object] = lambda place: None
    columns: dict[str, Any] | None = field(default_factory=dict)


IN_ANY_PLACE = {
    "due": Case(True),
    "delayed": Case(False, columns={"scheduled_for": from_now(days=1)}),
    "stopped": Case(False, columns={"scheduled_for": STOPPED_UNTIL}),
    "due for a retry": Case(True, columns={"attempts": 1, "failing_since": DUE_AT}),
    "in its backoff": Case(False, columns={"failing_since": DUE_AT, "scheduled_for": from_now(days=1)}),
    "claimed": Case(False, lambda place: (place.send(), place.claim_next()), None),
    "lease expired": Case(True, send_then_lose_worker, None),
    "lane paused": Case(False, lambda place: place.pause(LANE)),
    "queue paused": Case(False, lambda place: place.pause("")),
    "other lane paused": Case(True, lambda place: place.pause("other")),
    "pause ended": Case(True, lambda place: place.pause(LANE, until=DUE_AT)),
}
IN_A_STREAM = {
    "behind a claimed message": Case(False, lambda place: (place.send(), place.claim_next())),
    "behind a delayed message": Case(False, lambda place: place.send(scheduled_for=from_now(days=1))),
    "behind a stopped message": Case(False, lambda place: place.send(scheduled_for=STOPPED_UNTIL)),
    "behind a processed message": Case(True, lambda place: place.send(processed_at=DUE_AT)),
    "behind a letter": Case(False, Place.block),
    "recovery of the blocking letter": Case(True, lambda place: place.send(dead_letter_id=place.block()), None),
}
PLACES = {
    "inbox": Place(Queue(INBOX), None),
    "inbox stream": Place(Queue(INBOX), STREAM_ID),
    "outbox": Place(Queue(OUTBOX), None),
    "outbox stream": Place(Queue(OUTBOX), STREAM_ID),
    "perspective": Place(Queue(PERSPECTIVES, LANE), STREAM_ID),
}
CASES = {
    f"{place_name}, {name}": (place, case)
    for place_name, place in PLACES.items()
    for name, case in (IN_ANY_PLACE | IN_A_STREAM if place.stream_id else IN_ANY_PLACE).items()
} | {
    "outbox, unreachable": (PLACES["outbox"], Case(False, open_circuit)),
    "inbox, named like an unreachable destination": (PLACES["inbox"], Case(True, open_circuit)),
    "perspective, not running": (PLACES["perspective"], Case(False, stop_perspective)),
    "perspective, stream shared": (PLACES["perspective"], Case(True, send_to_stream_of_other_perspective)),
}
in_each_case = pytest.mark.parametrize(("place", "case"), CASES.values(), ids=CASES)


def arrange(place, case):
    case.prepare(place)
    if case.columns is not None:
        place.send(**case.columns)


@in_each_case
def test_message_waits_only_for_a_worker_exactly_if_a_worker_can_claim_it(place, case):
    arrange(place, case)
    source, now = place.queue.source, timezone.now()
    oldest_due_at = depth.get_depth(source, now=now).oldest_due_at
    by_type = handlers.find_waiting([LANE], now)

    claimed = MODELS[source].objects.filter(pk__in=place.claim_next()).first()

    due_at = claimed.scheduled_for if claimed else None
    assert (claimed is not None) == case.is_claimable
    assert oldest_due_at == due_at
    assert by_type.get(LANE) == (due_at if source == INBOX else None)


@pytest.mark.parametrize("name", [name for name, (_place, case) in CASES.items() if case.is_claimable])
def test_claimable_message_is_shown_as_due(name):
    place, case = CASES[name]
    arrange(place, case)
    source, now = place.queue.source, timezone.now()
    states = dict(messages.with_state(source, now).values_list("pk", "state"))
    (lane,) = (lane for lane in lanes.list_lanes(source, depth=1, now=now).rows if lane.key == LANE)
    waits_for = obstacles.count_obstacles(source, Q(**{LANE_FIELDS[Source(source)]: LANE}))

    (message_id,) = place.claim_next()

    assert states[message_id] in ("waiting", "retrying")
    assert lane.waiting + lane.retrying == 1
    assert waits_for == {"unserved": 1}  # No worker is running.
