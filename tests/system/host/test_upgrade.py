"""A database of version 0.5.0 is upgraded, and Deadletters is removed without a trace."""

import json
import re

import psycopg
import pytest
from kombu import Connection, Queue

from deadletters.models import RecoveryStatus
from tests.support.host_project import (
    ROOT,
    create_database,
    dump_schema,
    get_conninfo,
    load_dump,
    read_guide_block,
)
from tests.support.workers import eventually
from tests.system.host.conftest import CREATED_DUMP, UPGRADED_DUMP

pytestmark = pytest.mark.slow

with_each_dump = pytest.mark.parametrize(
    "old_dump", [CREATED_DUMP, pytest.param(UPGRADED_DUMP, marks=pytest.mark.essential)]
)

BEAT = 'INSTALLED_APPS += ["django_celery_beat"]'
ONLY_OURS = ("--exclude-table=auth_*", "--exclude-table=django_*", "--exclude-table=knox_*")
CONTENTS = (
    "SELECT message_id, event_data, stream_id, position, dead_letter_id FROM wh_inbox",
    "SELECT message_id, event_data, destination FROM wh_outbox",
    "SELECT event_work_id, event_id FROM wh_perspective_events",
    "SELECT dead_letter_id, envelope, error_text, recovery_status, operator_disposition FROM wh_dead_letters",
    "SELECT run_id, state FROM deadletters_recovery_runs",
    "SELECT item_id, state FROM deadletters_recovery_items",
    "SELECT dead_letter_id, type, id FROM deadletters_subjects",
    "SELECT subject_type, subject_id, lifted_at FROM deadletters_legal_holds",
    "SELECT digest, key_id, finished_at FROM deadletters_erasures",
    "SELECT * FROM deadletters_recovery_policies",
    "SELECT id, text FROM deadletters_notes",
    "SELECT id, action FROM deadletters_operator_actions",
    "SELECT * FROM deadletters_group_totals",
    "SELECT * FROM queues_source_counters()",
    "SELECT fingerprint, sum(occurrence_count) FROM deadletters_group_hours WHERE occurrence_count <> 0 GROUP BY 1",
    "SELECT hour, generation, sum(occurrence_count) FROM deadletters_hourly_totals GROUP BY 1, 2",
)


def read_contents(host):
    return [sorted(host.query(statement), key=str) for statement in CONTENTS]


def recover_letter(host, source, *options):
    """Recover the only letter of a source, and return a function that reads its status."""
    ((letter_id,),) = host.query("SELECT dead_letter_id FROM wh_dead_letters WHERE source_table = %s", [source])
    host.manage("dead_letters", "recover", str(letter_id), *options)
    host.manage("queues", "drain", "outbox", "--until-empty")
    return lambda: host.query("SELECT recovery_status FROM wh_dead_letters WHERE source_table = %s", [source])[0][0]


def assert_same_schema(database, other):
    """Compare after a restore, because PostgreSQL prints some restored constraints differently."""
    dumps = []
    for name in (database, other):
        with create_database() as restored:
            load_dump(restored, dump_schema(name, *ONLY_OURS))
            # An unchanged object's comment keeps the digest from the version of PostgreSQL that made the fixture.
            dump = re.sub(r" \d+:[0-9a-f]{16}';", "';", dump_schema(restored))
            # PostgreSQL 18 names NOT NULL constraints, but the fixtures are from a version that did not.
            dump = re.sub(r" CONSTRAINT \w+ NOT NULL", " NOT NULL", dump)
            dumps.append(dump.splitlines())
    assert dumps[0] == dumps[1]


@with_each_dump
@pytest.mark.essential
def test_upgrade_gives_the_schema_of_a_new_database_and_letters_can_be_recovered(old_host, migrated_database):
    old_host.query(f"REVOKE TEMP ON DATABASE {old_host.database} FROM PUBLIC, CURRENT_USER")
    before = read_contents(old_host)
    assert "queues.W010" in old_host.manage("check", "--database", "default").stderr

    old_host.manage("migrate")

    assert_same_schema(old_host.database, migrated_database)
    assert all(before)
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
        for letter in DeadLetter.objects.filter(hold_reason="upgraded"):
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


