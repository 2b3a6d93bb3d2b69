"""Workers refuse a database that lacks this version's schema, or whose isolation level would make handlers fail."""

import pytest
from django.core.checks import ERROR, run_checks
from django.core.management import CommandError, call_command
from django.db import connection, connections
from psycopg import IsolationLevel

from queues import handles
from queues.db import execute
from queues.models import InboxMessage
from tests.support.rows import send_numbers

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.usefixtures("handlers")]


@pytest.fixture
def set_default_level():
    """Return a function that sets the default isolation level of our role in the test database."""
    alter = f"ALTER ROLE CURRENT_USER IN DATABASE {connection.ops.quote_name(connection.settings_dict['NAME'])}"

    def set_level(level):
        execute(f"{alter} SET default_transaction_isolation = '{level}'")
        connection.close()

    yield set_level
    execute(f"{alter} RESET default_transaction_isolation")
    connection.close()


def deliver_message():
    handles("test.N")(lambda message: None)
    send_numbers(1)
    call_command("queues", "drain", "inbox", "--until-empty")


def list_errors(**options):
    return [message.id for message in run_checks(**options) if message.level >= ERROR]


@pytest.mark.parametrize("level", ["repeatable read", "serializable"])
def test_strict_isolation_level_of_the_role_is_refused(set_default_level, level):
    set_default_level(level)

    assert list_errors(databases=["default"]) == ["queues.E010"]
    with pytest.raises(CommandError, match="default_transaction_isolation"):
        deliver_message()
    assert InboxMessage.objects.get().attempts == 0


@pytest.mark.parametrize("level", [IsolationLevel.REPEATABLE_READ, IsolationLevel.SERIALIZABLE])
def test_strict_isolation_level_in_the_settings_is_refused(monkeypatch, level):
    monkeypatch.setitem(connection.settings_dict["OPTIONS"], "isolation_level", level)

    assert list_errors() == ["queues.E010"]
    with pytest.raises(CommandError, match="isolation_level"):
        deliver_message()


@pytest.mark.parametrize("level", [IsolationLevel.READ_COMMITTED, IsolationLevel.READ_UNCOMMITTED])
def test_isolation_levels_without_a_snapshot_are_accepted(monkeypatch, set_default_level, level):
    set_default_level(level.name.replace("_", " "))
    monkeypatch.setitem(connections.settings["default"]["OPTIONS"], "isolation_level", level)

    assert list_errors(databases=["default"]) == []
    deliver_message()
    assert not InboxMessage.objects.exists()


def test_silencing_the_check_lets_workers_use_a_strict_isolation_level(settings, set_default_level):
    settings.SILENCED_SYSTEM_CHECKS = ["queues.E010"]
    set_default_level("repeatable read")

    deliver_message()

    assert not InboxMessage.objects.exists()


def test_drain_names_the_remedy_if_a_function_is_missing():
    execute("ALTER FUNCTION queues_renew_wh_inbox RENAME TO test_renamed")
    try:
        with pytest.raises(CommandError, match=r"queues_renew_wh_inbox.*migrate"):
            deliver_message()
    finally:
        execute("ALTER FUNCTION test_renamed RENAME TO queues_renew_wh_inbox")
