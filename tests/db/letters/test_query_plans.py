"""Claims, moves and list queries use indexes on large tables, even when their statistics are misleading."""

import uuid

import pytest
from django.db import connection, transaction

from deadletters.base.filters import LetterFilter
from deadletters.letters.queries import keyset, listing
from deadletters.letters.queries.rows import LIST_FIELDS
from deadletters.lifecycle.transitions import RecoverResult, recover
from deadletters.models import DeadLetter, FailureGroup, GroupFingerprint
from queues import NewMessage, send, send_many
from queues.core.sources import Queue
from queues.store.claims import ClaimKind, Lease, admit_streams, list_lanes
from tests.support.claims import claim_messages
from tests.support.factories import NOON
from tests.support.rows import move_with_sql

pytestmark = [pytest.mark.django_db, pytest.mark.slow]

INSERT_QUEUED = {
    "wh_inbox": """
        INSERT INTO wh_inbox (message_id, message_type, event_data, stream_id, scheduled_for)
        SELECT gen_random_uuid(), 'type.' || n % 50, '{}', {stream}, now() - n * interval '1 s'
          FROM generate_series(1, 100000) n
    """,
    "wh_outbox": """
        INSERT INTO wh_outbox (message_id, message_type, destination, event_data, stream_id, scheduled_for)
        SELECT gen_random_uuid(), 'type.' || n % 50, 'bank', '{}', {stream}, now() - n * interval '1 s'
          FROM generate_series(1, 100000) n
    """,
    "wh_perspective_events": """
        INSERT INTO wh_perspective_events (event_work_id, stream_id, perspective_name, event_id, scheduled_for)
        SELECT gen_random_uuid(), {stream}, 'p' || n % 3, gen_random_uuid(), now() - n * interval '1 s'
          FROM generate_series(1, 100000) n
    """,
}
STREAM_SQL = "md5((n % 2000)::text)::uuid"
CASES = [
    ("wh_inbox", Queue(source="wh_inbox"), "NULL::uuid"),
    ("wh_outbox", Queue(source="wh_outbox"), STREAM_SQL),
    ("wh_perspective_events", Queue(source="wh_perspective_events", perspective="p1"), STREAM_SQL),
]
BATCH, PER_STREAM = 500, 50


