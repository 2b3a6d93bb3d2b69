"""A cursor advances in the projection's transaction and never skips a queued event."""

import pytest

from deadletters.models import DeadLetter
from queues import append_event, projects, send
from queues.core.messages import stream_uuid
from queues.core.sources import PERSPECTIVES
from queues.models import PerspectiveCursor, PerspectiveEvent
from queues.perspectives import subscribe
from tests.support.draining import drain
from tests.support.locking import run_concurrently
from tests.support.projecting import append_events, applied_versions, committed_versions, get_cursor
from tests.support.unrelated import own, own_sql

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("unrelated_rows")]


def test_event_queued_ahead_of_an_earlier_version_is_dead_lettered(project, sql, independent):
    state = project(independent_streams=independent, after_death="continue")
    append_events("a", 2)
    sql(f"UPDATE wh_perspective_events SET position = -position WHERE {own_sql('wh_perspective_events')}")

    drain(PERSPECTIVES)

    assert (applied_versions(state), get_cursor("a").version) == ([1], 1)
    assert own(DeadLetter).count() == 1


def test_cursor_passes_events_of_unsubscribed_types(project):
    state = project()
    for event_type in ("test.Happened", "test.Other", "test.Happened"):
        append_event("a", event_type, 0)

    drain(PERSPECTIVES)

    assert applied_versions(state) == [1, 3]


def test_failure_leaves_cursor_at_last_applied_event(project, make_events_due):
    state = project(after_death="continue")
    state["raises"][2] = ValueError("not yet")
    append_events("a", 3)
    drain(PERSPECTIVES)
    assert (applied_versions(state), get_cursor("a").version) == ([1], 1)

    state["raises"].clear()
    make_events_due()
    drain(PERSPECTIVES)
    assert (applied_versions(state), get_cursor("a").version) == ([1, 2, 3], 3)


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("contested_version", [1, 2])
def test_event_applied_concurrently_elsewhere_is_rolled_back(handlers, make_events_due, contested_version):
    def advance_cursor():
        own(PerspectiveCursor).update_or_create(
            stream_id=stream_uuid("a"), perspective_name="totals", defaults={"version": contested_version}
        )

    @projects("totals", "test.Happened", independent_streams=True)
    def apply(message):
        send("test.Effect", {"version": message.meta.version})
        if message.meta.version == contested_version:
            run_concurrently(advance_cursor)

    subscribe()
    for _ in range(3):
        append_events("a", 1)
        make_events_due()
        drain(PERSPECTIVES)

    assert committed_versions() == [version for version in (1, 2, 3) if version != contested_version]
    assert get_cursor("a").version == 3
    assert not own(PerspectiveEvent).exists()
