"""Recovering a single dead letter."""

import pytest
from django.db import transaction

from deadletters.lifecycle.transitions import RecoverResult, recover
from deadletters.models import DeadLetter, Occurrence, RecoveryStatus
from queues import Terminal, handles, send
from queues.core.outcomes import FailureReason
from queues.models import DeliveryLogEntry
from tests.support.draining import drain
from tests.support.factories import create_letter
from tests.support.locking import run_concurrently
from tests.support.rows import insert_row
from tests.support.triage import set_disposition, while_claimed
from tests.support.unrelated import own, own_sql

pytestmark = pytest.mark.usefixtures("unrelated_rows")


@pytest.fixture
def flaky(handlers):
    """Register a handler that fails until `works` is set. Return a dict with that flag and the calls."""
    state = {"works": False, "calls": []}

    @handles("test.Flaky", max_attempts=1, after_death="continue")
    def handler(message):
        state["calls"].append(message.meta)
        if not state["works"]:
            raise Terminal(f"failure {len(state['calls'])}")

    return state


def dead_letter_message():
    send("test.Flaky", {"order_id": "42"}, stream="order-42")
    drain()
    return own(DeadLetter).get()


@pytest.mark.django_db
def test_letter_is_recovered_only_after_the_handler_succeeds(flaky):
    letter = dead_letter_message()
    flaky["works"] = True

    assert recover(letter.dead_letter_id, "ann") is RecoverResult.SENT
    letter.refresh_from_db()
    assert letter.recovery_status == RecoveryStatus.RECOVERING
    assert letter.recovered_at is None

    drain()
    letter.refresh_from_db()
    assert letter.recovery_status == RecoveryStatus.RECOVERED
    assert letter.recovered_at is not None
    occurrence = own(Occurrence).get()
    assert (occurrence.recovery_actor, occurrence.outcome) == ("ann", "recovered")


@pytest.mark.django_db
def test_recovery_starts_a_new_cycle(flaky):
    letter = dead_letter_message()
    recover(letter.dead_letter_id, "ann")
    drain()

    meta = flaky["calls"][-1]
    assert (meta.attempts, meta.cycle, meta.dead_letter_id) == (1, 2, letter.dead_letter_id)


@pytest.mark.django_db
def test_second_failure_reopens_the_letter(flaky):
    letter = dead_letter_message()
    recover(letter.dead_letter_id, "ann")
    drain()

    reopened = own(DeadLetter).get()
    assert reopened.dead_letter_id == letter.dead_letter_id
    assert (reopened.occurrence_count, reopened.recovery_status, reopened.cycle) == (2, RecoveryStatus.PENDING, 2)
    assert reopened.first_dead_lettered_at == letter.first_dead_lettered_at
    first, second = own(Occurrence).order_by("number")
    assert "failure 1" in first.error_text
    assert first.outcome == "failed_again"
    assert "failure 2" in second.error_text
    assert second.outcome is None


@pytest.mark.django_db
def test_recovery_is_logged_even_when_logging_is_off(flaky, settings):
    settings.QUEUES = {**settings.QUEUES, "DELIVERY_LOG": "off"}
    letter = dead_letter_message()
    flaky["works"] = True
    recover(letter.dead_letter_id, "ann")
    drain()

    assert list(DeliveryLogEntry.objects.values_list("outcome", "cycle")) == [("success", 2)]


@pytest.mark.django_db
def test_letter_is_not_sent_twice(flaky):
    letter = dead_letter_message()
    flaky["works"] = True

    assert recover(letter.dead_letter_id, "ann") is RecoverResult.SENT
    assert recover(letter.dead_letter_id, "bob") is RecoverResult.RECOVERING
    drain()
    assert recover(letter.dead_letter_id, "bob") is RecoverResult.RECOVERED
    assert recover(letter.source_id, "bob") is None
    assert own(Occurrence).get().recovery_actor == "ann"


@pytest.mark.django_db
def test_queued_message_with_the_same_id_is_a_conflict(flaky, sql):
    letter = dead_letter_message()
    sql("INSERT INTO wh_inbox (message_id, message_type, event_data) VALUES (%s, 'other', '{}')", letter.source_id)

    assert recover(letter.dead_letter_id, "ann") is RecoverResult.CONFLICT

    letter.refresh_from_db()
    assert letter.recovery_status == RecoveryStatus.PENDING
    assert sql(f"SELECT message_type FROM wh_inbox WHERE {own_sql('wh_inbox')}") == [{"message_type": "other"}]


@pytest.mark.django_db
def test_resent_message_reopens_its_letter(flaky, sql):
    letter = dead_letter_message()
    columns = {"stream_id": letter.stream_id, "event_data": '{"order_id": "42"}', "attempts": 0}
    insert_row("wh_inbox", message_id=letter.source_id, message_type="test.Flaky", **columns)
    drain()

    assert own(DeadLetter).get().occurrence_count == 2


