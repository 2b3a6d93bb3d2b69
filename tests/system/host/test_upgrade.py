"""A database of version 0.6.0 is upgraded, and Deadletters is removed without a trace."""

import json
import re

import psycopg
import pytest
from kombu import Connection, Queue

from deadletters.contents.errors.fingerprints import VERSION
from deadletters.models import RecoveryStatus
from tests.support.host_project import (
    ROOT,
    create_database,
    create_host_project,
    dump_schema,
    get_conninfo,
    load_dump,
    read_guide_block,
    remove_contrib,
)
from tests.support.workers import eventually
from tests.system.host.conftest import OPTIONAL_APPS

pytestmark = pytest.mark.slow

BEAT = 'INSTALLED_APPS += ["django_celery_beat"]'
ONLY_OURS = ("--exclude-table=auth_*", "--exclude-table=django_*", "--exclude-table=knox_*")
OPTIONAL_TABLES = (
    "deadletters_alert*",
    "deadletters_incident*",
    "deadletters_idempotency_keys*",
    "deadletters_token_names*",
)
NEW_AUTH_GROUP = "SELECT id FROM auth_group WHERE name = 'Deadletters Support'"
# The upgrade changes the other columns or rows of these tables.
CHANGED_TABLES = {
    "auth_group": f"SELECT * FROM auth_group WHERE id NOT IN ({NEW_AUTH_GROUP})",
    "auth_group_permissions": f"SELECT * FROM auth_group_permissions WHERE group_id NOT IN ({NEW_AUTH_GROUP})",
    "deadletters_failure_groups": "SELECT to_jsonb(g) - 'upgraded_at' FROM deadletters_failure_groups g",
    "deadletters_group_fingerprints": "SELECT to_jsonb(f) - 'is_revised' FROM deadletters_group_fingerprints f",
    "deadletters_notes": "SELECT id, dead_letter_id, text FROM deadletters_notes",
    "deadletters_recovery_runs": "SELECT to_jsonb(r) - 'patcher_can_reveal' FROM deadletters_recovery_runs r",
    "deadletters_source_workers": "SELECT id, worker_id, last_seen_at FROM deadletters_source_workers",
    "deadletters_subject_settings": "SELECT id, subject_types FROM deadletters_subject_settings",
    "deadletters_subjects": "SELECT to_jsonb(s) - 'secret_id' FROM deadletters_subjects s",
    "deadletters_task_counts": "SELECT to_jsonb(c) - 'duration_ms' - 'timed_attempts' FROM deadletters_task_counts c",
    "deadletters_task_deliveries": "SELECT to_jsonb(d) - 'task' FROM deadletters_task_deliveries d",
    "delivery_log": "SELECT message_id, logged_at, outcome FROM delivery_log",
    "django_content_type": "SELECT id, model FROM django_content_type WHERE model NOT IN ('schedule', 'celeryqueue')",
    "wh_dead_letters": "SELECT to_jsonb(l) - 'hold_reason' - 'diagnostics' FROM wh_dead_letters l",
}
BOOKKEEPING_TABLES = (
    "^(django_migrations|django_celery_beat_.*|queues_(due_work|identity)|deadletters_(schedules|celery_queues))$"
)


def read_contents(host):
    """Return the rows of every table that the upgrade must keep, by table."""
    tables = host.query(
        "SELECT relname FROM pg_class WHERE relnamespace = 'public'::regnamespace AND relkind IN ('r', 'p')"
        " AND NOT relispartition AND relname !~ %s",
        [BOOKKEEPING_TABLES],
    )
    with psycopg.connect(get_conninfo(host.database)) as connection:
        return {
            table: sorted(connection.execute(CHANGED_TABLES.get(table, f"TABLE {table}")), key=str)
            for (table,) in tables
        }


def read_state(host):
    """Return what a refusal must leave as it is."""
    return dump_schema(host.database), read_contents(host), sorted(host.query("TABLE django_migrations"))


def add_later_migration(host, operation):
    """Add the settings module `later.settings`, whose version of Deadletters has one more migration."""
    last = max((ROOT / "deadletters/migrations").glob("0*.py")).stem
    host.append("later/settings.py", "from mysite.settings import *")
    host.append("later/settings.py", "MIGRATION_MODULES = {'deadletters': 'later.migrations'}")
    host.append("later/migrations/__init__.py", "from deadletters import migrations; __path__ += migrations.__path__")
    host.append(
        "later/migrations/9000_later.py",
        f"""
        from django.db import migrations

        class Migration(migrations.Migration):
            dependencies = [("deadletters", "{last}")]
            operations = [migrations.{operation}]
        """,
    )


