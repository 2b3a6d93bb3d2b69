"""Leases, pauses and circuits."""

from datetime import timedelta

import pytest
from django.db import IntegrityError, transaction
from django.db.models.functions import Now

from queues import append_event, handles, projects, publish, send
from queues.core.exceptions import LeaseLost
from queues.core.sources import INBOX, OUTBOX, PERSPECTIVES, Queue
from queues.models import CircuitState, Destination, PauseKind, SourcePause, Stream
from queues.perspectives import subscribe
from tests.support.claims import claim_messages
from tests.support.draining import drain
from tests.support.sources import DESTINATION, PERSPECTIVE, TYPE, attempt_counters
from tests.support.unrelated import own

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("unrelated_rows")]
with_and_without_stream = pytest.mark.parametrize("stream", [None, "s"])


def get_ids(rows):
    return [row.message_id for row in rows]


def pause(source, kind, value=""):
    return SourcePause.objects.create(source=source, kind=kind, value=value, paused_by="ann")


def open_circuit(retry_in):
    Destination.objects.create(name="bank", state=CircuitState.OPEN, opened_at=Now(), retry_at=Now() + retry_in)


@with_and_without_stream
def test_claim_is_exclusive_until_its_lease_expires(work, stream):
    message_ids = [work.put(number, stream=stream) for number in range(3)]

    assert get_ids(work.claim()[0]) == message_ids
    assert work.claim()[0] == []
    work.expire_leases()
    assert get_ids(work.claim()[0]) == message_ids


def test_released_messages_are_due_at_once_and_use_no_attempt(work):
    message_ids = [work.put(stream="s"), work.put(stream="s"), work.put(attempts=4)]
    claimed, lease = work.claim()
    lease.release(message_ids, {row.stream_id for row in claimed} - {None})

    rows, _ = work.claim()

    assert get_ids(rows) == message_ids
    assert [(row.attempts, row.releases, row.suspect) for row in rows] == [(0, 0, False)] * 2 + [(4, 0, False)]


def test_release_of_a_whole_lease_uses_no_attempt(work):
    message_ids = [work.put(stream="s"), work.put(stream="s"), work.put(attempts=4)]
    work.claim()[1].release_all()

    rows, _ = work.claim()

    assert get_ids(rows) == message_ids
    assert [(row.attempts, row.releases, row.suspect) for row in rows] == [(0, 0, False)] * 2 + [(4, 0, False)]


@with_and_without_stream
def test_lost_lease_cannot_change_its_message(work, stream):
    message_id = work.put(stream=stream)
    (row,), lost = work.claim()
    stream_ids = {row.stream_id} - {None}
    work.expire_leases()
    _, current = work.claim()

    lost.release([message_id], stream_ids)
    assert lost.renew([row]) == 0
    with pytest.raises(LeaseLost):
        lost.record_start(message_id)
    with pytest.raises(LeaseLost):
        lost.lock_streams(stream_ids) if stream_ids else lost.record(succeeded=[message_id], retries=[], stream_ids=[])

    assert get_ids(current.get_messages([message_id])) == [message_id]
    assert attempt_counters(work.row(message_id)) == (1, 0, True)


@with_and_without_stream
def test_renewal_prevents_a_takeover(work, stream):
    work.put(stream=stream)
    rows, lease = work.claim()
    work.expire_leases()

    assert lease.renew(rows) == 1
    assert work.claim()[0] == []


def test_long_stream_shares_a_claim_with_other_streams(work):
    for number in range(12):
        work.put(number, stream="long")
    others = {work.put(stream=name) for name in "abc"}

    assert others < set(get_ids(work.claim(limit=8)[0]))


def test_backlog_of_one_type_does_not_delay_other_types_or_streams(inbox, configure):
    configure(CLAIM_BATCH=2)
    handles("test.Other")(lambda message: inbox.record_call("other type", None))
    for number in range(10):
        inbox.put(number)
    inbox.put("stream", stream="s")
    send("test.Other", 0)
    inbox.drain()

    assert {"other type", "stream"} < set(inbox.payloads[:6])


def test_message_sent_during_a_drain_is_delivered_by_it(inbox):
    handles("test.First")(lambda message: inbox.put("second"))
    send("test.First", 0)
    inbox.drain()

    assert inbox.payloads == ["second"]


@with_and_without_stream
def test_message_reserved_for_a_build_waits_for_that_build(work, configure, stream):
    configure(GENERATION="old", CLAIM_BATCH=1)
    work.put("reserved", stream=stream, only_generation="new")
    work.put("next", stream=stream)
    work.put("unrelated", stream="other")
    work.drain()
    assert sorted(work.payloads) == (["unrelated"] if stream else ["next", "unrelated"])

    configure(GENERATION="new")
    work.calls.clear()
    work.drain_repeatedly(1)
    assert work.payloads == (["reserved", "next"] if stream else ["reserved"])


