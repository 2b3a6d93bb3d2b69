"""Queue statistics and `manage.py queues stats`."""

import json
from datetime import timedelta
from uuid import uuid4

import pytest
from django.core.management import call_command
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from deadletters.lifecycle.transitions import recover
from deadletters.models import DeadLetter
from queues import NewMessage, Terminal, append_event, handles, projects, publish, send, send_many
from queues.core.sources import INBOX, OUTBOX, PERSPECTIVES, SOURCES, STOPPED_UNTIL, Queue
from queues.maintenance import stats
from queues.maintenance.stats import StateCounts
from queues.models import CounterDelta, Destination, SourcePause, Stream
from queues.perspectives import subscribe
from queues.store import claims
from tests.support.claims import claim_messages
from tests.support.draining import drain

pytestmark = pytest.mark.django_db


def source_stats(source):
    return next(result for result in stats.get_stats().sources if result.source == source)


def run_json_command(capsys):
    call_command("queues", "stats", "--json")
    return json.loads(capsys.readouterr().out)


def test_empty_database_reports_zeros(capsys):
    result = run_json_command(capsys)

    assert result["adds_up"] is True
    assert list(result["sources"]) == ["inbox", "outbox", "perspectives"]
    metrics = result["sources"]["inbox"]
    assert metrics.pop("adds_up") is True
    assert metrics.pop("oldest_seconds") is None
    assert set(metrics.values()) == {0}


def test_rows_are_counted_by_state(work, sql):
    table, key = work.source, work.key
    waiting, delayed, stopped, processed = (work.put(name, stream=name) for name in ("w", "d", "s", "p"))
    recovered = work.put("h2", stream="held", dead_letter_id="00000000-0000-0000-0000-000000000007")
    work.put("h1", stream="held")
    sql(f"UPDATE {table} SET scheduled_for = now() + interval '1 hour' WHERE {key} = %s", delayed)
    sql(f"UPDATE {table} SET scheduled_for = %s WHERE {key} = %s", STOPPED_UNTIL, stopped)
    sql(f"UPDATE {table} SET processed_at = now() WHERE {key} = %s", processed)
    claims.admit_streams(work.queue)
    letter, stream = sql(f"SELECT dead_letter_id, stream_id FROM {table} WHERE {key} = %s", recovered)[0].values()
    Stream.objects.filter(queue=work.queue.name, stream_id=stream).update(held_by=letter)

    result = source_stats(work.source)

    assert result.states == StateCounts(waiting=2, delayed=1, stopped=1, processed=1, blocked=1)
    assert result.adds_up
    sql(f"DELETE FROM {table} WHERE {key} = %s", waiting)
    assert source_stats(work.source).states == StateCounts(waiting=1, delayed=1, stopped=1, processed=1, blocked=1)


def make_due(work, sql, work_id, seconds_ago):
    """Set a message's due time. A negative `seconds_ago` is in the future."""
    due = timezone.now() - timedelta(seconds=seconds_ago)
    sql(f"UPDATE {work.source} SET scheduled_for = %s WHERE {work.key} = %s", due, work_id)


def test_leased_messages_are_in_flight(work):
    for n in range(3):
        work.put(n, stream="s")
    work.put("alone")
    _, held = work.claim()

    assert source_stats(work.source).states == StateCounts(in_flight=2, waiting=2)
    held.release_all()
    assert source_stats(work.source).states == StateCounts(waiting=4)


def test_only_the_head_of_each_leased_stream_is_in_flight(work):
    for n in range(60):
        work.put(n, stream=f"s{n % 3}")
    work.claim()

    assert source_stats(work.source).states == StateCounts(in_flight=3, waiting=57)


def test_oldest_age_ignores_in_flight_messages(work, sql):
    head, behind = work.put("head", stream="s"), work.put("behind", stream="s")
    make_due(work, sql, head, 900)
    make_due(work, sql, behind, 300)
    work.claim()

    assert source_stats(work.source).states == StateCounts(in_flight=1, waiting=1)
    assert 300 <= source_stats(work.source).oldest_seconds < 360
    sql(f"DELETE FROM {work.source} WHERE {work.key} = %s", behind)
    assert source_stats(work.source).oldest_seconds is None


def test_stream_head_ignores_processed_rows(work, sql):
    first = work.put("done", stream="s")
    work.put("head", stream="s")
    work.put("behind", stream="s")
    sql(f"UPDATE {work.source} SET processed_at = now() WHERE {work.key} = %s", first)
    work.claim()

    assert source_stats(work.source).states == StateCounts(processed=1, in_flight=1, waiting=1)


def test_stopped_takes_precedence_over_stream_lease(work, sql):
    head = work.put("head", stream="s")
    work.put("behind", stream="s")
    work.claim()
    sql(f"UPDATE {work.source} SET scheduled_for = %s WHERE {work.key} = %s", STOPPED_UNTIL, head)

    assert source_stats(work.source).states == StateCounts(stopped=1, delayed=1)


def test_stream_lease_affects_only_its_perspective(handlers, sql):
    for name in ("one", "two"):
        projects(name, "test.Happened", independent_streams=True)(lambda message: None)
    subscribe()
    append_event("a", "test.Happened", 1)
    append_event("a", "test.Happened", 2)
    queue = Queue(source=PERSPECTIVES, perspective="two")
    claim_messages(queue)
    assert source_stats(PERSPECTIVES).states == StateCounts(in_flight=1, waiting=3)

    sql("UPDATE wh_perspective_events SET scheduled_for = %s WHERE perspective_name = 'one'", STOPPED_UNTIL)
    assert source_stats(PERSPECTIVES).states == StateCounts(in_flight=1, waiting=1, stopped=2)


