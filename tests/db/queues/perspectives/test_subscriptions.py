"""Which events reach a projection, and how subscriptions are created."""

import uuid

import pytest
from django.core.management import call_command

from deadletters.models import DeadLetter
from queues import append_event, handles, projects
from queues.core.outcomes import Cause, OutcomeKind
from queues.models import PerspectiveEvent, PerspectiveSubscription, ServiceInstance
from tests.support.draining import drain
from tests.support.projecting import PERSPECTIVES, applied_versions, committed_versions

pytestmark = pytest.mark.django_db


def test_missing_event_is_dead_lettered_as_unreadable(project, sql):
    project()
    event_id = uuid.uuid4()
    sql(
        "INSERT INTO wh_perspective_events (event_work_id, stream_id, perspective_name, event_id)"
        " VALUES (gen_random_uuid(), gen_random_uuid(), 'totals', %s)",
        event_id,
    )
    append_event("a", "test.Happened", 1)
    drain(PERSPECTIVES)

    letter = DeadLetter.objects.get()
    assert letter.cause == Cause.UNREADABLE
    assert str(event_id) in letter.error_text
    assert committed_versions() == [1]


def test_stream_can_continue_after_unreadable_event(project, sql):
    state = project(after_death="continue")
    broken = append_event("a", "test.Happened", 1).event_id
    append_event("a", "test.Happened", 2)
    sql("UPDATE wh_event_store SET envelope_raw = %s WHERE event_id = %s", b"\xff{", broken)
    drain(PERSPECTIVES)

    assert DeadLetter.objects.get().cause == Cause.UNREADABLE
    assert applied_versions(state) == [2]


def test_events_inserted_with_sql_are_applied(project, sql):
    state = project()
    sql(
        "INSERT INTO wh_event_store (event_id, stream_id, event_type, event_data, version)"
        " SELECT gen_random_uuid(), '00000000-0000-0000-0000-00000000000a', 'test.Happened', to_jsonb(n), n"
        "   FROM generate_series(1, 3) AS n"
    )
    drain(PERSPECTIVES)

    assert [message.payload for message in state["applied"]] == [1, 2, 3]
    assert applied_versions(state) == [1, 2, 3]


def test_unregistered_perspective_is_not_drained(project):
    PerspectiveSubscription.objects.create(perspective_name="elsewhere", event_type="test.Happened")
    append_event("a", "test.Happened", 1)

    assert drain(PERSPECTIVES).messages == 0
    assert PerspectiveEvent.objects.get().attempts == 0


def test_unknown_event_type_waits_for_a_worker_that_applies_it(project, sql):
    PerspectiveSubscription.objects.create(perspective_name="totals", event_type="test.New")
    ServiceInstance.objects.create(
        instance_id=uuid.uuid4(),
        service_name="s",
        host_name="h",
        process_id=1,
        metadata={"types": [], "perspectives": {"totals": ["test.Happened", "test.New"]}},
    )
    state = project()
    append_event("a", "test.New", 1)

    assert drain(PERSPECTIVES).counts == {OutcomeKind.RELEASED: 1}
    assert PerspectiveEvent.objects.get().attempts == 0

    ServiceInstance.objects.update(last_heartbeat_at="2020-01-01T00:00:00Z")
    sql("UPDATE wh_perspective_events SET scheduled_for = now(), created_at = now() - interval '1 day'")
    sql("UPDATE wh_streams SET due_at = now() - interval '1 second'")
    drain(PERSPECTIVES)
    letter = DeadLetter.objects.get()
    assert letter.cause == Cause.NO_HANDLER
    assert "test.New" in letter.error_text
    assert applied_versions(state) == []


def subscriptions():
    return set(PerspectiveSubscription.objects.values_list("perspective_name", "event_type"))


def test_drain_adds_subscriptions_and_keeps_existing_ones(handlers):
    PerspectiveSubscription.objects.create(perspective_name="old", event_type="test.Old")
    projects("totals", "test.A", "test.B", independent_streams=True)(lambda message: None)
    drain(PERSPECTIVES)
    drain(PERSPECTIVES)

    assert {("old", "test.Old"), ("totals", "test.A"), ("totals", "test.B")} <= subscriptions()
    assert PerspectiveSubscription.objects.filter(perspective_name="totals").count() == 2


def test_migrate_adds_subscriptions(handlers):
    projects("search", "test.A", independent_streams=True)(lambda message: None)
    call_command("migrate", verbosity=0)

    assert ("search", "test.A") in subscriptions()


def test_events_do_not_reach_inbox_handlers(project):
    state = project()
    handled = []
    handles("test.Happened")(lambda message: handled.append(message.payload))
    append_event("a", "test.Happened", 1)
    drain()
    drain(PERSPECTIVES)

    assert (handled, applied_versions(state)) == ([], [1])
