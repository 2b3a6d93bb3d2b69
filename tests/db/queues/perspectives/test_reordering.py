"""The events that a catch-up lists, and those that it moves in the queue."""

import pytest
from django.utils import timezone

from deadletters.models import DeadLetter
from queues import append_event
from queues.db import execute, fetch_all, fetch_value
from queues.models import DeadEvent, Perspective, PerspectiveEvent, PerspectiveSubscription, StoredEvent
from tests.support.rows import move_with_sql
from tests.support.unrelated import own

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("unrelated_rows")]


@pytest.fixture
def events():
    """Three events that are queued for two perspectives. The catch-up of "totals" ends with the second."""
    for name in ("totals", "other"):
        PerspectiveSubscription.objects.create(perspective_name=name, event_type="test.Happened")
    append_event("a", "test.Ignored", 0)
    stored = [StoredEvent.objects.get(pk=append_event("a", "test.Happened", 0).event_id) for _ in range(3)]
    Perspective.objects.create(key="totals", names=["totals"], end_position=stored[1].position)
    return stored


def test_only_unprocessed_events_of_the_catch_up_are_moved(events):
    own(PerspectiveEvent).filter(event_id=events[0].pk).update(processed_at=timezone.now())

    execute("SELECT queues_reorder_events('totals', 10)")

    moved = own(PerspectiveEvent).filter(position__lt=0)
    assert list(moved.values_list("perspective_name", "event_id")) == [("totals", events[1].pk)]


def test_listing_events_ignores_the_letters_queue_and_cursors_of_other_perspectives(events):
    own(PerspectiveEvent).filter(perspective_name="totals", event_id=events[0].pk).delete()
    DeadEvent.objects.create(perspective_name="totals", event_id=events[0].pk)
    DeadEvent.objects.create(perspective_name="other", event_id=events[1].pk)

    rows = fetch_all("SELECT * FROM queues_list_events('totals', 'test.Happened', 0, %s, 10)", [events[1].position])

    assert [row.is_dead for row in rows] == [True, False]
    assert [row.is_queued for row in rows] == [False, True]
    assert [row.is_passed for row in rows] == [False, False]


def test_letters_of_the_catch_up_are_moved_once_each(events):
    for work_id in own(PerspectiveEvent).values_list("pk", flat=True):
        move_with_sql(work_id, source="wh_perspective_events")

    may_have_more = [fetch_value("SELECT deadletters_reorder_events('totals', 1)") for _ in range(3)]

    assert may_have_more == [True, True, False]
    moved = own(DeadLetter).filter(source_row__position__lt=0)
    assert [letter.perspective_name for letter in moved] == ["totals", "totals"]
