"""Perspectives apply each event once, in stream order."""

import pytest

from deadletters.models import DeadLetter
from queues import append_event, projects
from queues.core.messages import stream_uuid
from queues.core.outcomes import Cause, OutcomeKind
from queues.core.sources import Queue
from queues.models import PerspectiveCursor, PerspectiveEvent
from queues.perspectives import subscribe
from tests.support.claims import claim_messages
from tests.support.draining import drain
from tests.support.projecting import PERSPECTIVES, UNREPRESENTABLE, applied_versions, committed_versions, get_cursor

pytestmark = pytest.mark.django_db


def test_projection_receives_exact_payload_and_metadata(project):
    state = project()
    event = append_event("order-1", "test.Happened", UNREPRESENTABLE, headers={"trace": "t"})

    report = drain(PERSPECTIVES)

    assert report.counts == {OutcomeKind.SUCCESS: 1}
    (message,) = state["applied"]
    assert (message.id, message.type, message.payload) == (event.event_id, "test.Happened", UNREPRESENTABLE)
    assert message.headers == {"trace": "t"}
    assert (message.meta.stream, message.meta.stream_id) == ("order-1", stream_uuid("order-1"))
    assert (message.meta.version, message.meta.attempts, message.meta.source) == (1, 1, PERSPECTIVES)
    assert not PerspectiveEvent.objects.exists()


def test_cursor_records_last_applied_event(project):
    project()
    append_event("a", "test.Happened", 1)
    last = append_event("a", "test.Happened", 2)
    drain(PERSPECTIVES)

    cursor = get_cursor("a")
    assert (cursor.last_event_id, cursor.version) == (last.event_id, 2)


def test_failure_rolls_back_writes_and_cursor(project, make_events_due):
    state = project()
    state["raises"][1] = ValueError("not yet")
    append_event("a", "test.Happened", 1)
    drain(PERSPECTIVES)

    assert committed_versions() == []
    assert not PerspectiveCursor.objects.exists()
    assert PerspectiveEvent.objects.get().attempts == 1

    state["raises"].clear()
    make_events_due()
    drain(PERSPECTIVES)
    assert committed_versions() == [1]
    assert get_cursor("a").version == 1


def test_requeued_event_is_not_applied_twice(project, sql):
    state = project()
    events = [append_event("a", "test.Happened", number).event_id for number in range(2)]
    drain(PERSPECTIVES)
    for event_id in events:
        sql(
            "INSERT INTO wh_perspective_events (event_work_id, stream_id, perspective_name, event_id)"
            " VALUES (gen_random_uuid(), %s, 'totals', %s)",
            stream_uuid("a"),
            event_id,
        )

    report = drain(PERSPECTIVES)

    assert report.counts == {OutcomeKind.SUCCESS: 2}
    assert applied_versions(state) == [1, 2]
    assert committed_versions() == [1, 2]
    assert not PerspectiveEvent.objects.exists()


def test_events_are_applied_in_version_order(project):
    states = [project("totals"), project("search")]
    for number in range(3):
        for stream in "ab":
            append_event(stream, "test.Happened", number)

    drain(PERSPECTIVES)

    for state in states:
        for stream in "ab":
            assert [message.meta.version for message in state["applied"] if message.meta.stream == stream] == [1, 2, 3]


def test_failure_does_not_delay_other_perspectives(project, make_events_due):
    totals, search = project("totals"), project("search")
    totals["raises"][1] = ValueError("broken")
    for number in range(3):
        append_event("a", "test.Happened", number)

    drain(PERSPECTIVES)
    assert (applied_versions(totals), applied_versions(search)) == ([], [1, 2, 3])

    totals["raises"].clear()
    make_events_due()
    drain(PERSPECTIVES)
    assert applied_versions(totals) == [1, 2, 3]


def test_backlog_does_not_starve_other_perspectives(project, configure):
    configure(CLAIM_BATCH=2, CLAIM_PER_STREAM=2)
    order = []
    for name in ("big", "small"):
        projects(name, f"test.{name}", independent_streams=True)(lambda message: order.append(message.type))
    subscribe()
    for number in range(20):
        append_event(f"s{number}", "test.big", number)
    append_event("s", "test.small", 1)

    drain(PERSPECTIVES)

    assert len(order) == 21
    assert order.index("test.small") <= 2


def test_default_attempt_limit_is_ten(project, make_events_due):
    attempts = []

    @projects("totals", "test.Happened", independent_streams=True)
    def fail(message):
        attempts.append(message.meta.attempts)
        raise ValueError

    subscribe()
    append_event("a", "test.Happened", 1)
    for _ in range(12):
        drain(PERSPECTIVES)
        make_events_due()

    assert attempts == list(range(1, 11))
    assert DeadLetter.objects.get().attempts_when_dlq == 10


def test_long_unicode_perspective_name_works(project):
    name = "\N{SNOWMAN}" * 99 + ":"
    state = project(name)
    append_event("a", "test.Happened", 1)
    drain(PERSPECTIVES)

    assert applied_versions(state) == [1]


def test_stream_leases_are_per_perspective(project, sql):
    totals, search = project("totals"), project("search")
    append_event("a", "test.Happened", 1)
    assert len(claim_messages(Queue(PERSPECTIVES, "totals"))[0]) == 1
    drain(PERSPECTIVES)

    assert (applied_versions(totals), applied_versions(search)) == ([], [1])


@pytest.mark.parametrize(("attempts", "cause"), [(2, Cause.UNREADABLE), (3, Cause.ATTEMPTS_EXHAUSTED)])
def test_attempt_limit_is_checked_before_the_event_is_parsed(project, configure, attempts, cause):
    state = project(max_attempts=3)
    append_event("a", "test.Happened", [[[1]]])
    configure(MAX_PAYLOAD_DEPTH=1)  # The event can no longer be parsed.
    PerspectiveEvent.objects.update(attempts=attempts)

    drain(PERSPECTIVES)

    assert DeadLetter.objects.get().cause == cause
    assert state["applied"] == []
