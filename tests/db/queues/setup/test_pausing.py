"""No work starts while `migrate` changes the schema, or on the schema of another release."""

import gc
from contextlib import contextmanager, nullcontext

import pytest
from django.core.management import CommandError, call_command
from django.db import connection
from django.db.migrations import Migration
from django.db.migrations.recorder import MigrationRecorder

from queues import handles, schema
from queues.core.sources import INBOX, Queue
from queues.db import execute
from queues.maintenance import job_runner, periodic
from queues.models import DueWork, InboxMessage
from queues.setup import locks, migrating, pausing, readiness
from tests.support.claims import claim_messages, report_worker
from tests.support.draining import drain
from tests.support.locking import open_connection
from tests.support.rows import send_numbers

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("handlers")]


@pytest.fixture(autouse=True)
def no_patience(monkeypatch):
    monkeypatch.setattr(locks, "PATIENCE_SECONDS", 0)


@contextmanager
def running_migrate():
    with open_connection() as other:
        other.execute("SELECT pg_advisory_xact_lock(%s)", [schema.MIGRATE_LOCK])
        yield


@contextmanager
def later_migration(app_label="queues"):
    MigrationRecorder(connection).record_applied(app_label, "9999_later")
    yield
    MigrationRecorder(connection).record_unapplied(app_label, "9999_later")


@contextmanager
def reversed_migration():
    MigrationRecorder(connection).record_unapplied("queues", schema.get_version())
    yield
    MigrationRecorder(connection).record_applied("queues", schema.get_version())


@contextmanager
def later_functions():
    define = "CREATE OR REPLACE FUNCTION queues_get_version() RETURNS text LANGUAGE sql AS $$ SELECT '{}' $$"
    execute(define.format("9999_later"))
    yield
    execute(define.format(schema.get_version()))


OBSTACLES = [running_migrate, later_migration, reversed_migration, later_functions]


@pytest.mark.parametrize("stream", [None, "order-1"])
@pytest.mark.parametrize("obstacle", OBSTACLES)
def test_messages_wait_without_a_lease_or_an_attempt(obstacle, stream, sql):
    handled = []
    handles("test.N")(lambda message: handled.append(message.payload))
    send_numbers(2, stream)

    with obstacle():
        drain()
        assert handled == []
        assert set(InboxMessage.objects.values_list("attempts", "instance_id")) == {(0, None)}
        assert not sql("SELECT 1 FROM wh_streams WHERE lease_token IS NOT NULL")
    drain()

    assert handled == [0, 1]


@pytest.mark.parametrize("obstacle", OBSTACLES)
def test_periodic_jobs_wait(obstacle):
    calls = []
    DueWork.objects.create(name="test")
    states = periodic.get_states([periodic.PeriodicJob(name="test", function=lambda: calls.append("run"))])

    with obstacle():
        job_runner.start_runs(states)
        with pytest.raises(CommandError, match=r"No job was run|A later version"):
            call_command("dead_letters", "run-scheduled")
        assert calls == []
    job_runner.start_runs(states)

    assert calls == ["run"]


@pytest.mark.parametrize(("app_label", "is_newer"), [("queues", True), ("deadletters_alerts", True), ("shop", False)])
def test_only_a_later_migration_of_ours_makes_a_worker_outdated(app_label, is_newer):
    with later_migration(app_label):
        assert (readiness.find_problem() is readiness.OUTDATED) == is_newer
        assert schema.may_work() != is_newer


@pytest.mark.parametrize(("version", "is_newer"), [("9999_later", True), ("0001_initial", False)])
def test_functions_that_a_reversal_has_left_count_as_newer_until_migrate(version, is_newer):
    execute(f"CREATE OR REPLACE FUNCTION queues_get_version() RETURNS text LANGUAGE sql AS $$ SELECT '{version}' $$")
    assert schema.is_newer() == is_newer

    migrating.update_definitions("default")

    assert readiness.find_problem() is None


@pytest.mark.parametrize("stream", [None, "order-1"])
def test_running_message_is_named_unless_its_lease_has_expired(stream):
    send_numbers(1, stream)
    claim_messages(Queue(INBOX))

    with pytest.raises(CommandError, match=r"still running: the (message|stream) .*test\.N"), pausing.pause_work():
        pass

    execute("UPDATE wh_inbox SET lease_expiry = now() WHERE lease_token IS NOT NULL")
    execute("UPDATE wh_streams SET lease_expiry = now() WHERE lease_token IS NOT NULL")
    with pausing.pause_work():
        pass


def test_running_job_holds_up_only_a_migrate_that_has_something_to_change(sql):
    execute("INSERT INTO queues_due_work (name, lease_expiry) VALUES ('slow job', now() + interval '1 hour')")
    call_command("migrate", verbosity=0)
    execute("DROP FUNCTION queues_get_version")

    with pytest.raises(CommandError, match="slow job"):
        call_command("migrate", verbosity=0)

    assert not sql("SELECT 1 FROM pg_proc WHERE proname = 'queues_get_version'")


@pytest.mark.parametrize(
    ("metadata", "is_waited_for"),
    [
        ({"celery_queues": ["inbox"], "name": "celery@old"}, True),
        ({"sources": ["wh_inbox"]}, True),
        ({"celery_queues": ["inbox"], "is_stopped": True}, False),
        ({"sources": ["wh_inbox"], "worker": "a pool process"}, False),
        ({"library": "another"}, False),
    ],
)
def test_only_workers_that_cannot_pause_must_be_stopped(metadata, is_waited_for):
    report_worker("shop", **metadata)
    with pausing.pause_work():
        pass
    MigrationRecorder(connection).record_unapplied(*pausing.FIRST_PAUSING_MIGRATION)

    with pytest.raises(CommandError, match="must be stopped") if is_waited_for else nullcontext(), pausing.pause_work():
        pass


@pytest.mark.parametrize("arguments", [["dead_letters", "recount"], ["queues", "rebuild", "totals"]], ids=" ".join)
def test_commands_refuse_a_newer_schema(arguments):
    with later_migration(), pytest.raises(CommandError, match="A later version"):
        call_command(*arguments)


def test_rollback_that_would_unapply_a_migration_of_the_host_is_refused():
    plan = [(Migration("0002_tickets", "shop"), True), (Migration(schema.get_version(), "queues"), True)]

    with pytest.raises(CommandError, match=r"shop\.0002_tickets"):
        migrating.before_migrate("default", plan, apps=None)


@pytest.mark.django_db(transaction=True)
def test_transaction_that_would_hold_up_an_index_is_named():
    with open_connection() as other:
        other.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; SET application_name = 'a dump'")
        pausing.wait_for_open_transactions()
        other.execute("SELECT FROM auth_user")

        with pytest.raises(CommandError, match="a dump"):
            pausing.wait_for_open_transactions()


@pytest.mark.django_db(transaction=True)
def test_pause_ends_if_a_migration_of_the_host_fails_and_the_process_lives_on():
    plan = [(Migration("0002_fails", "shop"), False), (Migration("9999_later", "queues"), False)]
    migrating.before_migrate("default", plan, apps=None)
    assert not schema.may_work()

    del plan
    gc.collect()

    assert schema.may_work()
    migrating.end_pause()
