"""Flows of the sources: exact at every committed moment, whoever writes and deletes rows and however many at once."""

import threading
from functools import partial

import pytest
from django.core.management import call_command
from django.db import NotSupportedError, connection, transaction

from deadletters.letters.services.transitions import recover
from deadletters.models import DeadLetter
from queues import NewMessage, Terminal, append_event, handles, projects, publish, send, send_many
from queues.core.sources import INBOX, OUTBOX, PERSPECTIVES, SOURCES
from queues.models import CounterDelta, CounterTotal, InboxMessage
from queues.perspectives import subscribe
from queues.store.counters import Counters, get_counters, roll_up
from queues.testing import drain
from tests.support.factories import create_letter
from tests.support.locking import run_concurrently
from tests.support.rows import move_with_sql


def counted_and_found():
    """Return depths by the counters, and rows that are there: one statement each, so call it when nobody writes."""
    rows = {}
    with connection.cursor() as cursor:
        for source in SOURCES:
            cursor.execute(f"SELECT count(*) FROM {source}")
            rows[source] = cursor.fetchone()[0]
    return {source: flow.depth for source, flow in get_counters().items()}, rows


def assert_exact():
    counted, found = counted_and_found()
    assert counted == found


def insert_by_hand(sql, count, source=INBOX):
    sql(
        f"INSERT INTO {source} (message_id, message_type, event_data)"
        " SELECT gen_random_uuid(), 'test.Foreign', '{}' FROM generate_series(1, %s)",
        count,
    )


@pytest.mark.django_db
def test_every_way_in_and_out_of_the_inbox_is_counted(handlers, sql):
    handles("test.Good")(lambda message: None)

    @handles("test.Bad")
    def bad(message):
        raise Terminal("no")

    send_many([NewMessage(type="test.Good", payload=n) for n in range(5)])
    send_many([NewMessage(type="test.Bad", payload=n, stream="s") for n in range(3)])
    drain()
    insert_by_hand(sql, 4)
    sql("DELETE FROM wh_inbox WHERE message_id IN (SELECT message_id FROM wh_inbox LIMIT 3)")
    move_with_sql(InboxMessage.objects.get().pk)
    recover(DeadLetter.objects.filter(message_type="test.Bad").first().pk, actor="olga")

    assert get_counters()[INBOX] == Counters(sent=12, returned=1, succeeded=5, died=4, removed=3)
    assert get_counters()[INBOX].dead == 3
    assert_exact()
    drain()
    assert get_counters()[INBOX] == Counters(sent=12, returned=1, succeeded=5, died=5, removed=3)
    assert_exact()


@pytest.mark.django_db
def test_outbox_and_perspectives_are_counted_each_for_itself(handlers):
    @projects("test_totals", "test.Added", "test.Refused")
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
        OUTBOX: Counters(sent=2, died=1),
        PERSPECTIVES: Counters(sent=2, succeeded=1, died=1),
    }
    assert_exact()


@pytest.mark.django_db
def test_a_recovered_letter_of_a_broker_is_sent_since_it_has_never_been_in_the_inbox(handlers):
    letter = create_letter(source_table="broker", message_type="test.Foreign", cause="unreadable")

    assert recover(letter.pk, actor="olga") == "sent"

    assert get_counters()[INBOX] == Counters(sent=1)
    assert_exact()


@pytest.mark.django_db
def test_sending_an_id_twice_counts_once_and_a_rollback_leaves_no_trace(handlers):
    first = send("test.Good", 1).message_id
    send("test.Good", 1, message_id=first)
    with transaction.atomic():
        send("test.Good", 2)
        InboxMessage.objects.all().delete()
        transaction.set_rollback(True)

    assert get_counters()[INBOX] == Counters(sent=1)
    assert_exact()


@pytest.mark.django_db
def test_statements_that_touch_no_row_leave_no_delta(sql):
    sql("DELETE FROM wh_inbox")
    sql("INSERT INTO wh_inbox SELECT * FROM wh_inbox")
    sql("SELECT queues_record_wh_inbox('{}', '[]')")

    assert not CounterDelta.objects.exists()


@pytest.mark.django_db
def test_folding_changes_no_flow_and_leaves_one_row_for_a_source(sql):
    insert_by_hand(sql, 7)
    insert_by_hand(sql, 2, OUTBOX)
    sql("DELETE FROM wh_inbox")
    before = get_counters()

    assert roll_up() == 3
    assert get_counters() == before
    insert_by_hand(sql, 1)
    assert roll_up() == 1

    assert not CounterDelta.objects.exists()
    assert list(CounterTotal.objects.order_by("source").values_list("source", "sent", "removed")) == [
        (INBOX, 8, 7),
        (OUTBOX, 2, 0),
    ]
    assert roll_up() == 0


@pytest.mark.django_db
def test_a_fold_is_bounded(sql, monkeypatch):
    monkeypatch.setattr("queues.store.counters.ROLL_UP_BATCH_SIZE", 2)
    for _ in range(5):
        insert_by_hand(sql, 1)

    assert roll_up(limit=2) == 2
    assert CounterDelta.objects.count() == 3
    assert get_counters()[INBOX].sent == 5