def recover_letter(host, source, *options):
    """Recover the only letter of a source, and return a function that reads its status."""
    ((letter_id,),) = host.query("SELECT dead_letter_id FROM wh_dead_letters WHERE source_table = %s", [source])
    host.manage("dead_letters", "recover", str(letter_id), *options)
    host.manage("queues", "drain", "outbox", "--until-empty")
    return lambda: host.query("SELECT recovery_status FROM wh_dead_letters WHERE source_table = %s", [source])[0][0]


def assert_same_schema(database, other, *options):
    """Compare after a restore, because PostgreSQL prints some restored constraints differently."""
    dumps = []
    for name in (database, other):
        with create_database() as restored:
            load_dump(restored, dump_schema(name, *ONLY_OURS, *options))
            # An unchanged object's comment keeps the digest from the version of PostgreSQL that made the fixture.
            dump = re.sub(r" \d+:[0-9a-f]{16}';", "';", dump_schema(restored))
            # PostgreSQL 18 names NOT NULL constraints, but the fixture is from a version that did not.
            dump = re.sub(r" CONSTRAINT \w+ NOT NULL", " NOT NULL", dump)
            dumps.append(dump.splitlines())
    assert dumps[0] == dumps[1]


@pytest.mark.essential
def test_upgrade_gives_the_schema_of_a_new_database_and_letters_can_be_recovered(old_host, migrated_database):
    old_host.query(f"REVOKE TEMP, CREATE ON DATABASE {old_host.database} FROM PUBLIC, CURRENT_USER")
    before = read_contents(old_host)

    old_host.run_upgrade_file()
    old_host.manage("migrate")

    assert_same_schema(old_host.database, migrated_database, *(f"--exclude-table={name}" for name in OPTIONAL_TABLES))
    assert read_contents(old_host) == before
    assert "queues.W010" not in old_host.manage("check", "--database", "default").stderr

    old_host.query("CREATE TABLE handled (name text)")
    old_host.append(
        "shop/handlers.py",
        """
        from django.db import connection
        from queues import handles, projects

        @handles("shop.ChargeCard")
        def charge(message):
            connection.cursor().execute("INSERT INTO handled VALUES (%s)", [str(message.payload["order"])])

        @projects("totals", "shop.OrderPlaced", independent_streams=True)
        def total(message):
            connection.cursor().execute("INSERT INTO handled VALUES ('event')")
        """,
    )
    old_host.evaluate("""
        from django.core.management import call_command
        from deadletters.models import DeadLetter, RecoveryItem
        from deadletters.tasks import dispatch_runs

        in_run = RecoveryItem.objects.values("dead_letter_id")
        for letter in DeadLetter.objects.filter(hold_reason="inspect"):
            call_command("dead_letters", "release", str(letter.pk))
        for letter in DeadLetter.objects.filter(recovery_status=0, origin__isnull=True).exclude(pk__in=in_run):
            call_command("dead_letters", "recover", str(letter.pk))
        for _pass in range(5):
            call_command("queues", "drain", "all", "--until-empty")
            dispatch_runs.run()
    """)

    handled = sorted(name for (name,) in old_host.query("TABLE handled"))
    assert handled == sorted([*map(str, range(4, 14)), "event", "event"])
    assert old_host.query("SELECT DISTINCT state FROM deadletters_recovery_runs") == [("finished",)]
    assert old_host.query("SELECT count(*) FROM wh_dead_letters WHERE recovery_status = 3") == [(9,)]


@pytest.mark.essential
def test_optional_apps_that_are_installed_later_get_their_rows_and_permissions(old_host, migrated_database, tmp_path):
    before = read_contents(old_host)
    old_host.run_upgrade_file()
    old_host.manage("migrate")

    old_host.append("mysite/settings.py", OPTIONAL_APPS)
    old_host.manage("migrate")

    with create_host_project(tmp_path / "new", template=migrated_database) as new_host:
        new_host.append("mysite/settings.py", OPTIONAL_APPS)
        new_host.manage("migrate")
        assert_same_schema(old_host.database, new_host.database)
    assert read_contents(old_host) == before
    may_change_rules, edited_rule = old_host.evaluate("""
        from django.contrib.admin.models import LogEntry
        from django.contrib.auth.models import User

        ann = User.objects.get(username="ann")
        result = ann.has_perm("deadletters_alerts.change_alertrule"), LogEntry.objects.get().get_edited_object().name
    """)
    assert may_change_rules
    assert edited_rule == "Incidents"


