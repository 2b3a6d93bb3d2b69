"""A database of an earlier version is upgraded, and Deadletters is removed without a trace."""

from pathlib import Path

import psycopg
import pytest

from tests.support.host_project import ROOT, create_database, dump_schema, get_conninfo, load_dump, read_guide_block

pytestmark = pytest.mark.slow

BEAT = 'INSTALLED_APPS += ["django_celery_beat"]'
ONLY_OURS = ("--exclude-table=auth_*", "--exclude-table=django_*")
CONTENTS = (
    "SELECT message_id, event_data, stream_id, position, dead_letter_id FROM wh_inbox",
    "SELECT message_id, event_data, destination FROM wh_outbox",
    "SELECT event_work_id, event_id FROM wh_perspective_events",
    "SELECT dead_letter_id, envelope, error_text, recovery_status, operator_disposition FROM wh_dead_letters",
    "SELECT run_id, state FROM deadletters_recovery_runs",
    "SELECT item_id, state FROM deadletters_recovery_items",
    "SELECT id, text FROM deadletters_notes",
    "SELECT id, action FROM deadletters_operator_actions",
    "SELECT * FROM deadletters_group_totals",
    "SELECT * FROM queues_source_counters()",
    "SELECT fingerprint, sum(occurrence_count) FROM deadletters_group_hours WHERE occurrence_count <> 0 GROUP BY 1",
    "SELECT hour, generation, sum(occurrence_count) FROM deadletters_hourly_totals GROUP BY 1, 2",
)


@pytest.fixture
def old_host(new_host):
    """A project with this version's code, and a database of commit 1ea04f1."""
    load_dump(new_host.database, Path(__file__).with_name("1ea04f1.sql").read_text())
    new_host.append("mysite/settings.py", f'{BEAT}\nQUEUES["ROUTES"] = {{"billing": "inbox"}}')
    return new_host


def read_contents(host):
    return [sorted(host.query(statement), key=str) for statement in CONTENTS]


def assert_same_schema(database, other):
    """Compare after a restore, because PostgreSQL prints some restored constraints differently."""
    dumps = []
    for name in (database, other):
        with create_database() as restored:
            load_dump(restored, dump_schema(name, *ONLY_OURS))
            dumps.append(dump_schema(restored).splitlines())
    assert dumps[0] == dumps[1]


def test_upgrade_gives_the_schema_of_a_new_database_and_letters_can_be_recovered(old_host, migrated_database):
    before = read_contents(old_host)
    assert "queues.W010" in old_host.manage("check", "--database", "default").stderr

    old_host.manage("migrate")

    assert_same_schema(old_host.database, migrated_database)
    assert all(before)
    assert read_contents(old_host) == before
    assert "queues.W010" not in old_host.manage("check", "--database", "default").stderr
    assert old_host.query("SELECT sources FROM deadletters_recovery_runs") == [(["wh_inbox"],)]
    sources = set(old_host.query("SELECT error_fingerprint, source_table FROM wh_dead_letters"))
    assert set(old_host.query("SELECT fingerprint, source_table FROM deadletters_fingerprint_sources")) == sources
    assert set(old_host.query("SELECT fingerprint, source_table FROM deadletters_group_hours")) == sources
    assert old_host.query("""
        SELECT g.name FROM auth_group g JOIN auth_group_permissions m ON m.group_id = g.id
          JOIN auth_permission p ON p.id = m.permission_id WHERE p.codename = 'add_remotesource'
    """) == [("Deadletters Leads",)]

    old_host.query("CREATE TABLE handled (name text)")
    old_host.append(
        "shop/handlers.py",
        """
        from django.db import connection
        from queues import handles, projects

        @handles("shop.ChargeCard")
        def charge(message):
            connection.cursor().execute("INSERT INTO handled VALUES (%s)", [str(message.payload["order"])])

        @projects("totals", "shop.OrderPlaced")
        def total(message):
            connection.cursor().execute("INSERT INTO handled VALUES ('event')")
        """,
    )
    old_host.evaluate("""
        from django.core.management import call_command
        from deadletters.models import DeadLetter, RecoveryItem
        from deadletters.tasks import dispatch_runs

        in_run = RecoveryItem.objects.values("dead_letter_id")
        for letter in DeadLetter.objects.filter(recovery_status=0, origin__isnull=True).exclude(pk__in=in_run):
            call_command("dead_letters", "recover", str(letter.pk))
        for _pass in range(5):
            call_command("queues", "drain", "all", "--until-empty")
            dispatch_runs.run()
    """)

    handled = sorted(name for (name,) in old_host.query("TABLE handled"))
    assert handled == sorted([*map(str, range(4, 14)), "event", "event"])
    assert old_host.query("SELECT state FROM deadletters_recovery_runs") == [("finished",)]
    assert old_host.query("SELECT count(*) FROM wh_dead_letters WHERE recovery_status = 3") == [(9,)]


