"""Source counters stay exact for every kind of writer, also under concurrency."""

import threading
from functools import partial

import pytest
from django.core.management import call_command
from django.db import NotSupportedError, connection, transaction

from deadletters.lifecycle.transitions import recover
from deadletters.models import DeadLetter
from queues import NewMessage, Terminal, append_event, drainer, handles, projects, publish, send, send_many
from queues.core.sources import INBOX, OUTBOX, PERSPECTIVES
from queues.db import fetch_value
from queues.drainer.threads import close_threads
from queues.models import CounterDelta, CounterTotal, InboxMessage
from queues.perspectives import subscribe
from queues.store.counters import Counters, get_counters, roll_up
from tests.support.draining import drain
from tests.support.factories import create_letter
from tests.support.locking import open_connection, run_concurrently
from tests.support.rows import move_with_sql
from tests.support.threads import drain_threaded


def assert_counters_match_rows():
    with connection.cursor() as cursor:
        for source, counters in get_counters().items():
            cursor.execute(f"SELECT count(*) FROM {source}")
            assert counters.depth == cursor.fetchone()[0], source


def insert_messages(sql, count, source=INBOX):
    sql(
        f"INSERT INTO {source} (message_id, message_type, event_data)"
        " SELECT gen_random_uuid(), 'test.Foreign', '{}' FROM generate_series(1, %s)",
        count,
    )


@pytest.mark.django_db
def test_every_inbox_insert_and_delete_is_counted(handlers, sql):
    handles("test.Good")(lambda message: None)

    @handles("test.Bad", after_death="continue")
    def fail(message):
        raise Terminal("no")

    send_many([NewMessage(type="test.Good", payload=n) for n in range(5)])
    send_many([NewMessage(type="test.Bad", payload=n, stream="s") for n in range(3)])
    drain()
    insert_messages(sql, 4)
    sql("DELETE FROM wh_inbox WHERE message_id IN (SELECT message_id FROM wh_inbox LIMIT 3)")
    move_with_sql(InboxMessage.objects.get().pk)
    recover(DeadLetter.objects.filter(message_type="test.Bad").first().pk, actor="olga")

    assert get_counters()[INBOX] == Counters(sent=12, returned=1, succeeded=5, dead_lettered=4, removed=3)
    assert_counters_match_rows()
    drain()
    assert get_counters()[INBOX] == Counters(sent=12, returned=1, succeeded=5, dead_lettered=5, removed=3)
    assert_counters_match_rows()


@pytest.mark.django_db
def test_sources_are_counted_separately(handlers, configure):
    configure(TRANSPORT_MAX_WAIT_SECONDS=1e-6)

    @projects("test_totals", "test.Added", "test.Refused", independent_streams=True)
    def total(message):
        if message.type == "test.Refused":
            raise Terminal("no")

    subscribe()
    publish("test.Good", 1, destination="nobody", max_attempts=1)
    append_event("a", "test.Added", 1)
    append_event("b", "test.Refused", 2)
    drain(PERSPECTIVES)
    drain(OUTBOX)
    publish("test.Good", 2, destination="here")

    assert get_counters() == {
        INBOX: Counters(),
        OUTBOX: Counters(sent=2, dead_lettered=1),
        PERSPECTIVES: Counters(sent=2, succeeded=1, dead_lettered=1),
    }
    assert_counters_match_rows()


@pytest.mark.django_db
def test_recovered_broker_letter_counts_as_sent(handlers):
    letter = create_letter(source_table="broker", message_type="test.Foreign", cause="unreadable")

    assert recover(letter.pk, actor="olga") == "sent"

    assert get_counters()[INBOX] == Counters(sent=1)
    assert_counters_match_rows()


@pytest.mark.django_db
def test_duplicates_and_rollbacks_are_not_counted(handlers):
    first = send("test.Good", 1).message_id
    send("test.Good", 1, message_id=first)
    with transaction.atomic():
        send("test.Good", 2)
        InboxMessage.objects.all().delete()
        transaction.set_rollback(True)

    assert get_counters()[INBOX] == Counters(sent=1)
    assert_counters_match_rows()


@pytest.mark.django_db
def test_empty_statement_adds_no_delta(sql):
    sql("DELETE FROM wh_inbox")
    sql("INSERT INTO wh_inbox SELECT * FROM wh_inbox")
    sql("SELECT queues_record_wh_inbox('{}', '[]')")

    assert not CounterDelta.objects.exists()


