"""The Whizbang connector. `test_contract.py` covers the guarantees that all connectors share."""

import json
from datetime import UTC, datetime
from uuid import UUID, uuid4

import pytest
from psycopg.types.json import Jsonb

from deadletters.connectors.importing.importer import run_import
from deadletters.connectors.registry import get_connector
from deadletters.connectors.whizbang.connector import BATCH_SIZE
from deadletters.models import ConnectorState, DeadLetter, Disposition, RecoveryStatus
from deadletters.triage.letters import services
from tests.support.connectors import import_from_source, recover_and_drain

LONG_AGO = datetime(2020, 1, 2, tzinfo=UTC)


def test_letter_keeps_its_error_reason_time_and_build(whizbang):
    whizbang.insert(dead_lettered_at=LONG_AGO, metadata=Jsonb({"tenant": "acme"}))

    (letter,) = import_from_source()

    assert letter.error_text == "System.TimeoutException: slow\n   at Shop.Payments.Charge()"
    assert (letter.failure_reason, letter.attempts_when_dlq, letter.generation) == (5, 11, "1.4.0")
    assert (letter.dead_lettered_at, json.loads(letter.metadata)["headers"]) == (LONG_AGO, {"tenant": "acme"})


def test_letters_that_whizbang_has_recovered_are_not_imported(whizbang):
    whizbang.insert(recovery_status=RecoveryStatus.RECOVERED, recovered_at=LONG_AGO)

    assert import_from_source() == []


def test_letter_that_commits_late_is_not_missed(whizbang):
    with whizbang.connect() as slow_writer:
        whizbang.insert(slow_writer, dead_letter_id=UUID(int=1), dead_lettered_at=LONG_AGO)
        whizbang.insert()
        assert len(import_from_source()) == 1

    assert len(import_from_source()) == 2


def test_interrupted_pass_resumes_after_its_last_batch(whizbang):
    whizbang.add_failures(BATCH_SIZE + 1)
    connector = get_connector("source")

    assert run_import(connector, seconds=0).counts == {"created": BATCH_SIZE}
    assert run_import(connector).counts == {"created": 1}


def test_cursor_from_another_server_is_discarded(whizbang):
    whizbang.insert()
    ConnectorState.objects.create(name="source", cursor={"xmin": 2**30})

    assert len(import_from_source()) == 1


def test_same_message_id_in_two_tables_gives_two_letters(whizbang):
    source_id = uuid4()
    whizbang.insert(source_id=source_id, source_table="wh_inbox")
    whizbang.insert(source_id=source_id, source_table="wh_outbox")

    assert len(import_from_source()) == 2


def test_broker_letter_that_fails_in_the_inbox_reopens_its_letter(whizbang, lea):
    whizbang.insert(source_table="broker")
    recover_and_drain(import_from_source()[0], lea)

    whizbang.fail_redelivered()

    assert [letter.occurrence_count for letter in import_from_source()] == [2]


@pytest.mark.parametrize(("release_held", "status"), [(False, RecoveryStatus.HELD), (True, RecoveryStatus.REDELIVERED)])
def test_held_letter_is_recovered_only_if_the_option_allows_it(whizbang, connect, lea, release_held, status):
    connect(whizbang, release_held=release_held)
    whizbang.insert(recovery_status=RecoveryStatus.HELD)

    assert recover_and_drain(import_from_source()[0], lea).recovery_status == status
    assert len(whizbang.take_redelivered()) == release_held


def test_letter_that_whizbang_has_deleted_is_not_reported_as_redelivered(whizbang, lea):
    whizbang.insert()
    import_from_source()
    whizbang.connection.execute("DELETE FROM wh_dead_letters")

    assert recover_and_drain(DeadLetter.objects.get(), lea).recovery_status == RecoveryStatus.HELD


@pytest.mark.parametrize("columns", [{"recovery_status": 2}, {"recovery_status": 4}, {"operator_disposition": 2}])
def test_letter_keeps_its_hold_note_and_actor(whizbang, columns):
    whizbang.insert(operator_notes="Ask the bank", operator_actor="ann", **columns)

    (letter,) = import_from_source()

    assert letter.recovery_status == RecoveryStatus.HELD
    assert letter.operator_disposition == Disposition.HOLD_INDEFINITELY
    assert (letter.operator_notes, letter.operator_actor) == ("Ask the bank", "ann")
    assert list(letter.notes.values_list("text", "author")) == [("Ask the bank", "ann")]


def test_later_hold_and_note_are_imported_once(whizbang, lea):
    whizbang.insert()
    import_from_source()
    whizbang.connection.execute("UPDATE wh_dead_letters SET recovery_status = 2, operator_notes = 'Ask the bank'")
    (letter,) = import_from_source()
    assert letter.recovery_status == RecoveryStatus.HELD

    services.change_letter(dead_letter_id=letter.pk, user=lea, action="release", reason="Asked")
    ConnectorState.objects.update(cursor=None)
    (letter,) = import_from_source()

    assert letter.recovery_status == RecoveryStatus.PENDING
    assert letter.operator_notes == "Asked"
    assert letter.notes.count() == 1


def test_large_letters_are_imported_in_smaller_batches(whizbang, monkeypatch):
    monkeypatch.setattr("deadletters.connectors.whizbang.connector.BATCH_BYTES", 100_000)
    for _ in range(5):
        whizbang.insert(metadata=Jsonb({"padding": "x" * 60_000}))

    assert [len(batch.messages) for batch in get_connector("source").fetch(None)] == [2, 2, 1, 0]
