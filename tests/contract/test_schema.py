"""Migrations, database object names, constraints and storage settings."""

import re
from pathlib import Path

import pytest
from django.core.management import CommandError, call_command
from django.db import DatabaseError, IntegrityError, connection, transaction
from django.db.migrations.recorder import MigrationRecorder

import deadletters.contrib.alerts.sql
import deadletters.lifecycle.sql
import queues.sql
from deadletters.audit.log import Actor, record
from deadletters.lifecycle.sql import SNAPSHOT_COLUMNS
from deadletters.models import OperatorAction
from queues.core.sources import Queue
from queues.sql import WORK_TABLES
from tests.support.claims import claim_messages
from tests.support.factories import create_letter

ROOT = Path(__file__).parents[2]
SQL_FILES = sorted((*ROOT.glob("queues/sql/*.sql"), *ROOT.glob("deadletters/**/sql/**/*.sql")))
OTHER_APPS = "^((auth|django|deadletters_demo|knox|account|mfa|socialaccount)_|unique_(primary_email|authenticator))"
"""Matches the database objects of Django, django-allauth, django-rest-knox and the demo."""


def fetch_all(statement, *arguments):
    with connection.cursor() as cursor:
        cursor.execute(statement, arguments)
        return cursor.fetchall()


@pytest.mark.parametrize(
    "package",
    [queues.sql, deadletters.lifecycle.sql, deadletters.contrib.alerts.sql],
    ids=lambda package: package.__name__,
)
def test_every_sql_file_is_installed(package):
    assert sorted(package.SQL_DIR / name for name in package.FILES) == sorted(package.SQL_DIR.rglob("*.sql"))


def get_object_names():
    """Return the names of all database objects, except those of extensions, Django, Celery beat and the demo."""
    objects = fetch_all("""
        SELECT relname FROM pg_class WHERE relnamespace = 'public'::regnamespace
        UNION SELECT proname FROM pg_proc WHERE pronamespace = 'public'::regnamespace
                 AND oid NOT IN (SELECT objid FROM pg_depend WHERE deptype = 'e')
        UNION SELECT conname FROM pg_constraint WHERE connamespace = 'public'::regnamespace
        UNION SELECT stxname FROM pg_statistic_ext
        UNION SELECT tgname FROM pg_trigger WHERE NOT tgisinternal
    """)
    return {name for (name,) in objects if not re.match(OTHER_APPS, name)}


@pytest.mark.django_db
def test_database_objects_are_namespaced():
    prefixes = ("queues_", "deadletters_", "wh_", "delivery_log")
    unprefixed = {name for name in get_object_names() if not name.startswith(prefixes)}

    assert unprefixed == {"move_to_dead_letters"}


@pytest.mark.django_db(transaction=True)
@pytest.mark.slow
def test_migrations_are_reversible():
    before = get_object_names()
    try:
        call_command("migrate", "queues", "zero", verbosity=0)
        remaining = get_object_names()
    finally:
        call_command("migrate", verbosity=0)

    assert remaining == set()
    # Other tests may have added monthly log partitions.
    assert {name for name in get_object_names() ^ before if not re.match(r"delivery_log_\d", name)} == set()


@pytest.mark.django_db
@pytest.mark.parametrize(
    "statement",
    [
        "INSERT INTO django_migrations (app, name, applied) VALUES ('queues', '0002_functions', now())",
        "ALTER TABLE delivery_log RENAME message_type TO other",
    ],
    ids=["old migrations", "only the old initial migration"],
)
def test_database_from_before_the_reset_is_refused_before_any_change(statement):
    with connection.cursor() as cursor:
        cursor.execute(statement)
    recorder = MigrationRecorder(connection)
    recorder.migration_qs.filter(app="sessions").delete()  # This stands for a host project's pending migration.
    before = set(recorder.applied_migrations())

    with pytest.raises(CommandError, match="upgrade-from"):
        call_command("migrate", skip_checks=True, verbosity=0)
    with pytest.raises(CommandError, match=r"queues\.E007.*upgrade-from"):
        call_command("check", databases=["default"], tags=["database"])

    assert set(recorder.applied_migrations()) == before


@pytest.mark.django_db
@pytest.mark.parametrize("table", WORK_TABLES)
def test_claimed_columns_are_not_indexed(table):
    for (definition,) in fetch_all("SELECT indexdef FROM pg_indexes WHERE tablename = %s", table):
        assert not re.search(r"lease|instance_id|attempts|started|suspect|status|error|failure_reason", definition)
    ((options,),) = fetch_all("SELECT reloptions FROM pg_class WHERE relname = %s", table)
    assert int(dict(option.split("=") for option in options)["fillfactor"]) <= 50


@pytest.mark.django_db
@pytest.mark.parametrize("table", WORK_TABLES)
def test_snapshot_covers_every_column(table):
    """A new queue column must be copied to `DeadLetter.source_row` (the snapshot), or be stored separately."""
    stored_separately = {
        WORK_TABLES[table]["id"],
        "message_type",
        "event_data",
        "metadata",
        "envelope_raw",
        "envelope_bytes",
        "destination",
        "perspective_name",
        "error",
        "failure_detail",
        "failing_since",
        "backoff_since",
    }
    columns = {
        name for (name,) in fetch_all("SELECT column_name FROM information_schema.columns WHERE table_name = %s", table)
    }

    assert set(SNAPSHOT_COLUMNS[table]) == columns - stored_separately