@pytest.mark.django_db
def test_roll_up_preserves_counters(sql):
    insert_messages(sql, 7)
    insert_messages(sql, 2, OUTBOX)
    sql("DELETE FROM wh_inbox")
    before = get_counters()

    assert roll_up() == 3
    assert get_counters() == before
    insert_messages(sql, 1)
    assert roll_up() == 1

    assert not CounterDelta.objects.exists()
    assert list(CounterTotal.objects.order_by("source").values_list("source", "sent", "removed")) == [
        (INBOX, 8, 7),
        (OUTBOX, 2, 0),
    ]
    assert roll_up() == 0


@pytest.mark.django_db
def test_roll_up_respects_limit(sql, monkeypatch):
    monkeypatch.setattr("queues.store.counters.ROLL_UP_BATCH_SIZE", 2)
    for _ in range(5):
        insert_messages(sql, 1)

    assert roll_up(limit=2) == 2
    assert CounterDelta.objects.count() == 3
    assert get_counters()[INBOX].sent == 5


@pytest.mark.django_db(transaction=True)
def test_truncate_counts_rows_as_removed(sql):
    insert_messages(sql, 6)
    sql("DELETE FROM wh_inbox WHERE message_id IN (SELECT message_id FROM wh_inbox LIMIT 1)")
    sql("TRUNCATE wh_inbox")

    assert get_counters()[INBOX] == Counters(sent=6, removed=6)
    assert_counters_match_rows()


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize(("source", "level"), [(INBOX, "REPEATABLE READ"), ("wh_outbox", "SERIALIZABLE")])
def test_truncate_requires_read_committed(source, level, sql):
    def truncate():
        with transaction.atomic():
            sql(f"SET TRANSACTION ISOLATION LEVEL {level}")
            sql("SELECT 1")
            run_concurrently(partial(insert_messages, sql, 3))
            sql(f"TRUNCATE {source}")

    with pytest.raises(NotSupportedError, match=source) as raised:
        truncate()

    assert "READ COMMITTED" in raised.value.__cause__.diag.message_hint
    assert get_counters()[INBOX] == Counters(sent=3)
    assert_counters_match_rows()


@pytest.mark.slow
@pytest.mark.django_db(transaction=True)
def test_flush_resets_counters(sql):
    insert_messages(sql, 6)

    call_command("flush", interactive=False, verbosity=0)

    assert get_counters()[INBOX] == Counters()
    assert_counters_match_rows()


@pytest.mark.django_db(transaction=True)
def test_concurrent_roll_ups_and_writes_stay_exact(sql):
    for _ in range(200):
        insert_messages(sql, 1)

    def write():
        for n in range(100):
            insert_messages(sql, 1, OUTBOX if n % 2 else INBOX)

    def roll_up_repeatedly():
        return sum(roll_up(limit=1) for _ in range(40))

    run_concurrently(write, roll_up_repeatedly, roll_up_repeatedly, write)
    roll_up()

    assert get_counters() == {INBOX: Counters(sent=300), OUTBOX: Counters(sent=100), PERSPECTIVES: Counters()}
    assert not CounterDelta.objects.exists()


@pytest.mark.django_db(transaction=True)
def test_roll_up_skips_locked_deltas(sql):
    insert_messages(sql, 1)
    insert_messages(sql, 1)
    locked_id = CounterDelta.objects.earliest("id").pk
    locked, done = threading.Event(), threading.Event()

    def lock_delta():
        with transaction.atomic():
            sql("SELECT 1 FROM queues_counter_deltas WHERE id = %s FOR UPDATE", locked_id)
            locked.set()
            assert done.wait(20)

    def roll_up_while_locked():
        assert locked.wait(20)
        try:
            return roll_up(limit=1)
        finally:
            done.set()

    assert run_concurrently(lock_delta, roll_up_while_locked)[1] == 1
    assert list(CounterDelta.objects.values_list("pk", flat=True)) == [locked_id]
    assert get_counters()[INBOX].sent == 2


