"""Publishes that succeed after their lease was lost."""

from contextlib import suppress
from uuid import uuid4

import pytest

from deadletters.lifecycle.transitions import recover
from deadletters.models import DeadLetter, Disposition, RecoveryStatus
from queues.core.exceptions import PublishUnconfirmed
from queues.core.sources import OUTBOX, Queue
from queues.drainer.crash_journal import ClaimJournal, State, open_journal
from queues.drainer.crash_recovery import recover_crashed_drains
from queues.maintenance.stats import get_stats
from queues.models import OutboxMessage
from queues.transports.inbox import InboxTransport
from tests.support.connectors import configure_memory_connector, recover_and_drain
from tests.support.editing import edit
from tests.support.factories import create_user
from tests.support.sources import DESTINATION, create_driver
from tests.support.triage import set_disposition
from tests.support.unrelated import own, own_sql

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("unrelated_rows")]


@pytest.fixture
def outbox(configure, monkeypatch, tmp_path):
    configure(ROUTES={DESTINATION: "inbox"}, HOLD_OUTBOX_TYPES=["*"], JOURNAL_DIR=tmp_path)
    monkeypatch.setattr(InboxTransport, "atomic", False)
    return create_driver(Queue(OUTBOX), monkeypatch)


@pytest.fixture
def lose_lease(sql):
    """Return a function that takes the claimed message away, and by default lets it die."""

    def take_over(*, dies=True):
        sql(
            "UPDATE wh_streams SET lease_token = NULL, lease_expiry = NULL, instance_id = NULL"
            f" WHERE {own_sql('wh_streams')}"
        )
        sql(
            "UPDATE wh_outbox SET lease_token = NULL, lease_expiry = NULL, instance_id = NULL"
            f" WHERE {own_sql('wh_outbox')}"
        )
        if dies:
            sql(
                "SELECT deadletters_move_batch('wh_outbox', jsonb_build_array(jsonb_build_object("
                " 'source_id', message_id, 'failure_reason', 1, 'cause', 'attempts_exhausted', 'blocks_stream', true)),"
                f" NULL, 'build') FROM"
                f" (SELECT * FROM wh_outbox WHERE {own_sql('wh_outbox')} ORDER BY position LIMIT 1) head"
            )
            return own(DeadLetter).get()
        return None

    return take_over


@pytest.mark.parametrize(
    "meanwhile",
    [
        pytest.param(lambda letter: None, id="open"),
        pytest.param(lambda letter: set_disposition(letter.pk, Disposition.HOLD_INDEFINITELY), id="held"),
        pytest.param(lambda letter: set_disposition(letter.pk, Disposition.MARK_PERMANENTLY_FAILED), id="given up"),
        pytest.param(lambda letter: recover(letter.pk, actor="olga"), id="sent again"),
    ],
)
def test_late_publish_closes_its_letter_and_is_not_repeated(outbox, lose_lease, meanwhile):
    outbox.side_effect = lambda call: len(outbox.calls) == 1 and meanwhile(lose_lease())
    for number in range(2):
        outbox.put(number, stream="s")
    outbox.drain()

    letter = own(DeadLetter).get()
    assert (letter.recovery_status, letter.next_recovery_at) == (RecoveryStatus.REDELIVERED, None)
    assert (outbox.payloads, outbox.rows()) == ([0, 1], [])
    assert get_stats().adds_up


@pytest.mark.parametrize("stream", [None, "s"])
def test_late_publish_deletes_a_message_that_is_still_queued(outbox, lose_lease, stream):
    outbox.side_effect = lambda call: len(outbox.calls) == 1 and lose_lease(dies=False)
    for number in range(2):
        outbox.put(number, stream=stream)
    outbox.drain()

    assert (outbox.payloads, outbox.rows()) == ([0, 1], [])


def test_late_publish_does_not_close_an_edited_letter(outbox, lose_lease):
    outbox.side_effect = lambda call: edit(lose_lease(), "1", create_user("ada", is_superuser=True))
    outbox.put()
    outbox.drain()

    letter = own(DeadLetter).get()
    assert (letter.recovery_status, letter.next_recovery_at) == (RecoveryStatus.HELD, None)


@pytest.mark.parametrize("is_sent_again", [False, True])
def test_late_redelivery_closes_an_imported_letter(settings, lose_lease, monkeypatch, is_sent_again):
    connector, calls = configure_memory_connector(settings), []

    def redeliver(redelivery):
        calls.append(redelivery)
        letter = lose_lease()
        if is_sent_again:
            recover(letter.pk, actor="olga")

    monkeypatch.setattr(connector, "redeliver", redeliver)
    letter = recover_and_drain(connector.add(), create_user("olga", "Operators"))

    assert (letter.recovery_status, len(calls), own(OutboxMessage).count()) == (RecoveryStatus.REDELIVERED, 1, 0)


def leave_journal(outbox, directory, state):
    with suppress(SystemExit), open_journal(directory, uuid4()) as directory:
        rows, lease = outbox.claim()
        journal = ClaimJournal(directory, lease)
        journal.add_messages(rows)
        journal.set_state(0, state)
        raise SystemExit


def test_publish_that_only_the_journal_knows_closes_its_letter(outbox, lose_lease, tmp_path):
    outbox.put()
    leave_journal(outbox, tmp_path, State.SUCCEEDED)
    lose_lease()
    recover_crashed_drains()

    assert own(DeadLetter).get().recovery_status == RecoveryStatus.REDELIVERED


def test_unconfirmed_publish_is_not_refunded_after_a_crash(outbox, tmp_path):
    outbox.put(max_attempts=1)
    leave_journal(outbox, tmp_path, State.UNCONFIRMED)
    recover_crashed_drains()

    assert PublishUnconfirmed.__name__ in own(DeadLetter).get().error_text