def test_raising_the_fingerprint_version_regroups_the_letters_of_the_old_database(old_host, tmp_path):
    grouping = """
        SELECT l.dead_letter_id, f.group_id, l.recovery_status, l.operator_disposition FROM wh_dead_letters l
          JOIN deadletters_group_fingerprints f
            ON (f.fingerprint, f.version) = (l.error_fingerprint, l.error_fingerprint_version)
    """
    versions = "SELECT DISTINCT error_fingerprint_version FROM wh_dead_letters"
    regroup = "from deadletters.groups.refingerprint import update_groups; update_groups()"
    old_host.run_upgrade_file()
    old_host.manage("migrate")
    old_host.evaluate(regroup)
    before = set(old_host.query(grouping))
    source = remove_contrib(tmp_path / "next")
    for path, old, new in [
        ("contents/errors/fingerprints.py", f"\nVERSION = {VERSION}", f"\nVERSION = {VERSION + 1}"),
        ("contents/errors/fingerprints.py", "sha256(", "sha256(b'changed' + "),
        ("models/letters.py", "\nRETIRED_VERSIONS = (", f"\nRETIRED_VERSIONS = ({VERSION}, "),
    ]:
        file = source / "deadletters" / path
        file.write_text(file.read_text().replace(old, new))
    old_host.environment["PYTHONPATH"] = str(source)

    old_host.manage("makemigrations", "deadletters")
    old_host.manage("migrate")
    old_host.evaluate(regroup)

    assert old_host.query(versions) == [(VERSION + 1,)]
    assert set(old_host.query(grouping)) == before


def test_queues_alone_are_upgraded_in_another_schema(old_host):
    old_host.query("""
        DELETE FROM django_migrations WHERE app = 'deadletters';
        DROP TABLE deadletters_notes, deadletters_source_workers, django_content_type CASCADE;
        UPDATE queues_perspectives SET rebuild_reason = 'unfinished';
        ALTER SCHEMA public RENAME TO shop;
    """)
    assert "search_path" in old_host.run_upgrade_file(check=False).stderr
    old_host.environment["PGOPTIONS"] = "-c search_path=shop"

    old_host.run_upgrade_file()

    ours = old_host.query("SELECT app, name FROM shop.django_migrations WHERE app ~ '^(queues|deadletters)'")
    assert ours == [("queues", "0001_initial")]
    assert old_host.query("SELECT DISTINCT message_type FROM shop.delivery_log") == [("",)]
    assert old_host.query("SELECT rebuild_reason FROM shop.queues_perspectives") == [("build_changed",)]


@pytest.mark.parametrize(
    ("statement", "message"),
    [
        ("DELETE FROM django_migrations WHERE app = 'queues' AND name > '0008'", "dda14150"),
        ("DELETE FROM django_migrations WHERE app = 'deadletters' AND name > '0078'", "dda14150"),
        ("CREATE VIEW report AS TABLE deadletters_source_workers", "view report"),
    ],
    ids=["older", "partly migrated", "failure halfway"],
)
def test_upgrade_file_that_cannot_finish_changes_nothing(old_host, statement, message):
    old_host.query(statement)
    before = read_state(old_host)

    result = old_host.run_upgrade_file(check=False)

    assert result.returncode != 0
    assert message in result.stderr
    assert read_state(old_host) == before


def test_upgrade_file_refuses_to_run_twice(old_host):
    old_host.run_upgrade_file()
    before = read_state(old_host)

    assert "needs no upgrade" in old_host.run_upgrade_file(check=False).stderr
    assert read_state(old_host) == before


def test_celery_task_of_the_old_database_is_recovered_by_a_worker(upgraded_host):
    upgraded_host.append(
        "shop/tasks.py",
        """
        from celery import shared_task

        @shared_task
        def ship(order):
            assert order == 20
        """,
    )
    read_status = recover_letter(upgraded_host, "celery")

    upgraded_host.start("celery", "-A", "mysite", "worker", "--queues=celery", "--pool=solo")

    eventually(lambda: read_status() == RecoveryStatus.RECOVERED, "the task is recovered")


