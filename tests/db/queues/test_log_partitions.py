"""Creation and retention of the monthly delivery log partitions."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from django.core.management import call_command

from queues import handles, send, tasks
from queues.models import DeliveryLogEntry
from queues.store import partitions
from tests.support.draining import drain
from tests.support.locking import open_connection, run_concurrently, wait_for_lock_waiter

PARTITIONS_SQL = """
SELECT c.relname AS name, i.inhrelid IS NOT NULL AS attached, coalesce(i.inhdetachpending, false) AS pending
  FROM pg_class c LEFT JOIN pg_inherits i ON i.inhrelid = c.oid AND i.inhparent = 'delivery_log'::regclass
 WHERE c.relkind = 'r' AND c.relname ~ '^delivery_log_[0-9_]+$'
"""
INSERT_ENTRY_SQL = (
    "INSERT INTO delivery_log (source, message_id, attempt, outcome) VALUES ('test', gen_random_uuid(), 1, 'failure')"
)


@pytest.fixture
def restore_partitions(transactional_db: None, sql) -> Iterator[None]:
    """Give the test the partitions of a newly migrated database, and restore them afterwards."""
    # An earlier test may have created the partition of a past month, to log old attempts.
    for name in partition_states(sql):
        sql(f"DROP TABLE {name}")
    partitions.create_upcoming(3)
    before = partition_states(sql)
    yield
    for name in partition_states(sql).keys() - before.keys():
        sql(f"DROP TABLE {name}")
    partitions.create_upcoming(3)
    assert partition_states(sql) == before


def partition_states(sql):
    """Map each partition to "attached", "pending" (partly detached) or "detached"."""
    states = {}
    for row in sql(PARTITIONS_SQL):
        if row["pending"]:
            states[row["name"]] = "pending"
        elif row["attached"]:
            states[row["name"]] = "attached"
        else:
            states[row["name"]] = "detached"
    return states


def create_past_partition(sql, months_ago):
    """Create a partition with one row and return its name."""
    sql("SELECT queues_create_log_partitions(0, now() - make_interval(months => %s))", months_ago)
    sql(
        "INSERT INTO delivery_log (source, message_id, attempt, outcome, logged_at)"
        " VALUES ('test', gen_random_uuid(), 1, 'failure', now() - make_interval(months => %s))",
        months_ago,
    )
    suffix_sql = "to_char((now() - make_interval(months => %s)) AT TIME ZONE 'UTC', 'YYYY_MM')"
    return sql(f"SELECT 'delivery_log_' || {suffix_sql} AS name", months_ago)[0]["name"]


@contextmanager
def open_reader():
    """Keep a transaction open that has read the delivery log."""
    with open_connection() as other:
        other.execute("SELECT count(*) FROM delivery_log")
        yield


def test_expired_partitions_are_dropped(restore_partitions, sql):
    current, last, old, older = (create_past_partition(sql, months_ago) for months_ago in (0, 1, 5, 30))

    assert partitions.drop_expired(90) == 2

    assert {current, last} <= partition_states(sql).keys()
    assert not {old, older} & partition_states(sql).keys()
    assert DeliveryLogEntry.objects.filter(source="test").count() == 2
    assert partitions.drop_expired(90) == 0


def test_age_counts_from_the_end_of_the_month(restore_partitions, sql):
    sql("SELECT queues_create_log_partitions(0, '2024-02-10Z')")
    expired = "SELECT relname FROM queues_expired_log_partitions(10, %s)"

    assert sql(expired, "2024-03-10 23:59:59Z") == []
    assert sql(expired, "2024-03-11 00:00:00Z") == [{"relname": "delivery_log_2024_02"}]


@pytest.mark.parametrize("now", ["2024-02-01Z", "2024-02-29 23:59:59Z"])
def test_current_month_never_expires(restore_partitions, sql, now):
    sql("SELECT queues_create_log_partitions(0, %s)", now)

    assert sql("SELECT relname FROM queues_expired_log_partitions(0, %s)", now) == []


@pytest.mark.parametrize(("days", "is_kept"), [(None, True), (90, False), (36_000, True)])
def test_cleanup_uses_retention_setting(restore_partitions, sql, settings, days, is_kept):
    settings.QUEUES = {**settings.QUEUES, "DELIVERY_LOG_RETENTION_DAYS": days}
    old = create_past_partition(sql, 12)

    tasks.cleanup()

    assert (old in partition_states(sql)) is is_kept


def test_interrupted_drop_is_finished_by_next_call(restore_partitions, sql):
    old = create_past_partition(sql, 12)
    sql("SELECT queues_mark_log_partition(%s)", old)
    sql(f"ALTER TABLE delivery_log DETACH PARTITION {old} CONCURRENTLY")

    assert partitions.drop_expired(90) == 1
    assert old not in partition_states(sql)


def test_manually_detached_partition_is_kept(restore_partitions, sql):
    old = create_past_partition(sql, 12)
    sql(f"ALTER TABLE delivery_log DETACH PARTITION {old}")

    assert partitions.drop_expired(90) == 0
    assert partition_states(sql)[old] == "detached"


@pytest.mark.django_db
def test_expired_partition_of_another_schema_is_not_listed(sql):
    sql("CREATE SCHEMA test_tenant CREATE TABLE delivery_log_2001_01 ()")
    sql("COMMENT ON TABLE test_tenant.delivery_log_2001_01 IS 'expired: to be dropped'")

    assert sql("SELECT * FROM queues_expired_log_partitions(90)") == []


def test_drop_waiting_for_a_reader_does_not_block_writers(restore_partitions, sql, monkeypatch):
    monkeypatch.setattr(partitions, "LOCK_TIMEOUT_SECONDS", 0.5)
    old = create_past_partition(sql, 12)
    written = threading.Event()

    def write():
        wait_for_lock_waiter()
        sql(INSERT_ENTRY_SQL)
        written.set()

    with open_reader():
        assert run_concurrently(lambda: partitions.drop_expired(90), write)[0] == 0
        assert written.is_set()
        assert partition_states(sql)[old] == "pending"

    assert partitions.drop_expired(90) == 1
    assert old not in partition_states(sql)


def test_concurrent_drops_do_not_fail(restore_partitions, sql):
    old = {create_past_partition(sql, months_ago) for months_ago in (6, 12, 18, 24)}

    dropped = run_concurrently(*[lambda: partitions.drop_expired(90)] * 3)
    partitions.drop_expired(90)

    assert sum(dropped) >= 1
    assert not old & partition_states(sql).keys()


def test_concurrent_callers_create_each_partition_once(restore_partitions, sql):
    created = run_concurrently(*[lambda: partitions.create_upcoming(5)] * 3)
    partitions.create_upcoming(5)

    assert sum(created) in range(1, 3)
    assert sorted(partition_states(sql).values()) == ["attached"] * 6


def test_creation_is_retried_after_lock_timeout(restore_partitions, sql):
    function = "queues_create_log_partitions(integer, timestamptz)"
    sql(f"ALTER FUNCTION {function} SET lock_timeout = '50ms'")
    try:
        with open_connection() as other:
            other.execute("LOCK delivery_log IN SHARE UPDATE EXCLUSIVE MODE")
            assert partitions.create_upcoming(4) == 0
    finally:
        sql(f"ALTER FUNCTION {function} SET lock_timeout = '3s'")

    assert partitions.create_upcoming(4) == 1


def test_missing_partition_loses_only_the_log_entry(restore_partitions, handlers, sql):
    @handles("test.Fail")
    def fail(message):
        raise ValueError

    for name in partition_states(sql):
        sql(f"DROP TABLE {name}")

    first = send("test.Fail", 1).message_id
    drain()
    tasks.cleanup()
    second = send("test.Fail", 2).message_id
    drain()

    assert list(DeliveryLogEntry.objects.values_list("message_id", flat=True)) == [second]
    assert sql("SELECT attempts FROM wh_inbox WHERE message_id = %s", first) == [{"attempts": 1}]


@pytest.mark.parametrize("start", [
    lambda: call_command("migrate", verbosity=0),
    lambda: call_command("queues", "drain", "inbox", "--until-empty"),
    tasks.create_partitions,
], ids=["migrate", "drain", "worker"])  # fmt: skip
def test_startup_creates_partitions(restore_partitions, sql, start, monkeypatch):
    monkeypatch.setattr("signal.signal", lambda *_: None)
    for name in partition_states(sql):
        sql(f"DROP TABLE {name}")

    start()

    assert sorted(partition_states(sql).values()) == ["attached"] * 4