@with_each_dump
def test_celery_task_of_the_baseline_is_recovered_by_a_worker(upgraded_host):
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


@with_each_dump
def test_remote_letter_of_the_baseline_is_claimed_and_confirmed(upgraded_host):
    upgraded_host.append("mysite/urls.py", 'urlpatterns += [path("api/", include("deadletters.contrib.api.urls"))]')
    read_status = recover_letter(upgraded_host, "billing")

    upgraded_host.evaluate("""
        from tests.support.protocol import RemoteWorker, acknowledgement, receipt

        worker = RemoteWorker("billing")
        (recovery,) = worker.claim()
        worker.send(acknowledgement(recovery), receipt(recovery["token"]))
    """)

    assert read_status() == RecoveryStatus.RECOVERED


def test_rabbitmq_letter_of_the_baseline_is_redelivered(upgraded_host, rabbitmq_url):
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


@with_each_dump
def test_subjects_legal_holds_and_mutes_of_the_baseline_outlast_the_periodic_work(old_host):
    subjects = "SELECT dead_letter_id, type, id FROM deadletters_subjects"
    holds = "SELECT dead_letter_id, hold_reason FROM wh_dead_letters WHERE recovery_status = 2"
    before, holds_before = set(old_host.query(subjects)), set(old_host.query(holds))
    (held_id,) = [str(letter_id) for letter_id, subject_type, _id in before if subject_type == "customer"]
    old_host.manage("migrate")

    results = old_host.manage("dead_letters", "run-scheduled", "--json", check=False).stdout.splitlines()
    # The baseline has waiting messages, and nothing drains them here.
    failed = [json.loads(line)["task"] for line in results if '"success"' in line and not json.loads(line)["success"]]
    assert failed == ["watch queues"]
    purge = old_host.manage("dead_letters", "purge", held_id, "--yes", "--comment=Old", check=False)
    muted_types, statuses = old_host.evaluate("""
        from django.utils import timezone
        from deadletters.triage.groups.queries.mutes import has_mute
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
    assert set(old_host.query(holds)) == holds_before
    assert set(statuses) == {200}


@pytest.mark.parametrize("arguments", [[], ["--skip-checks"], ["admin", "--skip-checks"]], ids=str)
def test_half_migrated_database_is_refused_before_any_change(old_host, arguments):
    old_host.query("DELETE FROM django_migrations WHERE app = 'deadletters' AND name > '0065'")
    # These stand for a pending migration of the host, and for a permission that an upgrade would create first.
    old_host.query("DELETE FROM django_migrations WHERE app = 'admin' AND name > '0003'")
    old_host.query("UPDATE auth_permission SET codename = 'other' WHERE codename = 'triage'")
    old_host.append("mysite/settings.py", "INSTALLED_APPS.remove('queues'), INSTALLED_APPS.append('queues')")
    recorded, permissions = old_host.query("TABLE django_migrations"), old_host.query("TABLE auth_permission")

    result = old_host.manage("migrate", *arguments, check=False)

    assert result.returncode == 1
    assert "99767098" in result.stderr
    assert "Traceback" not in result.stderr
    assert old_host.query("TABLE django_migrations") == recorded
    assert old_host.query("TABLE auth_permission") == permissions


def test_upgrade_creates_the_rows_that_an_interrupted_migrate_did_not(old_host):
    tables = ["auth_group", "deadletters_recovery_policies", "django_celery_beat_periodictask", "queues_due_work"]
    old_host.query(f"TRUNCATE {', '.join(tables)} CASCADE")

    old_host.manage("migrate")

    assert [table for table in tables if not old_host.query(f"TABLE {table}")] == []


@pytest.mark.parametrize("fixture", ["new_host", "old_host"])
def test_migration_of_the_host_can_depend_on_one_that_has_been_squashed(request, fixture):
    host = request.getfixturevalue(fixture)
    host.append("shop/migrations/__init__.py", "")
    host.append(
        "shop/migrations/0001_initial.py",
        """
        from django.db import migrations

        class Migration(migrations.Migration):
            dependencies = [
                ("deadletters", "0037_lifecycle"),
                ("deadletters", "0001_squashed_0048"),
                ("deadletters", "0073_count_scheduled"),
                ("queues", "0001_initial"),
                ("queues", "0001_squashed_0004"),
            ]
        """,
    )

    host.manage("migrate")

    assert host.query("SELECT name FROM django_migrations WHERE app = 'shop'") == [("0001_initial",)]


def test_failed_migration_is_rolled_back_and_can_be_repeated(old_host, migrated_database):
    *_, last_but_one, _last = sorted((ROOT / "deadletters/migrations").glob("0*.py"))
    old_host.manage("migrate", "queues")
    old_host.manage("migrate", "deadletters", last_but_one.stem)
    old_host.query("ALTER TABLE deadletters_operator_actions DISABLE TRIGGER USER")
    schema, contents = dump_schema(old_host.database), read_contents(old_host)
    with psycopg.connect(get_conninfo(old_host.database)) as worker:
        worker.execute("LOCK deadletters_operator_actions IN ROW EXCLUSIVE MODE")  # Blocks the repair of triggers.

        result = old_host.manage("migrate", check=False)

    assert result.returncode == 1
    assert "pg_stat_activity" in result.stderr
    assert "Traceback" not in result.stderr
    assert dump_schema(old_host.database) == schema
    assert read_contents(old_host) == contents
    old_host.manage("migrate")
    assert_same_schema(old_host.database, migrated_database)


@pytest.mark.parametrize(("fixture", "name"), [("new_host", "0037_lifecycle"), ("old_host", "0077_emergencies")])
def test_migrate_resumes_after_it_stopped_while_recording_a_migration(request, migrated_database, fixture, name):
    host = request.getfixturevalue(fixture)
    host.manage("migrate", "contenttypes")
    host.query(f"ALTER TABLE django_migrations ADD CONSTRAINT interruption CHECK (name <> '{name}')")
    assert "interruption" in host.manage("migrate", check=False).stderr
    host.query("ALTER TABLE django_migrations DROP CONSTRAINT interruption")

    host.manage("migrate")

    assert_same_schema(host.database, migrated_database)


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

    # This stands for a later version, whose migration drops a column.
    last = max((ROOT / "deadletters/migrations").glob("0*.py")).stem
    host.append("later/settings.py", "from mysite.settings import *")
    host.append("later/settings.py", "MIGRATION_MODULES = {'deadletters': 'later.migrations'}")
    host.append("later/migrations/__init__.py", "from deadletters import migrations; __path__ += migrations.__path__")
    host.append(
        "later/migrations/9000_drop.py",
        f"""
        from django.db import migrations

        class Migration(migrations.Migration):
            dependencies = [("deadletters", "{last}")]
            operations = [migrations.RemoveField("failuregroup", "muted_until")]
        """,
    )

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

    assert "queues.W010" not in new_host.run_guide("Unapply the migrations", "install.md")
    new_host.query(read_guide_block("Drop the extension", "install.md"))

    assert read_state() == before


def test_database_of_the_baseline_can_be_removed_without_upgrading(old_host):
    old_host.run_guide("Unapply the migrations", "install.md")
    old_host.query(read_guide_block("Drop the extension", "install.md"))

    assert "CREATE" not in dump_schema(old_host.database, *ONLY_OURS)
    assert old_host.query("TABLE auth_group") == old_host.query("TABLE django_celery_beat_periodictask") == []
