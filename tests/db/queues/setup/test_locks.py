"""`migrate` waits for a lock without making senders wait behind it, and can repeat an interrupted index."""

import pytest
from django.core.management import CommandError
from django.db import IntegrityError, connection
from django.db.migrations.loader import MigrationLoader

from queues.db import execute, fetch_value
from queues.indexes import BuildIndex
from queues.routers import list_app_labels
from queues.setup import definitions, locks
from tests.support.locking import open_connection

pytestmark = pytest.mark.django_db

SEND = "INSERT INTO wh_inbox (message_id, message_type, event_data) VALUES (gen_random_uuid(), 'test.N', '1')"


def test_sender_gets_through_between_attempts_and_the_last_attempt_succeeds(monkeypatch):
    sent = []
    with open_connection() as slow_request, open_connection() as sender:
        slow_request.execute("LOCK wh_inbox IN ROW EXCLUSIVE MODE")
        sender.execute("SET lock_timeout = '1ms'")

        def between_attempts(_seconds):
            sender.execute("LOCK wh_outbox IN ROW EXCLUSIVE MODE")
            sent.append(sender.execute(SEND).rowcount)
            sender.rollback()
            if len(sent) == 2:
                slow_request.rollback()

        monkeypatch.setattr(locks.time, "sleep", between_attempts)
        locks.run_with_retries(connection, "Testing", lambda: execute("LOCK wh_outbox; ALTER TABLE wh_inbox ADD a int"))

    assert sent == [1, 1]
    assert fetch_value("SELECT count(a) FROM wh_inbox") == 0


def test_wait_for_a_lock_ends_with_advice(monkeypatch):
    monkeypatch.setattr(locks, "PATIENCE_SECONDS", 0)
    with open_connection() as slow_request:
        slow_request.execute(SEND)

        with pytest.raises(CommandError, match=r"(?s)Testing failed and was rolled back.*pg_stat_activity"):
            locks.run_with_retries(connection, "Testing", lambda: execute("ALTER TABLE wh_inbox ADD a int"))
        slow_request.rollback()


@pytest.mark.slow
@pytest.mark.django_db(transaction=True)
def test_functions_are_replaced_although_a_trigger_has_to_wait(monkeypatch):
    monkeypatch.setattr(locks, "PATIENCE_SECONDS", 0)
    execute("DROP FUNCTION queues_get_version")
    execute("COMMENT ON TRIGGER queues_after_insert_wh_inbox ON wh_inbox IS NULL")
    try:
        with open_connection() as slow_request:
            slow_request.execute(SEND)
            with pytest.raises(CommandError, match="pg_stat_activity"):
                definitions.install(connection, list_app_labels())

        assert definitions.find_drift(connection, list_app_labels()) == ["queues_after_insert_wh_inbox"]
    finally:
        definitions.install(connection, list_app_labels())


@pytest.mark.slow
@pytest.mark.django_db(transaction=True)
def test_invalid_index_of_an_interrupted_build_is_replaced():
    state = MigrationLoader(None).project_state()
    index = state.models["queues", "inboxmessage"].options["indexes"][0]
    describe = "SELECT indisvalid || pg_get_indexdef(indexrelid) FROM pg_index WHERE indexrelid = %s::regclass"
    expected = fetch_value(describe, [index.name])
    execute(f"{SEND}; {SEND}; DROP INDEX {index.name}")
    with pytest.raises(IntegrityError):
        execute(f"CREATE UNIQUE INDEX CONCURRENTLY {index.name} ON wh_inbox (message_type)")
    assert fetch_value(describe, [index.name]).startswith("false")

    with connection.schema_editor(atomic=False) as editor:
        BuildIndex("inboxmessage", index).database_forwards("queues", editor, state, state)

    assert fetch_value(describe, [index.name]) == expected