@pytest.mark.parametrize("scope", ["source", "lane"])
def test_pause_stops_claims_until_it_expires(work, scope):
    kind, lane = {
        INBOX: (PauseKind.TYPE, TYPE),
        OUTBOX: (PauseKind.DESTINATION, DESTINATION),
        PERSPECTIVES: (PauseKind.TYPE, PERSPECTIVE),
    }[work.source]
    pause(work.source, *((kind, lane) if scope == "lane" else (PauseKind.SOURCE,)))
    work.put()
    work.put(stream="s")
    work.drain()
    assert [(row["attempts"], row["lease_token"]) for row in work.rows()] == [(0, None)] * 2

    SourcePause.objects.update(until=Now() - timedelta(seconds=1))
    assert work.drain().counts == {"success": 2}


def test_paused_type_stops_its_streams_but_no_others(inbox):
    handles("test.Paused")(lambda message: inbox.record_call("paused", None))
    paused = pause(INBOX, PauseKind.TYPE, "test.Paused")
    inbox.put("before", stream="s")
    send("test.Paused", 0, stream="s")
    inbox.put("after", stream="s")
    inbox.put("unrelated", stream="other")
    inbox.drain()
    assert inbox.payloads == ["before", "unrelated"]

    paused.delete()
    inbox.drain()
    assert inbox.payloads[2:] == ["paused", "after"]


def test_paused_perspective_does_not_stop_others(handlers):
    applied = []
    for name in ("one", "two"):
        projects(name, TYPE, independent_streams=True)(lambda message, name=name: applied.append(name))
    subscribe()
    append_event("s", TYPE, 0)
    pause(PERSPECTIVES, PauseKind.TYPE, "one")
    drain(PERSPECTIVES)

    assert applied == ["two"]


def test_open_circuit_stops_only_its_destination():
    open_circuit(retry_in=timedelta(hours=1))
    publish(TYPE, 0, destination="bank")
    publish(TYPE, 0, destination="bank", stream="s")
    other = publish(TYPE, 0, destination="warehouse").message_id

    assert get_ids(claim_messages(Queue(OUTBOX))[0]) == [other]


@pytest.mark.parametrize("streams", [[None, None], ["a", "a", "b", None]])
def test_due_circuit_lets_one_drainer_claim_one_message(streams):
    open_circuit(retry_in=timedelta(seconds=-1))
    for stream in streams:
        publish(TYPE, 0, destination="bank", stream=stream)

    assert [len(claim_messages(Queue(OUTBOX))[0]) for _ in range(2)] == [1, 0]
    assert Destination.objects.get().state == CircuitState.HALF_OPEN


def test_circuit_of_a_paused_destination_is_not_probed():
    open_circuit(retry_in=timedelta(seconds=-1))
    pause(OUTBOX, PauseKind.DESTINATION, "bank")
    publish(TYPE, 0, destination="bank")

    assert claim_messages(Queue(OUTBOX))[0] == []
    assert Destination.objects.get().state == CircuitState.OPEN


def test_outbox_row_without_a_destination_is_claimed(sql):
    sql("INSERT INTO wh_outbox (message_id, message_type, event_data) VALUES (gen_random_uuid(), 'test.N', '1')")

    assert len(claim_messages(Queue(OUTBOX))[0]) == 1


@pytest.mark.parametrize("change", ["DELETE FROM {}", "UPDATE {} SET scheduled_for = now()"])
def test_stream_resumes_when_its_delayed_message_is_changed_with_sql(work, sql, change):
    delayed = work.put("delayed", stream="s", scheduled_for="3000-01-01")
    work.put("next", stream="s")
    assert work.drain().messages == 0

    sql(f"{change.format(work.source)} WHERE {work.key} = %s", delayed)
    work.drain()

    assert work.rows() == []
    assert not own(Stream).exists()


def test_message_due_before_the_previous_claim_is_not_left_behind(inbox, configure):
    configure(CLAIM_BATCH=1)
    inbox.side_effect = lambda call: call.payload == 0 and inbox.put("backdated", scheduled_for="2000-01-01")
    inbox.put(0)
    inbox.drain()

    assert inbox.payloads == [0, "backdated"]


def test_unknown_source_is_rejected():
    with pytest.raises(ValueError, match="wh_nothing"):
        drain("wh_nothing")


@pytest.mark.parametrize(
    "values",
    [
        "queues_pauses (source, kind, paused_by, until) VALUES ('wh_inbox', 'source', 'ann', 'infinity')",
        "queues_circuits (name, state, opened_at, retry_at) VALUES ('bank', 'open', now(), 'infinity')",
        "queues_circuits (name, state, opened_at, retry_at) VALUES ('bank', 'ajar', now(), now())",
        "wh_streams (queue, stream_id, due_at) VALUES ('wh_inbox', gen_random_uuid(), '-infinity')",
        "wh_inbox (message_id, message_type, event_data, lease_expiry) SELECT gen_random_uuid(), 't', '1', 'infinity'",
    ],
)
def test_database_rejects_values_that_drainers_cannot_read(sql, values):
    with pytest.raises(IntegrityError, match=r"timestamps_in_range|state_valid"), transaction.atomic():
        sql(f"INSERT INTO {values}")
