"""Messages that cannot be delivered, and dead letters that cannot be stored."""

from datetime import timedelta

import pytest
from django.db.models.functions import Now

from deadletters.lifecycle.transitions import recover
from deadletters.models import DeadLetter, RecoveryStatus
from queues import NewMessage, Subject, Terminal, attribute, handles, send, send_many
from queues.core.outcomes import Cause
from queues.core.sources import PERSPECTIVES
from queues.models import InboxMessage, ServiceInstance
from queues.store.bodies import load_bodies
from tests.support.claims import report_worker
from tests.support.draining import drain
from tests.support.sources import always_fail
from tests.support.unrelated import own, own_sql

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("unrelated_rows")]


def decline(call):
    raise attribute(Terminal("x" * 500 + " declined"), Subject("order", "42"))


def exceed_grace_period():
    own(InboxMessage).update(scheduled_for=Now() - timedelta(days=1))


def test_message_stays_queued_until_its_dead_letter_can_be_stored(work, trigger):
    work.side_effect = lambda call: call.payload == "good" or always_fail(call)
    message_id = work.put("bad", max_attempts=2)
    work.put("good")
    with trigger("BEFORE INSERT ON wh_dead_letters FOR EACH ROW"):
        work.drain_repeatedly(3)

    (row,) = work.rows()
    assert (row[work.key], row["attempts"], row["lease_token"]) == (message_id, 2, None)
    work.drain_repeatedly(1)
    assert sorted(work.payloads) == ["bad", "bad", "good"]
    assert own(DeadLetter).get().error_line == "ValueError: attempt 2"


@pytest.mark.parametrize(("max_length", "ending"), [(600, "declined"), (50, "could not be recorded.")])
def test_error_that_the_database_rejects_is_shortened(inbox, sql, max_length, ending):
    sql(f"ALTER TABLE wh_dead_letters ADD CHECK (length(error_text) < {max_length} AND failure_detail IS NULL)")
    inbox.side_effect = decline
    inbox.put()
    inbox.drain()

    assert own(DeadLetter).get().error_text.endswith(ending)


def test_exhausted_message_stays_queued_without_a_store(inbox, configure):
    configure(DEAD_LETTER_STORE=None)
    inbox.side_effect = always_fail
    inbox.put(max_attempts=1)
    inbox.drain_repeatedly(3)

    assert len(inbox.calls) == len(inbox.rows()) == 1


def test_stopped_message_is_not_reported_as_a_dead_letter(inbox, configure, caplog):
    configure(DEAD_LETTER_STORE=None)
    inbox.side_effect = decline
    inbox.put()
    inbox.drain()

    (report,) = [record for record in caplog.records if record.name == "queues.failures"]
    assert report.levelname == "WARNING"
    assert not hasattr(report, "cause")


@pytest.mark.parametrize(("options", "payloads"), [({}, [1]), ({"after_death": "continue"}, [1, 2])])
def test_terminal_message_without_a_store_is_called_once_until_it_is_run_again(
    handlers, configure, sql, caplog, options, payloads
):
    configure(DEAD_LETTER_STORE=None, BACKOFF_BASE_SECONDS=1e-6)
    calls = []

    @handles("test.Charge", **options)
    def charge(message):
        calls.append(message.payload)
        if calls == [1]:
            raise Terminal("declined")

    for payload in (1, 2):
        send("test.Charge", payload, stream="s")
    drain()
    drain()
    assert calls == payloads

    (entry,) = [record.msg for record in caplog.records if "to_run_again" in record.msg]
    sql(entry["to_run_again"])
    drain()
    assert sorted(calls) == [1, 1, 2]


@pytest.mark.parametrize("stream", [None, "s"])
def test_unreadable_payloads_that_fill_a_claim_are_dead_lettered_without_an_attempt(work, configure, sql, stream):
    configure(CLAIM_BATCH=2, HOLD_OUTBOX_TYPES=[])
    for _ in range(3):
        work.put(stream=stream)
    table = "wh_event_store" if work.source == PERSPECTIVES else work.source
    sql(f"UPDATE {table} SET envelope_raw = %s WHERE {own_sql(table)}", b"\xff")
    work.put("readable", stream=stream)
    work.drain()

    assert work.payloads == ["readable"]
    assert list(own(DeadLetter).values_list("cause", "attempts_when_dlq")) == [(Cause.UNREADABLE, 0)] * 3


def test_large_bodies_are_loaded_one_at_a_time(work, configure, monkeypatch):
    configure(CLAIM_BYTES=1000, CLAIM_BATCH=10)
    queries = []

    def record_query(source, message_ids):
        queries.append(message_ids)
        return load_bodies(source, message_ids)

    monkeypatch.setattr("queues.drainer.dispatch.load_bodies", record_query)
    small, large = work.put("small"), work.put("x" * 500)
    work.drain()

    assert queries == [[small], [large]]
    assert sorted(work.payloads) == ["small", "x" * 500]


@pytest.mark.parametrize("stream", [None, "s"])
def test_unknown_type_waits_for_its_handler(inbox, stream):
    send("test.New", 0, stream=stream)
    assert inbox.drain().messages == 0

    handles("test.New")(lambda message: None)
    assert inbox.drain().counts == {"success": 1}


def test_unknown_type_is_dead_lettered_after_the_grace_period(inbox):
    message_id = send("test.Removed", 0, stream="s").message_id
    inbox.put("next", stream="s")
    exceed_grace_period()
    inbox.drain()

    letter = own(DeadLetter).get()
    assert (letter.source_id, letter.cause, letter.attempts_when_dlq) == (message_id, Cause.NO_HANDLER, 0)
    assert "test.Removed" in letter.error_text
    assert inbox.payloads == []  # The letter blocks its stream.


def test_type_of_another_service_waits_until_that_service_has_been_gone_for_the_grace_period(inbox):
    other = ServiceInstance.objects.filter(pk=report_worker("billing", types=["test.Billing"]))
    send("test.Billing", 0)
    exceed_grace_period()

    other.update(last_heartbeat_at=Now() - timedelta(minutes=30))
    assert inbox.drain().messages == 0
    other.update(last_heartbeat_at=Now() - timedelta(minutes=90))
    assert inbox.drain().counts == {"terminal": 1}


def test_recovered_letter_is_dead_lettered_again_if_it_still_has_no_handler(inbox, configure):
    configure(UNHANDLED_GRACE_SECONDS=0)
    send("test.Removed", 0)
    inbox.drain()
    recover(own(DeadLetter).get().pk, "ann")
    inbox.drain()

    letter = own(DeadLetter).get()
    assert (letter.occurrence_count, letter.recovery_status) == (2, RecoveryStatus.PENDING)


def test_many_unknown_types_do_not_delay_known_ones(inbox):
    send_many([NewMessage(type=f"a.{number}", payload=0) for number in range(30)])
    letters_at_call = []
    inbox.side_effect = lambda call: letters_at_call.append(own(DeadLetter).count())
    inbox.put()
    exceed_grace_period()
    inbox.drain()

    assert (letters_at_call, own(DeadLetter).count()) == ([0], 30)
