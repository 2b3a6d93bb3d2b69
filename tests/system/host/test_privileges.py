"""The set-ups of the guide to database privileges."""

import uuid

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from deadletters.models import RecoveryStatus
from tests.support.host_project import create_role, get_conninfo, read_guide_block

pytestmark = pytest.mark.slow

SEND = "INSERT INTO {}wh_inbox (message_id, message_type, event_data, stream_id) VALUES (%s, 'shop.Charge', '{{}}', %s)"
HANDLER = """
import os
from queues import Terminal, handles

@handles("shop.Charge")
def charge(message):
    if "FIXED" not in os.environ:
        raise Terminal("declined")
"""


def test_runtime_role_delivers_and_recovers_without_partitions(host):
    partitions = "SELECT inhrelid::regclass::text FROM pg_inherits WHERE inhparent = 'delivery_log'::regclass"
    for (name,) in host.query(partitions):
        host.query(f"DROP TABLE {name}")
    host.append("shop/handlers.py", HANDLER)
    host.query(SEND.format(""), [uuid.uuid4(), uuid.uuid4()])

    with create_role(host, read_guide_block("Runtime role", "access.md"), "runtime") as (name, password):
        host.query(read_guide_block("Protect the audit log", "access.md").replace("runtime", name))
        host.append("runtime.py", "from mysite.settings import *")
        host.append("runtime.py", f"DATABASES['default'].update(USER={name!r}, PASSWORD={password!r})")
        host.environment["DJANGO_SETTINGS_MODULE"] = "runtime"

        drained = host.manage("queues", "drain", "all", "--until-empty")
        assert "queues.W011" in host.manage("check", "--database", "default").stderr
        status = host.evaluate("""
            import os
            from django.core.management import call_command
            from deadletters.models import AuditText, DeadLetter

            call_command("migrate")  # With nothing to do, this needs no privileges either.
            call_command("dead_letters", "run-scheduled")
            letter_id = str(DeadLetter.objects.get().pk)
            call_command("dead_letters", "recover", letter_id)
            os.environ["FIXED"] = "1"
            call_command("queues", "drain", "all", "--until-empty")
            result = [DeadLetter.objects.get().recovery_status, sign_in().get("/dead-letters/").status_code]
            call_command("dead_letters", "recount")
            call_command("dead_letters", "purge", letter_id, "--yes", "--comment", "for customer ann")
            call_command("dead_letters", "erase", "--subject", "customer:ann", "--yes", "--comment", "test")
            result.append(AuditText.objects.exclude(erased_at=None).count())
        """)
        host.query("DROP FUNCTION queues_source_counters")
        repair = host.manage("migrate", check=False)

    assert "delivery_log_partitions_missing" in drained.stdout + drained.stderr
    assert status == [RecoveryStatus.RECOVERED, 200, 1]
    assert "Connect as the role that owns" in repair.stderr
    host.environment["DJANGO_SETTINGS_MODULE"] = "mysite.settings"
    host.run_guide("Maintain the partitions", "access.md")
    assert len(host.query(partitions)) == 4


def test_migrate_needs_no_privilege_on_the_database_but_connect(new_host):
    new_host.query(f"REVOKE TEMP, CREATE ON DATABASE {new_host.database} FROM PUBLIC, CURRENT_USER")
    assert new_host.query("SELECT has_database_privilege(current_database(), 'TEMP')") == [(False,)]

    new_host.manage("migrate")

    assert "queues.W010" not in new_host.manage("check", "--database", "default").stderr


def test_owner_who_lacks_a_privilege_is_told_to_grant_it(new_host):
    new_host.manage("migrate", "contenttypes")
    new_host.query("REVOKE CREATE ON SCHEMA public FROM PUBLIC, pg_database_owner")

    result = new_host.manage("migrate", "queues", check=False)

    assert "CREATE on the schema" in result.stderr
    assert "Traceback" not in result.stderr
    new_host.query("GRANT CREATE ON SCHEMA public TO CURRENT_USER")
    new_host.manage("migrate", "queues")


def test_sending_role_can_insert_messages(host):
    with (
        create_role(host, read_guide_block("Sending role", "access.md"), "sender") as (name, password),
        psycopg.connect(make_conninfo(get_conninfo(host.database), user=name, password=password)) as sender,
    ):
        sender.execute(SEND.format(""), [uuid.uuid4(), uuid.uuid4()])

    assert host.query("SELECT count(*) FROM wh_arrivals") == [(1,)]


def test_clients_need_not_have_the_schema_on_their_path(new_host):
    new_host.query('CREATE SCHEMA "My App"')
    new_host.append(
        "mysite/settings.py", r"""DATABASES["default"]["OPTIONS"] = {"options": r'-c search_path="My\ App"'}"""
    )
    new_host.append("shop/handlers.py", HANDLER)
    new_host.manage("migrate")
    new_host.query("CREATE TABLE public.wh_arrivals ()")  # A caller's own table must not be used instead.
    message_id, letter_id = uuid.uuid4(), uuid.uuid4()

    new_host.query(SEND.format('"My App".'), [message_id, uuid.uuid4()])
    move = """SELECT "My App".move_to_dead_letters(%s, 'wh_inbox', %s, 2, 'no', NULL, 'b')"""
    assert new_host.query(move, [letter_id, message_id]) == [(letter_id,)]
    assert new_host.query("""SELECT "My App".deadletters_recover_letter(%s, 'ann')""", [letter_id]) == [("sent",)]
    assert new_host.query('SELECT sent, returned FROM "My App".queues_source_counters()') == [(1, 1)]
    assert new_host.query('SELECT * FROM "My App".queues_expired_log_partitions(1)') == []

    new_host.environment["FIXED"] = "1"
    new_host.manage("queues", "drain", "all", "--until-empty")
    assert new_host.query('SELECT recovery_status FROM "My App".wh_dead_letters') == [(3,)]
    assert "queues.W010" not in new_host.manage("check", "--database", "default").stderr
