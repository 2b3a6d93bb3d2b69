"""The RabbitMQ connector, against a real server. `test_contract.py` covers the guarantees that all connectors share."""

import json
import os
from datetime import datetime
from decimal import Decimal
from itertools import cycle, islice

import amqp
import pytest
from amqp import Message

from deadletters.connectors import TOKEN_HEADER, ConnectorError
from deadletters.connectors.rabbitmq import BATCH_SIZE
from deadletters.letters.services import edit
from deadletters.models import DeadLetter, Occurrence, RecoveryStatus
from queues.core.outcomes import FailureReason
from queues.testing import drain
from tests.support.connector_process import IMPORT_STEPS, run_until_killed
from tests.support.connectors import import_from_source, recover_all, recover_and_drain
from tests.support.workers import database_url, eventually

pytestmark = pytest.mark.slow


def park(rabbit, *messages):
    """Publish straight to the dead-letter queue, as frameworks do."""
    for message in messages:
        rabbit.channel.basic_publish(message, routing_key=rabbit.dead_letter_queue)
    eventually(lambda: rabbit.count_unacknowledged() == len(messages), "the messages are queued")


@pytest.mark.skipif(amqp.VERSION < (5, 4), reason="deadletters.W005")
def test_properties_and_typed_headers_survive_redelivery(rabbit, lea):
    headers = {
        "text": "é\x00",
        "bytes": b"\xff",
        "numbers": [1, -(2**40), 1.5, Decimal("1.5"), True, None],
        "table": {"at": datetime.fromisoformat("2030-01-02T03:04:05")},
    }
    properties = {
        "content_type": "text/plain",
        "content_encoding": "latin-1",
        "priority": 3,
        "correlation_id": "c",
        "reply_to": "r",
        "message_id": "m",
        "timestamp": 1_900_000_000,
        "type": "shop.Charge",
        "app_id": "shop",
    }
    rabbit.reject([Message(b"\xe9", application_headers=headers, user_id="guest", **properties)])

    (letter,) = import_from_source()
    recover_and_drain(letter, lea)

    (message,) = rabbit.consume(rabbit.queue)
    token = message.headers[TOKEN_HEADER]
    expected = {**properties, "delivery_mode": 2, "application_headers": {**headers, TOKEN_HEADER: token}}
    assert (message.body, message.properties) == (b"\xe9", expected)
    assert (letter.message_type, letter.destination, letter.attempts_when_dlq) == ("shop.Charge", rabbit.queue, 1)


def test_redelivery_reaches_only_the_queue_where_the_message_failed(rabbit, lea):
    rabbit.reject([Message(b"", application_headers={"CC": [rabbit.sibling_queue]})])
    rabbit.channel.queue_bind(rabbit.sibling_queue, rabbit.queue)

    recover_and_drain(import_from_source()[0], lea)

    assert (rabbit.take_redelivered(), rabbit.count(rabbit.sibling_queue)) == ([b""], 0)


def test_identical_messages_without_an_id_stay_separate_and_return_by_token(rabbit, lea):
    rabbit.reject([Message(b"same")] * 3)
    recover_and_drain(import_from_source()[0], lea)

    rabbit.fail_redelivered()

    assert [letter.occurrence_count for letter in import_from_source()] == [2, 1, 1]


def test_edited_message_gets_a_new_id_and_returns_to_its_letter(rabbit, lea):
    rabbit.reject([Message(b'{"a": 1}', message_id="m")])
    (letter,) = import_from_source()
    edit.edit_payload(
        user=lea, dead_letter_id=letter.pk, text='{"a": 2}', reason="typo", row_version=letter.row_version
    )
    recover_and_drain(letter, lea)

    (message,) = rabbit.consume(rabbit.queue)
    rabbit.reject([Message(message.body, **message.properties)])

    assert json.loads(message.body) == {"a": 2}
    assert message.message_id != "m"
    assert [letter.occurrence_count for letter in import_from_source()] == [2]


def test_quorum_queues_delivery_limit_is_reported_as_the_reason(rabbit):
    routing = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": rabbit.dead_letter_queue}
    queue = f"{rabbit.queue}.limited"
    rabbit.declare(queue, {"x-queue-type": "quorum", "x-delivery-limit": 0, **routing})
    rabbit.channel.basic_publish(Message(b"x"), routing_key=queue)
    message = eventually(lambda: rabbit.channel.basic_get(queue), "the message is queued")
    rabbit.channel.basic_reject(message.delivery_tag, requeue=True)

    (letter,) = eventually(import_from_source, "the message is imported")

    assert (letter.destination, letter.failure_reason) == (queue, FailureReason.POISON_REDELIVERY_LOOP)


def test_message_without_a_known_origin_needs_a_configured_destination(rabbit, connect):
    park(rabbit, Message(b"1"))
    import_from_source()
    connect(rabbit, destinations={rabbit.dead_letter_queue: rabbit.queue})
    park(rabbit, Message(b"2"))

    first, second = import_from_source()

    assert first.unrecoverable_reason
    assert (second.unrecoverable_reason, second.destination) == ("", rabbit.queue)


def test_undecodable_properties_do_not_block_the_queue(rabbit):
    park(rabbit, Message(b"1", correlation_id=b"\xff\xfe"), Message(b"2"))

    unreadable, readable = import_from_source()

    assert (bytes(unreadable.envelope_raw), bytes(readable.envelope_raw)) == (b"1", b"2")
    assert "deadletters-unreadable-properties" in json.loads(unreadable.metadata)["headers"]


def test_missing_queue_is_not_created_and_does_not_stop_the_others(rabbit, connect):
    rabbit.add_failures(1)
    connect(rabbit, queues=["missing", rabbit.dead_letter_queue])

    for _ in range(2):
        with pytest.raises(ConnectorError, match="missing"):
            import_from_source()

    assert DeadLetter.objects.count() == 1


def test_redelivery_to_a_deleted_queue_reopens_the_letter(rabbit, lea):
    rabbit.add_failures(1)
    (letter,) = import_from_source()
    rabbit.channel.queue_delete(rabbit.queue)

    recover_and_drain(letter, lea)

    assert letter.recovery_status == RecoveryStatus.PENDING
    assert letter.occurrences.get(number=1).outcome == "failed_differently"


def test_redelivery_waits_while_the_broker_is_unreachable(rabbit, connect, lea):
    rabbit.add_failures(1)
    (letter,) = import_from_source()
    connect(rabbit, url="amqp://127.0.0.1:1//")

    assert recover_and_drain(letter, lea).recovery_status == RecoveryStatus.RECOVERING


def test_backlog_is_imported_and_redelivered_exactly_while_the_importer_is_killed(rabbit_quorum, lea):
    """Set TEST_BACKLOG=10000 for the full size."""
    count = int(os.environ.get("TEST_BACKLOG", 1_200))
    bodies = sorted(rabbit_quorum.add_failures(count))

    # Each process completes one batch at most, so the queue is never empty when the next one starts.
    kills = count // BATCH_SIZE
    for step in islice(cycle(reversed(IMPORT_STEPS[1:])), kills):
        eventually(lambda: rabbit_quorum.count_unacknowledged(), "the unacknowledged messages are requeued")
        run_until_killed(rabbit_quorum.config, step, database_url=database_url())
    eventually(lambda: len(import_from_source()) >= count and not rabbit_quorum.count_unacknowledged(), "all imported")
    recover_all(lea)
    drain("wh_outbox")

    assert Occurrence.objects.count() == DeadLetter.objects.filter(recovery_status=RecoveryStatus.REDELIVERED).count()
    assert sorted(rabbit_quorum.take_redelivered()) == bodies