def test_failed_migration_is_rolled_back_and_can_be_repeated(old_host, migrated_database):
    *_, last_but_one, _last = sorted((ROOT / "deadletters/migrations").glob("0*.py"))
    old_host.manage("migrate", "queues")
    old_host.manage("migrate", "deadletters", last_but_one.stem)
    before = dump_schema(old_host.database), read_contents(old_host)
    with psycopg.connect(get_conninfo(old_host.database)) as worker:
        worker.execute("LOCK deadletters_subjects IN ROW EXCLUSIVE MODE")  # Blocks the last step, the triggers.

        result = old_host.manage("migrate", check=False)

    assert result.returncode == 1
    assert "pg_stat_activity" in result.stderr
    assert "Traceback" not in result.stderr
    assert (dump_schema(old_host.database), read_contents(old_host)) == before
    old_host.manage("migrate")
    assert_same_schema(old_host.database, migrated_database)


def test_migrations_do_not_drop_the_hosts_objects(old_host):
    old_host.query("CREATE VIEW report AS TABLE wh_dead_letters")
    old_host.query("CREATE MATERIALIZED VIEW errors AS SELECT error_text FROM wh_dead_letters")
    old_host.query("CREATE TABLE tickets (letter uuid REFERENCES wh_dead_letters)")
    old_host.query("CREATE POLICY visible ON wh_dead_letters USING (superseded_by IS NULL)")
    old_host.query("CREATE FUNCTION total() RETURNS bigint RETURN (SELECT count(superseded_by) FROM wh_dead_letters)")
    old_host.query(
        "CREATE TRIGGER quiet BEFORE UPDATE OF superseded_by ON wh_dead_letters"
        " FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger()"
    )

    refusal = old_host.manage("migrate", check=False).stderr
    assert all(name in refusal for name in ("view report", "policy visible", "function total", "trigger quiet"))
    old_host.query("DROP VIEW report; DROP POLICY visible ON wh_dead_letters; DROP FUNCTION total")
    old_host.query("DROP TRIGGER quiet ON wh_dead_letters")
    old_host.manage("migrate")
    refusal = old_host.manage("migrate", "deadletters", "zero", check=False).stderr

    assert "materialized view errors" in refusal
    assert "tickets_letter_fkey" in refusal
    assert old_host.query("TABLE errors")
    assert "queues.W010" not in old_host.manage("check", "--database", "default").stderr


def test_database_whose_first_migration_had_a_later_column_is_upgraded(old_host, migrated_database):
    old_host.query("DELETE FROM django_migrations WHERE name = '0003_recoveryrun_failing_since'")

    old_host.manage("migrate")

    assert_same_schema(old_host.database, migrated_database)


def test_removal_restores_the_schema_permissions_and_schedule(new_host):
    def read_state():
        tables = ["auth_group", "auth_group_permissions", "auth_permission", "django_content_type", "django_migrations"]
        tables += ["django_celery_beat_periodictask", "django_celery_beat_intervalschedule"]
        return dump_schema(new_host.database).splitlines(), [sorted(new_host.query(f"TABLE {name}")) for name in tables]

    new_host.append("mysite/settings.py", BEAT)
    new_host.append("without.py", "from mysite.settings import *")
    new_host.append("without.py", "INSTALLED_APPS.remove('queues'), INSTALLED_APPS.remove('deadletters')")
    new_host.manage("migrate", "--settings=without", "--skip-checks")
    new_host.evaluate("""
        from django.contrib.auth.models import Group, Permission
        from django_celery_beat.models import IntervalSchedule, PeriodicTask

        Group.objects.create(name="Deadletters Viewers")
        Group.objects.create(name="Support").permissions.add(Permission.objects.first())
        interval = IntervalSchedule.objects.create(every=60, period="seconds")
        PeriodicTask.objects.create(name="report", task="shop.report", interval=interval)
    """)
    new_host.query("CREATE FUNCTION deadletters_weekly_report() RETURNS int RETURN 1")
    before = read_state()
    new_host.manage("migrate")
    new_host.evaluate("""
        from django.contrib.auth.models import Group, Permission
        from django.core.management import call_command
        from queues import send

        Group.objects.get(name="Support").permissions.add(Permission.objects.get(codename="triage"))
        send("shop.ChargeCard", {}, stream="order-1")
    """)
    new_host.query("SELECT move_to_dead_letters(NULL, 'wh_inbox', message_id, 2, 'no', NULL, 'b') FROM wh_inbox")

    assert "queues.W010" not in new_host.run_guide("Unapply the migrations", "uninstall.md")
    new_host.query(read_guide_block("Drop the extension", "uninstall.md"))

    assert read_state() == before


def test_database_of_an_earlier_version_can_be_removed_without_upgrading(old_host):
    old_host.run_guide("Unapply the migrations", "uninstall.md")
    old_host.query(read_guide_block("Drop the extension", "uninstall.md"))

    assert "CREATE" not in dump_schema(old_host.database, *ONLY_OURS)
    assert old_host.query("TABLE auth_group") == old_host.query("TABLE django_celery_beat_periodictask") == []