@pytest.mark.django_db(transaction=True)
def test_truncating_a_work_table_counts_its_rows_as_removed(sql):
    insert_by_hand(sql, 6)
    sql("DELETE FROM wh_inbox WHERE message_id IN (SELECT message_id FROM wh_inbox LIMIT 1)")
    sql("TRUNCATE wh_inbox")

    assert get_counters()[INBOX] == Counters(sent=6, removed=6)
    assert_exact()


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("level", ["REPEATABLE READ", "SERIALIZABLE"])
@pytest.mark.parametrize("source", SOURCES)
def test_truncating_by_an_old_snapshot_is_refused_since_it_would_miscount(source, level, sql):
    def truncate():
        with transaction.atomic():
            sql(f"SET TRANSACTION ISOLATION LEVEL {level}")
            sql("SELECT 1")
            run_concurrently(partial(insert_by_hand, sql, 3))
            sql(f"TRUNCATE {source}")

    with pytest.raises(
        NotSupportedError, match=f"{source} cannot be truncated in a transaction that is {level.lower()}"
    ) as refused:
        truncate()

    assert "READ COMMITTED" in refused.value.__cause__.diag.message_hint
    assert get_counters()[INBOX] == Counters(sent=3)
    assert_exact()


@pytest.mark.django_db(transaction=True)
def test_emptying_the_whole_database_starts_anew(sql):
    insert_by_hand(sql, 6)

    call_command("flush", interactive=False, verbosity=0)

    assert get_counters()[INBOX] == Counters()
    assert_exact()


@pytest.mark.django_db(transaction=True)
def test_two_folders_and_two_writers_at_once_lose_and_double_nothing(sql):
    for _ in range(200):
        insert_by_hand(sql, 1)

    def write():
        for n in range(100):
            insert_by_hand(sql, 1, OUTBOX if n % 2 else INBOX)

    def fold_often():
        return sum(roll_up(limit=1) for _ in range(40))

    run_concurrently(write, fold_often, fold_often, write)
    roll_up()

    assert get_counters() == {INBOX: Counters(sent=300), OUTBOX: Counters(sent=100), PERSPECTIVES: Counters()}
    assert not CounterDelta.objects.exists()


@pytest.mark.django_db(transaction=True)
def test_a_folder_skips_what_another_one_holds(sql):
    insert_by_hand(sql, 1)
    insert_by_hand(sql, 1)
    held = CounterDelta.objects.earliest("id").pk
    taken, done = threading.Event(), threading.Event()

    def hold():
        with transaction.atomic():
            sql("SELECT 1 FROM queues_counter_deltas WHERE id = %s FOR UPDATE", held)
            taken.set()
            assert done.wait(20)

    def fold_meanwhile():
        assert taken.wait(20)
        try:
            return roll_up(limit=1)
        finally:
            done.set()

    assert run_concurrently(hold, fold_meanwhile)[1] == 1
    assert list(CounterDelta.objects.values_list("pk", flat=True)) == [held]
    assert get_counters()[INBOX].sent == 2


READ_AT_ONE_MOMENT = """
SELECT (SELECT coalesce(sum(n), 0)::integer
          FROM (SELECT source, sent + returned - succeeded - died - removed AS n FROM queues_counter_totals
                UNION ALL SELECT source, sent + returned - succeeded - died - removed FROM queues_counter_deltas) f
         WHERE source = 'wh_inbox'),
       (SELECT count(*) FROM wh_inbox)
"""
SOME = "(SELECT message_id FROM wh_inbox LIMIT 3 FOR UPDATE SKIP LOCKED)"


def counters_and_rows():
    with connection.cursor() as cursor:
        cursor.execute(READ_AT_ONE_MOMENT)
        return cursor.fetchone()


@pytest.mark.django_db(transaction=True)
def test_a_reader_finds_counters_and_rows_agree_at_every_moment(sql):
    """Senders, a recorder, a hand with DELETE and a folder at work, while one reads both in one statement."""
    done = threading.Semaphore(0)

    def send_some(n):
        send_many([NewMessage(type="test.N", payload=k) for k in range(n % 5)])
        insert_by_hand(sql, n % 3)

    def take_some(n):
        sql(
            f"DELETE FROM wh_inbox WHERE message_id IN {SOME}"
            if n % 2
            else f"SELECT queues_record_wh_inbox(ARRAY{SOME}, '[]')"
        )

    def fold_some(_):
        roll_up(limit=1)

    def work(action):
        try:
            for n in range(60):
                action(n)
        finally:
            done.release()

    def read():
        seen, ended = [], 0
        while ended < 3:
            seen.append(counters_and_rows())
            ended += done.acquire(blocking=False)
        return seen

    seen = run_concurrently(*(partial(work, action) for action in (send_some, take_some, fold_some)), read)[-1]

    assert len(seen) > 3
    assert [pair for pair in seen if pair[0] != pair[1]] == []
    assert_exact()