@pytest.mark.django_db
def test_letter_without_a_source_row_is_recovered(handlers, sql):
    payloads = []
    handles("old.Type")(lambda message: payloads.append(message.payload))
    sql(
        "INSERT INTO wh_dead_letters (dead_letter_id, source_table, source_id, message_type, envelope, failure_reason,"
        " attempts_when_dlq, generation) VALUES (gen_random_uuid(), 'wh_inbox', gen_random_uuid(), 'old.Type',"
        ' \'{"event_data": {"a": 1}, "metadata": {}}\', 5, 10, \'old\')'
    )
    letter = own(DeadLetter).get()

    assert recover(letter.dead_letter_id, "ann") is RecoverResult.SENT
    drain()

    assert payloads == [{"a": 1}]
    letter.refresh_from_db()
    assert letter.recovery_status == RecoveryStatus.RECOVERED


@pytest.mark.django_db(transaction=True)
def test_concurrent_recoveries_call_the_handler_once(flaky):
    letter = dead_letter_message()
    flaky["works"] = True
    flaky["calls"].clear()

    results = run_concurrently(
        *(lambda name=name: transaction.atomic(recover)(letter.dead_letter_id, name) for name in ("ann", "bob"))
    )
    drain()

    assert sorted(results) == [RecoverResult.RECOVERING, RecoverResult.SENT]
    assert len(flaky["calls"]) == 1


@pytest.mark.django_db
def test_recovered_message_keeps_its_stream_position(handlers):
    order, broken = [], {"yes": True}

    @handles("test.Step")
    def step(message):
        if message.payload == 1 and broken["yes"]:
            raise Terminal("not now")
        order.append(message.payload)

    send("test.Step", 1, stream="s")
    drain()
    broken["yes"] = False
    send("test.Step", 2, stream="s")
    recover(own(DeadLetter).get().dead_letter_id, "ann")
    drain()

    assert order == [1, 2]


@pytest.mark.django_db
@pytest.mark.parametrize(
    ("disposition", "status"),
    [(2, RecoveryStatus.HELD), (3, RecoveryStatus.PERMANENTLY_FAILED), (0, RecoveryStatus.PENDING)],
)
def test_disposition_set_in_flight_applies_after_a_failure(flaky, disposition, status):
    letter = dead_letter_message()
    recover(letter.dead_letter_id, "ann")
    with while_claimed():
        set_disposition(letter.dead_letter_id, disposition)
    drain()

    letter.refresh_from_db()
    assert (letter.recovery_status, letter.occurrence_count, letter.operator_disposition) == (status, 2, disposition)


@pytest.mark.django_db
def test_success_overrides_a_hold(flaky):
    letter = dead_letter_message()
    flaky["works"] = True
    recover(letter.dead_letter_id, "ann")
    with while_claimed():
        set_disposition(letter.dead_letter_id, 2)
    drain()

    letter.refresh_from_db()
    assert (letter.recovery_status, letter.operator_disposition) == (RecoveryStatus.RECOVERED, 2)


@pytest.mark.django_db
@pytest.mark.parametrize(
    ("error", "reason"),
    [
        (ConnectionError("down"), FailureReason.TRANSPORT_EXCEPTION),
        (UnicodeDecodeError("utf-8", b"x", 0, 1, "bad"), FailureReason.SERIALIZATION_ERROR),
        (Terminal("no"), FailureReason.UNKNOWN),
        (RuntimeError("x"), FailureReason.MAX_ATTEMPTS_EXCEEDED),
    ],
)
def test_letter_stores_the_classified_reason(handlers, error, reason):
    @handles("test.Fails", max_attempts=1)
    def fails(message):
        raise error

    send("test.Fails", {})
    drain()

    assert own(DeadLetter).get().failure_reason == reason


@pytest.mark.django_db
@pytest.mark.parametrize(
    ("change", "is_due"),
    [
        ("", True),
        ("next_recovery_at = NULL", False),
        ("next_recovery_at = now() + interval '1 minute'", False),
        ("recovery_status = 1", False),
        ("recovery_status = 2", False),
        ("recovery_status = 4", False),
        ("recovery_status = 3, recovered_at = now()", False),
    ],
)
def test_due_letters_query(change, is_due, sql):
    create_letter()
    sql(f"UPDATE wh_dead_letters SET next_recovery_at = now() - interval '1 second' WHERE {own_sql('wh_dead_letters')}")
    if change:
        sql(f"UPDATE wh_dead_letters SET {change} WHERE {own_sql('wh_dead_letters')}")

    assert bool(sql("SELECT deadletters_due_letters(10)")) == is_due
