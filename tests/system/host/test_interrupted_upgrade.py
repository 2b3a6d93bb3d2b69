"""The upgrade from 0.9.0 survives a killed `migrate`, a second one, and a request that holds a lock."""

import gzip
from pathlib import Path

import psycopg
import pytest

from queues.schema import MIGRATE_LOCK
from tests.support.host_project import create_host_project, get_conninfo, load_dump
from tests.support.pgbouncer import run_pgbouncer
from tests.support.workers import eventually
from tests.system.host.conftest import OPTIONAL_APPS

pytestmark = pytest.mark.slow

SEND = """
INSERT INTO wh_inbox (message_id, message_type, event_data, stream_id)
VALUES (gen_random_uuid(), 'shop.Ping', '1', gen_random_uuid())
"""
# Kills `migrate` before the first statement that matches KILL_BEFORE.
KILLER = """
import os, re, signal
from django.db.backends.signals import connection_created

def kill_or_execute(execute, sql, params, many, context):
    if (pattern := os.environ.get("KILL_BEFORE")) and re.search(pattern, f"{sql} {params}"):
        os.kill(os.getpid(), signal.SIGKILL)
    return execute(sql, params, many, context)

def wrap(connection, **_):
    connection.execute_wrappers.append(kill_or_execute)

connection_created.connect(wrap)
"""
RECORD = 'INSERT INTO "django_migrations".*'
STEPS = [
    "FROM queues_due_work WHERE lease_expiry",
    f"{RECORD}0005_identity",
    "CREATE INDEX CONCURRENTLY .wh_dead_letters_refingerprint",
    f"{RECORD}0006_",
    f"{RECORD}0008_",
    f"{RECORD}0011_",
    "COMMENT ON FUNCTION deadletters_record_runs",
    "SELECT queues_pause_if_restored",
]


@pytest.fixture
def previous_host(tmp_path):
    """A project with this version's code, and the database of 0.9.0."""
    with create_host_project(tmp_path) as host:
        load_dump(host.database, gzip.decompress(Path(__file__).with_name("0.9.0.sql.gz").read_bytes()).decode())
        host.append("mysite/settings.py", OPTIONAL_APPS)
        yield host


def read_output(host):
    return (host.directory / "processes.log").read_text()


def assert_is_migrated(host):
    assert host.evaluate("from queues.setup.migrating import describe_drift; result = describe_drift()") is None
    assert host.query("SELECT indexrelid::regclass FROM pg_index WHERE NOT indisvalid") == []
    assert len(host.query(r"SELECT 1 FROM pg_class WHERE relname ~ 'letters_(refingerprint|by_schedule)$'")) == 2
    assert host.query("SELECT app, name FROM django_migrations GROUP BY 1, 2 HAVING count(*) > 1") == []


def test_migrate_that_is_killed_at_each_step_stops_no_sender_and_can_be_repeated(previous_host):
    host = previous_host
    host.append("mysite/settings.py", KILLER)
    ((arrivals,),) = host.query("SELECT count(*) FROM wh_arrivals")

    for step in STEPS:
        host.environment["KILL_BEFORE"] = step
        assert host.manage("migrate", "--skip-checks", check=False).returncode == -9, step
        eventually(lambda: host.query("SELECT pg_try_advisory_lock(%s)", [MIGRATE_LOCK])[0][0], "the pause has ended")
        host.query(SEND)
    del host.environment["KILL_BEFORE"]
    host.manage("migrate")

    assert_is_migrated(host)
    assert host.query("SELECT count(*) FROM wh_arrivals") == [(arrivals + len(STEPS),)]


def test_two_migrates_behind_a_pooler_both_succeed_after_a_slow_request(previous_host, settings):
    host = previous_host
    database = settings.DATABASES["default"] | {"NAME": host.database}
    with run_pgbouncer(database) as port, psycopg.connect(get_conninfo(host.database)) as slow_request:
        host.append("mysite/settings.py", f"DATABASES['default'] |= {{'HOST': '127.0.0.1', 'PORT': {port}}}")
        slow_request.execute("LOCK deadletters_notes IN ROW EXCLUSIVE MODE")
        processes = [host.start("manage", "migrate") for _ in range(2)]
        eventually(lambda: "migrate_waits_for_lock" in read_output(host), "one waits for the request")
        is_second_waiting = "SELECT 1 FROM pg_locks WHERE locktype = 'advisory' AND NOT granted"
        eventually(lambda: host.query(is_second_waiting), "the other waits for the first")
        host.query(f"SET lock_timeout = '5s'; SELECT FROM deadletters_notes; {SEND}")
        slow_request.commit()

        assert [process.wait(120) for process in processes] == [0, 0]
        assert_is_migrated(host)