def test_remote_letter_of_the_old_database_is_claimed_and_confirmed(upgraded_host):
    upgraded_host.append("mysite/urls.py", 'urlpatterns += [path("api/", include("deadletters.contrib.api.urls"))]')
    read_status = recover_letter(upgraded_host, "billing")

    upgraded_host.evaluate("""
        from tests.support.protocol import RemoteWorker, acknowledgement, receipt

        worker = RemoteWorker("billing")
        (recovery,) = worker.claim()
        worker.send(acknowledgement(recovery), receipt(recovery["token"]))
    """)

    assert read_status() == RecoveryStatus.RECOVERED


def test_rabbitmq_letter_of_the_old_database_is_redelivered(upgraded_host, rabbitmq_url):
    options = {"url": rabbitmq_url, "queues": ["upgrade.dlq"]}
    connector = {"BACKEND": "deadletters.contrib.rabbitmq.RabbitMQConnector", "OPTIONS": options}
    upgraded_host.append("mysite/settings.py", f"DEADLETTERS['CONNECTORS']['rabbitmq'] = {connector!r}")
    with Connection(rabbitmq_url) as broker:
        queue = Queue("upgrade.work", channel=broker.default_channel)
        queue.declare()

        # An earlier upgrade has warned about this letter, because it has no stored route.
        read_status = recover_letter(upgraded_host, "rabbitmq", "--acknowledge-warnings")

        assert queue.get(no_ack=True).payload == {"order": 40}
        assert read_status() == RecoveryStatus.REDELIVERED


def test_subjects_legal_holds_and_mutes_of_the_old_database_outlast_the_periodic_work(old_host):
    subjects = "SELECT dead_letter_id, type, id FROM deadletters_subjects"
    holds = "SELECT dead_letter_id, hold_reason FROM wh_dead_letters WHERE recovery_status = 2"
    before = set(old_host.query(subjects))
    expected_holds = {(pk, "inspect" if reason == "upgraded" else reason) for pk, reason in old_host.query(holds)}
    (held_id,) = [str(letter_id) for letter_id, subject_type, _id in before if subject_type == "customer"]
    old_host.run_upgrade_file()
    old_host.manage("migrate")

    results = old_host.manage("dead_letters", "run-scheduled", "--json", check=False).stdout.splitlines()
    # The database has waiting messages, and nothing drains them here.
    failed = [json.loads(line)["task"] for line in results if '"success"' in line and not json.loads(line)["success"]]
    assert failed == ["watch queues"]
    purge = old_host.manage("dead_letters", "purge", held_id, "--yes", "--comment=Old", check=False)
    muted_types, statuses = old_host.evaluate("""
        from django.utils import timezone
        from deadletters.groups.queries.mutes import has_mute
        from deadletters.models import DeadLetter, FailureGroup

        client, groups = sign_in(), FailureGroup.objects.all()
        result = (
            [group.message_type for group in groups if has_mute(group, timezone.now())],
            [client.get(row.get_absolute_url()).status_code for row in [*groups, *DeadLetter.objects.all()]],
        )
    """)

    assert "legal hold" in purge.stdout + purge.stderr
    assert set(old_host.query(subjects)) >= before
    assert muted_types == ["shop.OrderPlaced"]
    assert set(old_host.query(holds)) == expected_holds
    assert set(statuses) == {200}


@pytest.mark.parametrize(
    "arguments", [[], ["--skip-checks"], ["--skip-checks", "--fake"], ["--skip-checks", "admin"]], ids=" ".join
)
def test_old_database_is_refused_before_any_change(old_host, arguments):
    # These stand for a pending migration of the host, and for a permission that an upgrade would create first.
    old_host.query("DELETE FROM django_migrations WHERE app = 'admin' AND name > '0003'")
    old_host.query("UPDATE auth_permission SET codename = 'other' WHERE codename = 'triage'")
    old_host.append("mysite/settings.py", OPTIONAL_APPS)
    old_host.append("mysite/settings.py", "INSTALLED_APPS.remove('queues'), INSTALLED_APPS.append('queues')")
    before = read_state(old_host)

    result = old_host.manage("migrate", *arguments, check=False)

    assert result.returncode == 1
    assert "upgrade-from-0.6.0.sql" in result.stderr
    assert "Traceback" not in result.stderr
    assert read_state(old_host) == before