@pytest.mark.parametrize(("table", "queue", "stream"), CASES)
def test_claim_reads_only_nearby_rows_of_a_large_table(table, queue, stream, sql):
    sql(INSERT_QUEUED[table].replace("{stream}", stream).replace("%", "%%"))
    admit_all(queue)
    sql(f"ANALYZE {table}, wh_streams")
    before = get_reads(table, sql)

    claimed, _lease = claim_messages(queue, limit=BATCH, per_stream=PER_STREAM)

    assert len(claimed) == BATCH
    sequential, by_index = (after - initial for after, initial in zip(get_reads(table, sql), before, strict=True))
    assert sequential == 0
    # At most half a batch of streams is read PER_STREAM rows deep. Each claimed row is then read a few more times.
    assert by_index <= (BATCH // 2) * PER_STREAM + 4 * BATCH


@pytest.mark.parametrize(("table", "queue", "stream"), CASES)
def test_claim_planned_on_an_empty_table_uses_an_index(table, queue, stream, sql):
    """A drainer's connection caches query plans, and the table can grow before it is analyzed again."""
    sql(f"ANALYZE {table}")
    for _ in range(8):
        claim(queue)

    assert count_reads_of_claim(table, queue, stream, sql) < 1000


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize(("table", "queue", "stream"), CASES)
def test_claim_uses_an_index_when_statistics_show_an_emptied_table(table, queue, stream, sql):
    for statement in (
        build_small_insert(table, stream),
        f"ANALYZE {table}",
        f"DELETE FROM {table}",
        f"ANALYZE {table}",
    ):
        sql(statement)

    with transaction.atomic():
        assert count_reads_of_claim(table, queue, stream, sql) < 1000


def count_reads_of_claim(table, queue, stream, sql):
    """Return the number of rows read by a claim of 20 out of 5,000 queued messages."""
    sql(build_small_insert(table, stream))
    admit_all(queue)
    before = get_reads(table, sql)
    assert claim(queue)
    return sum(get_reads(table, sql)) - sum(before)


def build_small_insert(table, stream):
    return INSERT_QUEUED[table].replace("100000", "5000").replace("{stream}", stream).replace("%", "%%")


def admit_all(queue):
    while admit_streams(queue):
        pass


def claim(queue):
    """Claim up to 20 messages, complete them and release their streams."""
    kind = ClaimKind.UNORDERED if queue.source == "wh_inbox" else ClaimKind.STREAMS
    lease = Lease(queue, uuid.uuid4())
    rows = lease.claim(next(iter(list_lanes(queue)), ""), kind, instance_id=uuid.uuid4(), limit=20, per_stream=5)
    stream_ids = {row.stream_id for row in rows if row.stream_id}
    lease.record(succeeded=[row.message_id for row in rows], retries=[], stream_ids=stream_ids)
    lease.release([], stream_ids)
    return rows


def get_reads(table, sql):
    (row,) = sql("SELECT seq_tup_read, idx_tup_fetch FROM pg_stat_xact_user_tables WHERE relid = %s::regclass", table)
    return row["seq_tup_read"], row["idx_tup_fetch"]


LETTERS = """
    INSERT INTO wh_dead_letters (dead_letter_id, source_table, source_id, message_type, envelope, failure_reason,
                                 attempts_when_dlq, generation, dead_lettered_at, recovery_status, recovered_at,
                                 operator_disposition, next_recovery_at, error_fingerprint, error_fingerprint_version)
    SELECT gen_random_uuid(), 'wh_inbox', gen_random_uuid(), 'type.' || n %% 50, '{}', n %% 90, 1, '',
           %s - n * interval '1 s', status, CASE status WHEN 3 THEN %s END,
           CASE status WHEN 2 THEN 2 WHEN 4 THEN 3 ELSE 0 END,
           CASE WHEN n %% 3 = 0 THEN %s - n * interval '1 s' WHEN n %% 3 = 1 THEN %s + interval '1 day' END,
           lpad(to_hex(n %% 50), 16, '0'), 2
      FROM generate_series(1, 20000) n, LATERAL (SELECT ((ARRAY[0, 1, 2, 3, 4])[n %% 5 + 1]) AS status) s
"""


@pytest.fixture
def many_letters(sql):
    sql(LETTERS, NOON, NOON, NOON, NOON)
    sql("ANALYZE wh_dead_letters")


def explain(statement, *arguments):
    with connection.cursor() as cursor:
        cursor.execute(f"EXPLAIN {statement}", arguments)
        return "\n".join(line for (line,) in cursor.fetchall())


def test_due_scan_uses_an_index(many_letters, sql):
    query_plan = explain(
        "SELECT l.dead_letter_id FROM wh_dead_letters l WHERE l.recovery_status = 0"
        " AND l.next_recovery_at <= %s ORDER BY l.next_recovery_at, l.dead_letter_id LIMIT 200",
        NOON,
    )
    assert "Index Only Scan using wh_dead_letters_due" in query_plan
    assert "Sort" not in query_plan

    before = get_reads("wh_dead_letters", sql)
    due = sql("SELECT deadletters_due_letters(200, %s) AS id", NOON)
    sequential, by_index = (a - b for a, b in zip(get_reads("wh_dead_letters", sql), before, strict=True))
    assert (len(due), sequential) == (200, 0)
    assert by_index <= 210


MOVE_ALL = """
    SELECT m.* FROM deadletters_move_batch('wh_inbox', (
        SELECT jsonb_agg(jsonb_build_object(
                   'source_id', message_id, 'failure_reason', 2,
                   'failure_detail', '{"subjects": [{"type": "order", "id": "42"}]}'::jsonb)) FROM wh_inbox),
        NULL, 'g') m
"""


def test_move_and_recovery_use_indexes(many_letters, sql):
    tables = ("wh_dead_letters", "deadletters_subjects", "deadletters_occurrences")
    sql(
        "INSERT INTO deadletters_subjects (dead_letter_id, position, type, id, subject_key)"
        " SELECT dead_letter_id, 1, 'order', '42', deadletters_subject_key('order', '42') FROM wh_dead_letters"
    )
    sql(
        "INSERT INTO deadletters_occurrences (dead_letter_id, number, generation, cause, failure_reason, attempts)"
        " SELECT dead_letter_id, 1, 'g', 'terminal', 2, 1 FROM wh_dead_letters"
    )
    sql("ANALYZE deadletters_subjects, deadletters_occurrences")
    send_many([NewMessage(type="test.Any", payload=n) for n in range(50)])
    before = [get_reads(table, sql) for table in tables]

    moved = sql(MOVE_ALL)
    for row in moved:
        sql("SELECT deadletters_recover_letter(%s, 'ann')", row["dead_letter_id"])
    sql("SELECT deadletters_settle_recovered(%s)", [row["dead_letter_id"] for row in moved])

    assert len(moved) == 50
    for table, initial in zip(tables, before, strict=True):
        sequential, by_index = (a - b for a, b in zip(get_reads(table, sql), initial, strict=True))
        assert sequential == 0, table
        assert by_index <= 50 * 20, table


def create_group(fingerprint):
    group = FailureGroup.objects.create(group_id=uuid.uuid4(), title="x")
    GroupFingerprint.objects.create(fingerprint=fingerprint, version=2, group=group)
    return group


def test_list_page_uses_an_index_for_each_filter(many_letters):
    filters = {
        "wh_dead_letters_newest": LetterFilter(),
        "Index Scan": LetterFilter(status="held"),  # Matches one letter in five, so either index is fine.
        "wh_dead_letters_by_reason": LetterFilter(reason="validation_error"),
        "wh_dead_letters_by_type": LetterFilter(type="type.7"),
        "wh_dead_letters_by_group": LetterFilter(group=str(create_group("0000000000000031").pk)),
    }
    for index, letter_filter in filters.items():
        (matching,) = listing.get_querysets(letter_filter, NOON)
        page = matching.order_by(*keyset.ORDER).only(*LIST_FIELDS)[:51].explain()
        assert index in page
        assert "Seq Scan" not in page
        assert "Sort" not in page


FILL_LETTERS = """
INSERT INTO wh_dead_letters (dead_letter_id, source_table, source_id, message_type, envelope, failure_reason,
                             attempts_when_dlq, generation, cause)
SELECT gen_random_uuid(), 'wh_inbox', gen_random_uuid(), 'test.Old', '{}', 99, 1, 'build-0', 'operator'
  FROM generate_series(1, 5000)
"""
LETTER_READS = """
SELECT coalesce(seq_tup_read, 0) + coalesce(idx_tup_fetch, 0) AS read
  FROM pg_stat_xact_user_tables WHERE relname = 'wh_dead_letters'
"""


def count_reads_of_move(again, sql):
    """Return the number of letters read by a move that was planned while the table was empty."""
    sql(FILL_LETTERS.replace("5000", "1"))
    sql("ANALYZE wh_dead_letters")  # The statistics now suggest that any index finds a letter at once.
    sql("DELETE FROM wh_dead_letters")
    for _ in range(12):
        message_id = send("test.Any", {}).message_id
        move_with_sql(message_id)
        if again:
            recover_message(message_id)
            move_with_sql(message_id)
        sql("DELETE FROM wh_dead_letters")
    sql(FILL_LETTERS)
    message_id = send("test.Any", {}).message_id
    if again:
        move_with_sql(message_id)
        recover_message(message_id)
    before = sql(LETTER_READS)[0]["read"]

    assert move_with_sql(message_id) is not None

    return sql(LETTER_READS)[0]["read"] - before


@pytest.mark.parametrize("again", [False, True], ids=["new letter", "reopened letter"])
def test_move_planned_on_an_empty_table_reads_no_other_letters(again, sql):
    assert count_reads_of_move(again, sql) < 100


@pytest.fixture
def emptied_table(sql, transactional_db):
    """An empty letters table whose indexes are still large."""
    sql(FILL_LETTERS.replace("5000", "100000"))
    sql("DELETE FROM wh_dead_letters")
    sql("VACUUM ANALYZE wh_dead_letters")
    with transaction.atomic():
        sql(FILL_LETTERS)
        transaction.set_rollback(True)


def test_lookup_and_move_read_no_other_letters_after_a_mass_delete(emptied_table, sql):
    assert "wh_dead_letters_pkey" in DeadLetter.objects.filter(pk=uuid.uuid4()).explain()
    for again in (False, True):  # Not parametrized, because the fixture is slow.
        with transaction.atomic():
            assert count_reads_of_move(again, sql) < 100
            transaction.set_rollback(True)
        sql("DISCARD PLANS")


@pytest.fixture
def bloated_source_index(sql, transactional_db):
    """An empty letters table whose source index is bloated, while the other indexes have been rebuilt."""
    sql(FILL_LETTERS.replace("5000", "60000"))
    sql("DELETE FROM wh_dead_letters")
    for index in ("newest", "by_status", "by_reason", "by_type", "by_group"):
        sql(f"REINDEX INDEX wh_dead_letters_{index}")


def test_move_reads_no_other_letters_when_the_source_index_is_bloated(bloated_source_index, sql):
    with transaction.atomic():
        assert count_reads_of_move(True, sql) < 100
        transaction.set_rollback(True)
    sql("VACUUM wh_dead_letters")


def recover_message(message_id):
    assert recover(DeadLetter.objects.get(source_id=message_id).pk, "olga") is RecoverResult.SENT
