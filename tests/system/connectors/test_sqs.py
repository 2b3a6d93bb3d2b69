"""The SQS connector, against moto's server. `test_contract.py` covers the guarantees that all connectors share."""

import pytest

from deadletters.connectors import TOKEN_HEADER
from deadletters.models import RecoveryStatus
from queues.testing import drain
from tests.support.connectors import import_from_source, recover_all, recover_and_drain

ATTRIBUTES = {
    "type": {"DataType": "String", "StringValue": "shop.Charge"},
    "amount": {"DataType": "Number.cents", "StringValue": "150"},
    "signature": {"DataType": "Binary", "BinaryValue": b"\xff\x00"},
}


def test_typed_attributes_survive_redelivery(sqs, lea):
    bodies = sqs.add_failures(1, MessageAttributes=ATTRIBUTES)

    (letter,) = import_from_source()
    recover_and_drain(letter, lea)

    (message,) = sqs.consume()
    assert message["MessageAttributes"].pop(TOKEN_HEADER)
    assert ([message["Body"].encode()], message["MessageAttributes"]) == (bodies, ATTRIBUTES)
    assert (letter.message_type, letter.destination) == ("shop.Charge", sqs.queue)


@pytest.mark.slow
def test_message_with_ten_attributes_is_redelivered_without_a_token(sqs, lea):
    attributes = {f"a{number}": ATTRIBUTES["type"] for number in range(10)}
    sqs.add_failures(1, MessageAttributes=attributes)

    letter = recover_and_drain(import_from_source()[0], lea)

    assert sqs.consume()[0]["MessageAttributes"] == attributes
    assert letter.origin["warnings"]


@pytest.mark.slow
def test_fifo_messages_return_to_their_group_in_order(sqs_fifo, lea):
    bodies = sqs_fifo.add_failures(5)
    import_from_source()

    recover_all(lea)
    drain("wh_outbox")

    messages = sqs_fifo.consume()
    assert [message["Body"].encode() for message in messages] == bodies
    assert {message["Attributes"]["MessageGroupId"] for message in messages} == {"g"}


@pytest.mark.slow
def test_source_queue_is_not_guessed_if_several_share_the_dead_letter_queue(sqs):
    sqs.create_source_queue(f"{sqs.queue}-other")
    sqs.add_failures(1)

    assert import_from_source()[0].unrecoverable_reason


@pytest.mark.slow
def test_redelivery_to_a_deleted_queue_reopens_the_letter(sqs, lea):
    sqs.add_failures(1)
    (letter,) = import_from_source()
    sqs.client.delete_queue(QueueUrl=sqs.url)

    recover_and_drain(letter, lea)

    assert (letter.recovery_status, letter.occurrence_count) == (RecoveryStatus.PENDING, 2)