def test_migrate_creates_the_rows_that_an_interrupted_migrate_did_not(host):
    tables = ["auth_group", "deadletters_recovery_policies", "queues_due_work"]
    host.query(f"TRUNCATE {', '.join(tables)} CASCADE")

    host.manage("migrate")

    assert [table for table in tables if not host.query(f"TABLE {table}")] == []


def test_failed_migration_is_rolled_back_and_can_be_repeated(host):
    add_later_migration(host, 'RunSQL("ALTER TABLE deadletters_notes ADD priority int")')
    host.append("later/migrations/9000_later.py", "from queues.setup import locks; locks.PATIENCE_SECONDS = 1")
    schema = dump_schema(host.database)
    with psycopg.connect(get_conninfo(host.database)) as worker:
        worker.execute("LOCK deadletters_notes IN ROW EXCLUSIVE MODE")

        result = host.manage("migrate", "--settings=later.settings", check=False)

    assert result.returncode == 1
    assert "pg_stat_activity" in result.stderr
    assert "Traceback" not in result.stderr
    assert dump_schema(host.database) == schema
    host.manage("migrate", "--settings=later.settings")


def test_migrate_resumes_after_it_stopped_while_recording_a_migration(new_host, migrated_database):
    new_host.manage("migrate", "contenttypes")
    new_host.query("ALTER TABLE django_migrations ADD CONSTRAINT interruption CHECK (app <> 'deadletters')")
    assert "interruption" in new_host.manage("migrate", check=False).stderr
    new_host.query("ALTER TABLE django_migrations DROP CONSTRAINT interruption")

    new_host.manage("migrate")

    assert_same_schema(new_host.database, migrated_database)


def test_migrations_do_not_drop_the_hosts_objects(host):
    host.query("CREATE VIEW report AS TABLE deadletters_failure_groups")
    host.query("CREATE MATERIALIZED VIEW errors AS SELECT error_text FROM wh_dead_letters")
    host.query("CREATE TABLE tickets (letter uuid REFERENCES wh_dead_letters)")
    host.query("CREATE POLICY visible ON deadletters_failure_groups USING (muted_until IS NULL)")
    host.query(
        "CREATE FUNCTION latest() RETURNS timestamptz RETURN (SELECT max(muted_until) FROM deadletters_failure_groups)"
    )
    host.query(
        "CREATE TRIGGER quiet BEFORE UPDATE OF muted_until ON deadletters_failure_groups"
        " FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger()"
    )

    add_later_migration(host, 'RemoveField("failuregroup", "muted_until")')

    refusal = host.manage("migrate", "--settings=later.settings", check=False).stderr
    for name in ("view report", "policy visible", "function latest", "trigger quiet"):
        assert name in refusal

    host.query("DROP VIEW report; DROP POLICY visible ON deadletters_failure_groups; DROP FUNCTION latest")
    host.query("DROP TRIGGER quiet ON deadletters_failure_groups")
    refusal = host.manage("migrate", "deadletters", "zero", check=False).stderr

    assert "materialized view errors" in refusal
    assert "tickets_letter_fkey" in refusal
    assert host.query("SELECT matviewname FROM pg_matviews") == [("errors",)]
    assert "queues.W010" not in host.manage("check", "--database", "default").stderr


def test_removal_restores_the_schema_permissions_and_schedule(new_host):
    def read_traces():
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
    before = read_traces()
    new_host.manage("migrate")
    new_host.evaluate("""
        from django.contrib.auth.models import Group, Permission
        from django.core.management import call_command
        from queues import send

        Group.objects.get(name="Support").permissions.add(Permission.objects.get(codename="triage"))
        send("shop.ChargeCard", {}, stream="order-1")
    """)
    new_host.query("SELECT move_to_dead_letters(NULL, 'wh_inbox', message_id, 2, 'no', NULL, 'b') FROM wh_inbox")

    assert "queues.W010" not in new_host.run_guide("Unapply the migrations", "install.md")
    new_host.query(read_guide_block("Drop the extension", "install.md"))

    assert read_traces() == before


def test_documented_commands_drop_the_tables_of_optional_apps_that_are_not_wanted(upgraded_host, migrated_database):
    upgraded_host.run_guide("Drop the optional tables", "upgrade.md")

    assert_same_schema(upgraded_host.database, migrated_database)
