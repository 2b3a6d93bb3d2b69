"""A message whose ID already belongs to a letter never replaces that letter's payload."""

import json
import uuid
from datetime import timedelta

import psycopg
import pytest
from django.db import transaction
from django.db.models.functions import Now

from deadletters.erasure.services import erase_subject
from deadletters.lifecycle.transitions import recover
from deadletters.models import DeadLetter, RecoveryStatus
from queues import NewMessage, Subject, Terminal, attributed, handles, on_dead_letter, publish, send, send_many
from queues.hooks import subscribe
from queues.maintenance.deduplication import delete_expired
from queues.models import DeliveryLogEntry, InboxMessage, OutboxMessage, SeenMessage
from queues.receiving import store_batch
from queues.transports.incoming import IncomingMessage
from tests.support.budgets import AMPLE_SECONDS
from tests.support.draining import drain
from tests.support.rows import insert_row, move_with_sql
from tests.support.unrelated import own
from tests.support.workers import database_url

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("handlers")]

TYPE = "test.Ship"


class Shop:
    def __init__(self):
        self.is_broken = True
        self.shipped = []

    def __call__(self, message):
        if self.is_broken:
            with attributed(Subject("parcel", message.payload)):
                raise Terminal(f"Cannot ship {message.payload}")
        self.shipped.append(message.payload)


@pytest.fixture
def shop():
    return handles(TYPE)(Shop())


def list_payloads():
    letters = own(DeadLetter).order_by("first_dead_lettered_at")
    return [json.loads(letter.envelope)["event_data"] for letter in letters]


def test_generated_id_is_ignored_while_its_message_is_a_letter(shop):
    message_id = send(TYPE, "first").message_id
    drain()

    receipts = send_many([NewMessage(type=TYPE, payload="second", id=key) for key in (message_id, uuid.uuid4())])

    assert [receipt.is_new for receipt in receipts] == [False, True]
    assert not InboxMessage.objects.filter(pk=message_id).exists()


@pytest.mark.django_db(transaction=True)
def test_generated_id_is_ignored_while_a_worker_is_removing_its_message(sql):
    message_id = send(TYPE, "first").message_id

    with psycopg.connect(database_url()) as worker, transaction.atomic():
        worker.execute("DELETE FROM wh_inbox")
        sql("SET LOCAL lock_timeout = '5s'")  # A send that waited for the worker would then be stored.

        assert not send(TYPE, "second", message_id=message_id).is_new


def test_generated_id_is_forgotten_when_its_message_succeeds(shop):
    shop.is_broken = False
    message_id = send(TYPE, "first").message_id
    drain()

    assert send(TYPE, "second", message_id=message_id).is_new


def test_recovered_letter_keeps_its_payload_when_its_id_is_reused(shop):
    message_id = send(TYPE, "first", message_id=uuid.uuid4()).message_id
    drain()
    shop.is_broken = False
    recover(DeadLetter.objects.get().pk, "ann")
    drain()
    SeenMessage.objects.update(first_seen_at=Now() - timedelta(days=31))
    delete_expired()
    shop.is_broken = True

    assert send(TYPE, "second", message_id=message_id).is_new
    drain()

    assert list_payloads() == ["first", "second"]
    assert DeadLetter.objects.get(source_id=message_id).recovery_status == RecoveryStatus.RECOVERED
    assert DeadLetter.objects.get(original_id=message_id).recovery_status == RecoveryStatus.PENDING


def fail_two_messages_with_one_id():
    message_id = send(TYPE, "first").message_id
    drain()
    insert_row("wh_inbox", message_id=message_id, message_type=TYPE, event_data='"second"', stream_id=None, attempts=0)
    drain()
    return message_id


def test_hook_gets_the_id_that_the_sender_chose(shop):
    letters = []
    on_dead_letter(TYPE)(letters.append)
    subscribe()

    message_id = fail_two_messages_with_one_id()
    drain()

    assert [letter.message_id for letter in letters] == [message_id, message_id]