def test_blocked_takes_precedence_over_delayed_but_not_stopped(work, sql):
    stopped, delayed = work.put("stopped", stream="s"), work.put("delayed", stream="s")
    sql(f"UPDATE {work.source} SET scheduled_for = %s WHERE {work.key} = %s", STOPPED_UNTIL, stopped)
    make_due(work, sql, delayed, -3600)
    claims.admit_streams(work.queue)
    Stream.objects.filter(queue=work.queue.name).update(held_by=uuid4())

    assert source_stats(work.source).states == StateCounts(stopped=1, blocked=1)


def test_only_recovered_message_of_blocked_stream_is_in_flight(work):
    letter = uuid4()
    work.put("returned", stream="s", dead_letter_id=letter)
    work.put("behind", stream="s")
    claims.admit_streams(work.queue)
    Stream.objects.filter(queue=work.queue.name).update(held_by=letter)

    assert source_stats(work.source).states == StateCounts(waiting=1, blocked=1)
    work.claim()
    assert source_stats(work.source).states == StateCounts(in_flight=1, blocked=1)


def test_expired_lease_is_not_in_flight(work):
    work.put(0, stream="s")
    work.put(1)
    work.claim()
    work.expire_leases()

    assert source_stats(work.source).states == StateCounts(waiting=2)


def test_future_message_in_leased_stream_is_delayed(work, sql):
    work.put(0, stream="s")
    later = work.put(1, stream="s")
    sql(f"UPDATE {work.source} SET scheduled_for = now() + interval '1 hour' WHERE {work.key} = %s", later)
    work.claim()

    assert source_stats(work.source).states == StateCounts(in_flight=1, delayed=1)


def test_oldest_age_uses_earliest_due_time(work, sql):
    ages = {"old": 300, "young": 30, "soon": -600, "stopped": 0}
    for payload, age in ages.items():
        work_id = work.put(payload, stream=payload)
        make_due(work, sql, work_id, age)
    sql(f"UPDATE {work.source} SET scheduled_for = %s WHERE {work.key} = %s", STOPPED_UNTIL, work_id)

    assert 300 <= source_stats(work.source).oldest_seconds < 360


def test_counters_balance_after_recovery(handlers, capsys):
    @handles("test.Bad")
    def fail(message):
        raise Terminal("no")

    send_many([NewMessage(type="test.Bad", payload=n) for n in range(3)])
    drain()
    recover(DeadLetter.objects.first().pk, actor="olga")

    metrics = run_json_command(capsys)["sources"]["inbox"]
    assert {name: metrics[name] for name in ("sent", "returned", "dead_lettered", "waiting", "depth")} == {
        "sent": 3, "returned": 1, "dead_lettered": 3, "waiting": 1, "depth": 1,
    }  # fmt: skip
    assert metrics["adds_up"] is True


def test_no_count_is_negative_after_an_imported_letter_is_recovered(capsys):
    CounterDelta.objects.create(source=OUTBOX, returned=1, succeeded=1)

    metrics = run_json_command(capsys)["sources"]["outbox"]

    assert [name for name, value in metrics.items() if value and value < 0] == []


def test_counter_mismatch_is_reported(capsys):
    send("test.N", 1)
    CounterDelta.objects.create(source=INBOX, sent=1)

    result = run_json_command(capsys)

    assert (result["adds_up"], result["sources"]["inbox"]["adds_up"]) == (False, False)
    assert result["sources"]["outbox"]["adds_up"] is True
    call_command("queues", "stats")
    assert "NO" in capsys.readouterr().out.splitlines()[-1]


def test_pauses_and_open_circuits_are_counted_per_source():
    now = timezone.now()
    SourcePause.objects.create(source=INBOX, kind="source", paused_by="olga")
    SourcePause.objects.create(source=INBOX, kind="type", value="test.A", paused_by="olga")
    SourcePause.objects.create(source=OUTBOX, kind="source", paused_by="olga", until=now - timedelta(minutes=1))
    Destination.objects.create(name="open", state="open", opened_at=now, retry_at=now)
    Destination.objects.create(name="closed")

    assert {source: (source_stats(source).pauses, source_stats(source).circuits_open) for source in SOURCES} == {
        INBOX: (2, 0),
        OUTBOX: (0, 1),
        PERSPECTIVES: (0, 0),
    }


def test_stats_use_one_query():
    with CaptureQueriesContext(connection) as queries:
        stats.get_stats()

    assert len(queries) == 1


@pytest.mark.slow
def test_default_output_is_an_aligned_table(handlers, capsys):
    handles("test.Good")(lambda message: None)
    projects("test_totals", "test.Added", independent_streams=True)(lambda message: None)
    subscribe()
    send_many([NewMessage(type="test.Good", payload=n) for n in range(1200)])
    drain()
    publish("test.Good", 1, destination="here")
    append_event("a", "test.Added", 1)

    call_command("queues", "stats")
    lines = capsys.readouterr().out.splitlines()

    assert lines[0].split() == ["inbox", "outbox", "perspectives"]
    assert len({len(line) for line in lines}) == 1
    rows = {line[:16].strip(): line.split()[-3:] for line in lines[1:]}
    assert rows["succeeded"] == ["1,200", "0", "0"]
    assert rows["waiting"] == ["0", "1", "1"]
    assert rows["adds up"] == ["yes"] * 3


def test_depths_match_row_counts(work):
    for n in range(3):
        work.put(n)

    assert stats.get_depths() == {source: 3 * (source == work.source) for source in SOURCES}