@pytest.mark.django_db
@pytest.mark.parametrize("table", ["wh_inbox", "wh_outbox"])
@pytest.mark.parametrize("size", [0, 200, 1_000])
def test_claim_uses_heap_only_updates(table, size):
    with connection.cursor() as cursor:
        cursor.execute(f"TRUNCATE {table}")
        cursor.execute(
            f"INSERT INTO {table} (message_id, message_type, event_data)"
            " SELECT gen_random_uuid(), 't', to_jsonb(repeat('x', %s)) FROM generate_series(1, 200)",
            [size],
        )
    pages = f"SELECT (ctid::text::point)[0] FROM {table} ORDER BY position"
    before = fetch_all(pages)

    claimed, _ = claim_messages(Queue(table), limit=500)

    assert (len(claimed), fetch_all(pages)) == (200, before)
    assert fetch_all("SELECT pg_stat_get_xact_tuples_hot_updated(%s::regclass)", table)[0][0] >= 200


@pytest.mark.django_db
def test_log_partitions_exist_three_months_ahead():
    bounds = fetch_all(
        "SELECT pg_get_expr(c.relpartbound, c.oid) FROM pg_inherits i JOIN pg_class c ON c.oid = i.inhrelid"
        " WHERE i.inhparent = 'delivery_log'::regclass"
    )

    assert len(bounds) >= 4
    assert not any("DEFAULT" in bound for (bound,) in bounds)
    migrated_at = "(SELECT min(applied) FROM django_migrations)"  # A new month may have begun since.
    assert fetch_all(f"SELECT * FROM queues_create_log_partitions(3, {migrated_at})") == [(0, 0, None)]


@pytest.mark.django_db
def test_null_due_time_defaults_to_now():
    with connection.cursor() as cursor:
        cursor.execute(
            "INSERT INTO wh_inbox (message_id, message_type, event_data, scheduled_for)"
            " VALUES (gen_random_uuid(), 't', '{}', NULL) RETURNING scheduled_for <= clock_timestamp()"
        )
        assert cursor.fetchone() == (True,)


@pytest.mark.django_db
@pytest.mark.parametrize("limits", ["0, NULL", "-2, NULL", "NULL, -2"])
def test_invalid_retry_limits_are_rejected(limits):
    with pytest.raises(IntegrityError), transaction.atomic(), connection.cursor() as cursor:
        cursor.execute(
            "INSERT INTO wh_inbox (message_id, message_type, event_data, max_attempts, max_delays)"
            f" VALUES (gen_random_uuid(), 't', '{{}}', {limits})"
        )


@pytest.mark.django_db
@pytest.mark.parametrize(
    "change",
    [
        "UPDATE deadletters_operator_actions SET reason = 'x'",
        "DELETE FROM deadletters_operator_actions",
        "TRUNCATE deadletters_operator_actions",
        "TRUNCATE deadletters_operator_actions, wh_dead_letters, deadletters_failure_groups CASCADE",
    ],
)
def test_audit_log_is_append_only(change):
    record(actor=Actor(name="ann"), action="recover")
    connection.check_constraints()  # TRUNCATE refuses a table with deferred checks anyway.
    with pytest.raises(DatabaseError, match="append-only"), transaction.atomic(), connection.cursor() as cursor:
        cursor.execute(change)


@pytest.mark.slow
@pytest.mark.django_db(transaction=True)
def test_flush_empties_the_audit_log():
    create_letter()
    record(actor=Actor(name="ann"), action="recover")

    call_command("flush", interactive=False, verbosity=0)

    assert not OperatorAction.objects.exists()


@pytest.mark.django_db
def test_indexes_have_explicit_names():
    condition = f"tablename !~ '{OTHER_APPS}' AND schemaname = 'public'"
    generated = fetch_all(f"SELECT indexname FROM pg_indexes WHERE {condition} AND indexname ~ '_[0-9a-f]{{8}}$'")

    assert generated == []


@pytest.mark.parametrize("path", [*SQL_FILES, *ROOT.glob("*/store/*.py")], ids=lambda path: path.name)
def test_sql_leaves_no_session_state(path):
    """Session state is unsafe with PgBouncer's transaction pooling."""
    text = re.sub(r"--.*", "", path.read_text())
    session_state = r"pg_(try_)?advisory_lock|\bLISTEN\b|\bPREPARE\b|CREATE\s+TEMP|\bSET\s+SESSION\b|\bWITH\s+HOLD\b"

    assert not re.search(session_state, text)


@pytest.mark.django_db
@pytest.mark.parametrize("table", ["deadletters_group_deltas", "deadletters_subject_deltas"])
def test_delta_tables_force_vacuum_index_cleanup(table):
    assert ("vacuum_index_cleanup=on",) in fetch_all(
        f"SELECT unnest(reloptions) FROM pg_class WHERE relname = '{table}'"
    )