SNAPSHOT_SQL = """
SELECT (SELECT coalesce(sum(n), 0)::integer
          FROM (SELECT source, sent + returned - succeeded - dead_lettered - removed AS n FROM queues_counter_totals
                UNION ALL SELECT source, sent + returned - succeeded - dead_lettered - removed
                  FROM queues_counter_deltas) f
         WHERE source = 'wh_inbox'),
       (SELECT count(*) FROM wh_inbox)
"""
UNLOCKED_IDS_SQL = "(SELECT message_id FROM wh_inbox LIMIT 3 FOR UPDATE SKIP LOCKED)"


def counters_and_rows():
    with connection.cursor() as cursor:
        cursor.execute(SNAPSHOT_SQL)
        return cursor.fetchone()


@pytest.mark.django_db(transaction=True)
def test_counters_match_rows_in_every_snapshot(sql):
    done = threading.Semaphore(0)

    def send_batch(n):
        send_many([NewMessage(type="test.N", payload=k) for k in range(n % 5)])
        insert_messages(sql, n % 3)

    def remove_batch(n):
        sql(
            f"DELETE FROM wh_inbox WHERE message_id IN {UNLOCKED_IDS_SQL}"
            if n % 2
            else f"SELECT queues_record_wh_inbox(ARRAY{UNLOCKED_IDS_SQL}, '[]')"
        )

    def roll_up_batch(_):
        roll_up(limit=1)

    def repeat(action):
        try:
            for n in range(60):
                action(n)
        finally:
            done.release()

    def read():
        snapshots, ended = [], 0
        while ended < 3:
            snapshots.append(counters_and_rows())
            ended += done.acquire(blocking=False)
        return snapshots

    snapshots = run_concurrently(
        *(partial(repeat, action) for action in (send_batch, remove_batch, roll_up_batch)), read
    )[-1]

    assert len(snapshots) > 3
    assert [pair for pair in snapshots if pair[0] != pair[1]] == []
    assert_counters_match_rows()


@pytest.mark.django_db
def test_roll_up_finishes_a_backlog_but_does_not_chase_new_deltas(sql, monkeypatch):
    monkeypatch.setattr("queues.store.counters.ROLL_UP_BATCH_SIZE", 3)
    for _ in range(5):
        insert_messages(sql, 1)

    def send_during_each_batch(execute, statement, *arguments):
        result = execute(statement, *arguments)
        if "queues_roll_up_counters" in statement:
            insert_messages(sql, 1)
        return result

    with connection.execute_wrapper(send_during_each_batch):
        assert roll_up(limit=100) == 3 + 3 + 1

    assert_counters_match_rows()


@pytest.mark.django_db(transaction=True)
@pytest.mark.usefixtures("handlers")
def test_drains_of_a_process_roll_up_once_per_poll_interval(configure):
    configure(POLL_INTERVAL_SECONDS=3600)
    handles("test.N")(lambda message: None)
    try:
        for number in range(3):
            send("test.N", number)
            drainer.drain(INBOX)
    finally:
        close_threads()

    assert CounterTotal.objects.get().succeeded == 1
    assert get_counters()[INBOX].succeeded == 3


@pytest.mark.slow
@pytest.mark.django_db(transaction=True)
@pytest.mark.usefixtures("handlers")
def test_drain_behind_a_backup_rolls_up_one_batch_although_messages_keep_arriving(configure, monkeypatch, sql):
    configure(POLL_INTERVAL_SECONDS=3600)
    handles("test.N")(lambda message: None)
    batches = []

    def send_during_each_batch(*arguments):
        batches.append(fetch_value(*arguments))
        if len(batches) < 20:
            send("test.N", 0)
        return batches[-1]

    with open_connection() as backup:
        backup.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        backup.execute("SELECT FROM queues_counter_deltas")
        sql(
            "INSERT INTO queues_counter_deltas (source, sent, succeeded) "
            "SELECT %s, 1, 1 FROM generate_series(1, 67000)",
            INBOX,
        )
        roll_up()
        monkeypatch.setattr("queues.store.counters.fetch_value", send_during_each_batch)
        send_many([NewMessage(type="test.N", payload=number) for number in range(30)])

        assert drain_threaded().counts == {"success": 30}

        assert len(batches) == 1
        assert get_counters()[INBOX] == Counters(sent=67_031, succeeded=67_030)
        assert backup.execute("SELECT count(*) FROM wh_inbox").fetchone() == (0,)  # The snapshot is still open.
