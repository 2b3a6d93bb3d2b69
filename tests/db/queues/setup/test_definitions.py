"""`migrate` keeps the functions, views and triggers equal to the `.sql` files, and the checks report drift."""

import pytest
from django.core.checks import run_checks
from django.core.management import CommandError, call_command
from django.db import connection
from django.db.migrations.recorder import MigrationRecorder

from queues.routers import list_app_labels
from queues.setup import definitions, locks, migrating
from queues.sql import render_definitions
from tests.support.locking import lock_table, open_connection

pytestmark = pytest.mark.django_db

FIRST_VERSION = """
CREATE VIEW queues_test_view AS SELECT 1 AS a, 2 AS b;
CREATE FUNCTION queues_test_rows() RETURNS SETOF queues_test_view LANGUAGE sql AS $$ TABLE queues_test_view $$;
CREATE FUNCTION queues_test(p_number integer) RETURNS integer LANGUAGE sql AS $$ SELECT 1 $$;
CREATE FUNCTION queues_test_trigger() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RETURN NULL; END $$;
CREATE TRIGGER queues_test_trigger AFTER INSERT ON wh_inbox EXECUTE FUNCTION queues_test_trigger();
"""
OBJECTS_SQL = """
SELECT pg_get_functiondef(oid) AS text FROM pg_proc WHERE proname LIKE 'queues_test%%'
UNION ALL SELECT pg_get_triggerdef(oid) FROM pg_trigger WHERE tgname LIKE 'queues_test%%'
UNION ALL SELECT definition FROM pg_views WHERE viewname LIKE 'queues_test%%' ORDER BY 1
"""


@pytest.fixture
def deploy():
    """Return a function that adds definitions to the code, as a new version would."""

    def add(text):
        definitions.register("queues", lambda: render_definitions() + text)

    yield add
    definitions.register("queues", render_definitions)


def migrate():
    migrating.update_definitions("default")


def get_drift(client):
    """Return the check's message, after comparing it with the readiness probe."""
    messages = [message.msg for message in run_checks(tags=["database"], databases=["default"])]
    assert client.get("/readyz").status_code == (503 if messages else 200)
    return "".join(messages)


@pytest.mark.sweep
@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("$$ SELECT 1 $$", "$$ SELECT 2 $$"),
        ("p_number integer", "p_count integer"),
        ("p_number integer", "p_number bigint"),
        ("p_number integer", "p_number integer, p_other integer DEFAULT 0"),
        ("RETURNS integer", "RETURNS bigint"),
        ("RETURNS integer LANGUAGE sql", "RETURNS integer LANGUAGE sql SET jit = off"),
        ("queues_test(", "queues_test_renamed("),
        ("2 AS b", "2 AS b, 3 AS c"),
        (", 2 AS b", ""),
        ("AFTER INSERT", "AFTER DELETE"),
        ("ON wh_inbox", "ON wh_outbox"),
        ("FUNCTION queues_test_trigger", "FUNCTION queues_test_other"),
        pytest.param(FIRST_VERSION, "", id="all deleted"),
    ],
)
def test_changed_definition_gives_the_same_objects_as_a_new_install(deploy, client, sql, old, new):
    deploy(FIRST_VERSION.replace(old, new))
    migrate()
    expected = sql(OBJECTS_SQL)
    deploy("")
    migrate()
    deploy(FIRST_VERSION)
    migrate()
    assert sql(OBJECTS_SQL) != expected

    deploy(FIRST_VERSION.replace(old, new))
    assert "queues_test" in get_drift(client)
    migrate()

    assert sql(OBJECTS_SQL) == expected
    assert get_drift(client) == ""


@pytest.mark.sweep
@pytest.mark.parametrize(
    ("change", "name"),
    [
        ("CREATE OR REPLACE FUNCTION queues_never() RETURNS timestamptz RETURN now()", "queues_never"),
        ("DROP FUNCTION queues_never; CREATE FUNCTION queues_never() RETURNS text RETURN ''", "queues_never"),
        ("DROP FUNCTION move_to_dead_letters", "move_to_dead_letters"),
        ("ALTER FUNCTION move_to_dead_letters RESET search_path", "move_to_dead_letters"),
        ("ALTER FUNCTION move_to_dead_letters SET search_path = nowhere", "move_to_dead_letters"),
        ("ALTER FUNCTION move_to_dead_letters SECURITY DEFINER", "move_to_dead_letters"),
        (
            "CREATE OR REPLACE VIEW deadletters_legally_held AS SELECT NULL::uuid AS dead_letter_id WHERE false",
            "deadletters_legally_held",
        ),
        (
            """CREATE OR REPLACE TRIGGER deadletters_audit_no_truncate AFTER TRUNCATE ON deadletters_operator_actions
               WHEN (false) EXECUTE FUNCTION deadletters_audit_append_only()""",
            "deadletters_audit_no_truncate",
        ),
        ("DROP VIEW queues_claimed_wh_inbox CASCADE", "queues_claimed_wh_inbox"),
        ("DROP TRIGGER deadletters_audit_no_truncate ON deadletters_operator_actions", "deadletters_audit_no_truncate"),
        ("ALTER TABLE wh_inbox DISABLE TRIGGER queues_after_insert_wh_inbox", "queues_after_insert_wh_inbox"),
    ],
)
def test_manual_change_is_reported_and_repaired(client, sql, change, name):
    sql(change)
    assert name in get_drift(client)

    migrate()

    assert get_drift(client) == ""


