"""Queue names."""

import pytest

from queues.core.sources import SOURCES, Queue


@pytest.mark.parametrize(
    "queue",
    [
        *(Queue(source=source) for source in SOURCES),
        Queue(source="wh_perspective_events", perspective="order_totals"),
        Queue(source="wh_perspective_events", perspective="a:b:"),
    ],
)
def test_queue_name_round_trips(queue: Queue) -> None:
    assert Queue.named(queue.name) == queue