def test_erasure_finds_the_attempts_that_were_logged_under_the_reused_id(shop, lead):
    fail_two_messages_with_one_id()

    erase_subject(user=lead, subject_type="parcel", subject_id="second", reason="request", seconds=AMPLE_SECONDS)

    assert list_payloads() == ["first"]
    assert "second" not in str(list(DeliveryLogEntry.objects.values()))


def test_both_letters_of_an_id_can_be_recovered_together(shop):
    fail_two_messages_with_one_id()

    for shop.is_broken in (True, False):
        assert list_payloads() == ["first", "second"]
        assert [recover(letter.pk, "ann") for letter in DeadLetter.objects.all()] == ["sent", "sent"]
        drain()

    assert sorted(shop.shipped) == ["first", "second"]
    assert {letter.recovery_status for letter in DeadLetter.objects.all()} == {RecoveryStatus.RECOVERED}


def test_error_is_masked_with_the_secrets_of_its_own_message(handlers):
    @handles(TYPE)
    def refuse(message):
        raise Terminal(f"Unknown {message.payload['password']}")

    passwords = [uuid.uuid4().hex[:12] + "x" for _ in range(3)]
    message_id = uuid.uuid4()
    for password in passwords:
        payload = json.dumps({"password": password})
        insert_row("wh_inbox", message_id=message_id, message_type=TYPE, event_data=payload, stream_id=None, attempts=0)
        drain()

    errors = list(DeliveryLogEntry.objects.values_list("failure_message", flat=True))
    assert len(errors) == 3
    assert not [password for password in passwords if password in str(errors)]


@pytest.mark.usefixtures("unrelated_rows")
@pytest.mark.parametrize(
    "difference", [{"payload": "second"}, {"message_type": "test.Other"}, {"destination": "mail"}, {"stream": "b"}]
)
def test_other_outbox_message_gets_its_own_letter(difference):
    message = {"message_type": TYPE, "payload": "first", "destination": "bank", "message_id": uuid.uuid4()}
    first_id = move_with_sql(publish(**message).message_id, source="wh_outbox")
    before = DeadLetter.objects.values().get(pk=first_id)

    second_id = move_with_sql(publish(**message | difference).message_id, source="wh_outbox")

    assert second_id != first_id
    assert DeadLetter.objects.values().get(pk=first_id) == before
    assert [recover(first_id, "ann"), recover(second_id, "ann")] == ["sent", "sent"]
    assert own(OutboxMessage).count() == 2


@pytest.mark.usefixtures("unrelated_rows")
def test_repeated_outbox_message_shares_the_letter():
    message_id = uuid.uuid4()
    for trace in ("a", "b"):
        publish(TYPE, "first", destination="bank", message_id=message_id, headers={"trace": trace})
        move_with_sql(message_id, source="wh_outbox")

    assert own(DeadLetter).get().occurrence_count == 2


@pytest.mark.usefixtures("unrelated_rows")
def test_failed_recovery_does_not_change_the_payload():
    message_id = send(TYPE, "first").message_id
    recover(move_with_sql(message_id), "ann")
    own(InboxMessage).update(event_data="changed in the queue")

    move_with_sql(message_id)

    assert list_payloads() == ["first"]


def test_rejected_broker_message_gets_its_own_letter_after_its_id_is_forgotten():
    headers = {"ce-id": str(uuid.uuid4()), "ce-type": TYPE}
    store_batch([IncomingMessage(body=b"first", headers=headers)], "orders")
    DeadLetter.objects.update(recovery_status=RecoveryStatus.RECOVERED, recovered_at=Now())
    SeenMessage.objects.update(first_seen_at=Now() - timedelta(days=31))
    delete_expired()

    store_batch([IncomingMessage(body=b"second", headers=headers)], "orders")

    assert {bytes(letter.envelope_raw) for letter in DeadLetter.objects.all()} == {b"first", b"second"}