def test_another_major_version_may_print_a_view_differently(client, sql):
    comment = sql("SELECT obj_description('deadletters_legally_held'::regclass) AS text")[0]["text"]
    sql(f"COMMENT ON VIEW deadletters_legally_held IS '{comment.rpartition(' ')[0]} 14:other'")

    assert get_drift(client) == ""


def test_check_gives_up_waiting_for_a_lock(client, monkeypatch):
    monkeypatch.setattr(migrating, "DRIFT_LOCK_SECONDS", 0.05)
    with lock_table("wh_inbox"):
        assert "locked" in get_drift(client)


def test_hosts_objects_and_privileges_are_kept(deploy, client, sql):
    deploy(FIRST_VERSION)
    migrate()
    sql("CREATE FUNCTION queues_report() RETURNS integer RETURN 1")
    sql("CREATE FUNCTION queues_test(p_name text) RETURNS integer RETURN 7")
    sql("CREATE VIEW report AS SELECT a, queues_test(1) FROM queues_test_view")
    sql("GRANT SELECT ON queues_test_view TO pg_monitor")

    deploy(FIRST_VERSION.replace("1 AS a", "5 AS a").replace("$$ SELECT 1 $$", "$$ SELECT 6 $$"))
    migrate()

    assert sql("SELECT *, queues_test('') AS overload, queues_report() AS own FROM report") == [
        {"a": 5, "queues_test": 6, "overload": 7, "own": 1}
    ]
    assert sql("SELECT has_table_privilege('pg_monitor', 'queues_test_view', 'SELECT') AS ok") == [{"ok": True}]
    assert get_drift(client) == ""


@pytest.mark.parametrize(
    ("old", "new", "cause"),
    [("RETURN NULL;", "RETURN NULL", "syntax error"), ("RETURNS integer", "RETURNS bigint", "view report")],
)
def test_failed_replacement_changes_nothing(deploy, sql, old, new, cause):
    deploy(FIRST_VERSION)
    migrate()
    sql("CREATE VIEW report AS SELECT queues_test(1)")
    before = sql(OBJECTS_SQL)
    deploy(FIRST_VERSION.replace("1 AS a", "5 AS a").replace(old, new))

    with pytest.raises(CommandError, match=cause):
        migrate()

    assert sql(OBJECTS_SQL) == before


@pytest.mark.slow
def test_function_bodies_are_replaced_beside_a_writer_but_triggers_time_out(sql, monkeypatch):
    monkeypatch.setattr(locks, "PATIENCE_SECONDS", 0)
    with open_connection() as worker:
        worker.execute("LOCK wh_inbox, wh_streams, wh_dead_letters, deadletters_occurrences IN ROW EXCLUSIVE MODE")
        worker.execute("SELECT FROM queues_claimed_wh_inbox, deadletters_group_totals, queues_source_counters()")
        sql("""
            DO $$ DECLARE f text; BEGIN
                FOR f IN SELECT pg_get_functiondef(oid) FROM pg_proc WHERE proname ~ '^(queues|deadletters)_' LOOP
                    EXECUTE replace(f, 'AS $function$', 'AS $function$ ');
                END LOOP;
            END $$""")
        assert len(definitions.find_drift(connection, list_app_labels())) > 100

        migrate()

        assert definitions.find_drift(connection, list_app_labels()) == []
        sql("COMMENT ON TRIGGER queues_after_insert_wh_inbox ON wh_inbox IS NULL")
        with pytest.raises(CommandError, match="pg_stat_activity"):
            migrate()


def test_older_code_does_not_downgrade_a_newer_database(deploy, sql):
    deploy(FIRST_VERSION)
    migrate()
    MigrationRecorder(connection).record_applied("queues", "9999_newer")
    before = sql(OBJECTS_SQL)
    deploy("")

    call_command("migrate", verbosity=0)

    assert sql(OBJECTS_SQL) == before
    assert "9999_newer" in migrating.describe_drift()


def test_other_statements_are_rejected():
    with pytest.raises(ValueError, match="ALTER TABLE"):
        definitions.parse("queues", f"{FIRST_VERSION}ALTER TABLE wh_inbox SET (fillfactor = 10);")
