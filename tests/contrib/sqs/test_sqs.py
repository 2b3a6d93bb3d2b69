"""The SQS connector, against moto's server.

`tests/system/connectors/test_contract.py` covers the guarantees that all connectors share.
"""

import json
from base64 import b64decode
from itertools import count
from types import SimpleNamespace

import pytest
from botocore.exceptions import ClientError
from celery import Celery
from django.db.models.functions import Now

from deadletters.connectors import TOKEN_HEADER, ConnectorError
from deadletters.connectors.registry import get_connector
from deadletters.contrib.sqs.connector import NO_ROOM_WARNINGS
from deadletters.models import ConnectorState, RecoveryStatus
from queues.models import OutboxMessage
from tests.support.connectors import import_from_source, recover_all, recover_and_drain
from tests.support.draining import drain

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
    assert letter.source_reason == "max_receives_exceeded"


def test_pending_messages_of_all_queues_are_counted(sqs, connect):
    other = f"{sqs.dead_letter_queue}-other"
    sqs.client.send_message(QueueUrl=sqs.client.create_queue(QueueName=other)["QueueUrl"], MessageBody="{}")
    sqs.add_failures(2)
    connect(sqs, queues=[sqs.dead_letter_queue, other])

    assert get_connector("source").count_pending(None) == 3


@pytest.mark.slow
def test_message_with_ten_attributes_is_redelivered_without_a_token(sqs, lea):
    attributes = {f"a{number}": ATTRIBUTES["type"] for number in range(10)}
    sqs.add_failures(1, MessageAttributes=attributes)

    letter = recover_and_drain(import_from_source()[0], lea)

    assert sqs.consume()[0]["MessageAttributes"] == attributes
    assert letter.get_warnings()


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
def test_source_queue_is_not_guessed_if_several_share_the_dead_letter_queue(sqs, connect, lea):
    sqs.create_source_queue(f"{sqs.queue}-other")
    sqs.add_failures(1)

    assert import_from_source()[0].unrecoverable_reason

    connect(sqs, destinations={sqs.dead_letter_queue: sqs.queue})
    recover_and_drain(import_from_source()[0], lea)
    sqs.fail_redelivered()
    assert [letter.occurrence_count for letter in import_from_source()] == [2]


@pytest.mark.slow
def test_doubts_about_the_destination_or_the_way_back_are_warnings(sqs, connect):
    def get_warnings():
        return [[warning["text"] for warning in letter.warnings or ()] for letter in import_from_source()]

    sqs.client.set_queue_attributes(QueueUrl=sqs.url, Attributes={"MaximumMessageSize": "1024"})
    sqs.client.send_message(QueueUrl=sqs.dead_letter_url, MessageBody="from a topic")
    sqs.client.receive_message(QueueUrl=sqs.dead_letter_url, VisibilityTimeout=0)  # As a failed import does.
    (sent_directly,) = get_warnings()
    connect(sqs, destinations={sqs.dead_letter_queue: sqs.queue})
    sqs.add_failures(1)
    sqs.client.send_message(QueueUrl=sqs.url, MessageBody="x" * 1_000)
    sqs.fail_redelivered()
    _, moved, large = get_warnings()
    sqs.add_failures(1)
    connect(sqs, destinations={sqs.dead_letter_queue: "elsewhere"})

    *_, misrouted = get_warnings()

    assert (moved, len(sent_directly), large, len(misrouted)) == ([], 1, [each.text for each in NO_ROOM_WARNINGS], 2)


@pytest.mark.slow
def test_redrive_policy_and_hidden_messages_of_the_dead_letter_queue_are_reported(sqs):
    url = sqs.create_source_queue(f"{sqs.queue}-chained")
    sqs.client.send_message(QueueUrl=url, MessageBody="held")
    sqs.client.receive_message(QueueUrl=url, VisibilityTimeout=600)
    get_connector("source").queues = [f"{sqs.queue}-chained"]

    import_from_source()

    state = ConnectorState.objects.get()
    assert (len(state.warnings), state.has_backlog, state.caught_up_at) == (1, True, None)


def empty_one_poll(number):
    """Make SQS reply to the connector's poll with this number, counted from 0, as if the queue were empty."""
    numbers = count()

    def reply(**_arguments):
        return (SimpleNamespace(status_code=200), {}) if next(numbers) == number else None

    get_connector("source")._get_client().meta.events.register("before-call.sqs.ReceiveMessage", reply)


@pytest.mark.slow
@pytest.mark.parametrize("poll", [0, 1])
def test_import_is_not_caught_up_after_an_empty_poll_that_left_messages(sqs, poll):
    for _ in range(11):
        sqs.client.send_message(QueueUrl=sqs.dead_letter_url, MessageBody="{}")
    empty_one_poll(poll)

    assert len(import_from_source()) == 10 * poll
    assert ConnectorState.objects.get().caught_up_at is None

    assert len(import_from_source()) == 11
    assert ConnectorState.objects.get().caught_up_at is not None


def test_dry_run_warns_of_an_empty_poll_that_left_messages(sqs):
    sqs.add_failures(1)
    empty_one_poll(0)

    (batch,) = get_connector("source").peek(None, 5)

    assert batch.messages == []
    assert len(batch.warnings) == 1


def test_queue_that_sqs_does_not_find_may_lack_a_permission(sqs, connect):
    with pytest.raises(ConnectorError, match="sqs:GetQueueUrl"):
        connect(sqs, queues=["forbidden"]).count_pending(None)


@pytest.mark.slow
def test_backlog_in_one_queue_does_not_starve_another(sqs, connect):
    other = sqs.client.create_queue(QueueName=f"{sqs.queue}-other")["QueueUrl"]
    entries = [{"Id": str(number), "MessageBody": "x"} for number in range(10)]
    for url in (other, other, sqs.dead_letter_url, sqs.dead_letter_url):
        sqs.client.send_message_batch(QueueUrl=url, Entries=entries)

    batches = connect(sqs, queues=[sqs.dead_letter_queue, f"{sqs.queue}-other"]).fetch(None)

    assert next(batches).messages[0].imported_from != next(batches).messages[0].imported_from


@pytest.mark.slow
def test_refused_message_reopens_its_letter_with_the_reason(sqs, lea):
    sqs.client.send_message(QueueUrl=sqs.dead_letter_url, MessageBody="x" * 2_000)
    sqs.client.set_queue_attributes(QueueUrl=sqs.url, Attributes={"MaximumMessageSize": "1024"})

    letter = recover_and_drain(import_from_source()[0], lea)

    assert (letter.recovery_status, "1024" in letter.refusal) == (RecoveryStatus.HELD, True)


@pytest.mark.slow
def test_server_error_is_an_unknown_outcome(sqs, lea):
    def fail(**_arguments):
        raise ClientError({"Error": {"Code": "InternalError"}, "ResponseMetadata": {"HTTPStatusCode": 500}}, "Send")

    bodies = sqs.add_failures(1)
    (letter,) = import_from_source()
    get_connector("source")._get_client(attempts=1).meta.events.register("after-call.sqs.SendMessage", fail)

    recover_and_drain(letter, lea)
    OutboxMessage.objects.update(scheduled_for=Now())
    drain("wh_outbox")

    letter.refresh_from_db()
    assert (letter.recovery_status, sqs.take_redelivered()) == (RecoveryStatus.HELD, bodies)


@pytest.mark.slow
def test_celery_task_starts_afresh_and_returns_to_its_letter(sqs, lea):
    options = {"predefined_queues": {"orders": {"url": sqs.url}}, "region": "eu-west-1"}
    broker_url = sqs.client.meta.endpoint_url.replace("http://", "sqs://test:test@")
    with Celery(set_as_current=False, fixups=[]) as app, app.connection(broker_url, transport_options=options) as link:
        app.send_task("shop.charge", [1], queue="orders", expires=60, retries=3, connection=link, ignore_result=True)
    (original,) = sqs.client.receive_message(QueueUrl=sqs.url, VisibilityTimeout=0)["Messages"]
    sqs.fail_redelivered()

    recover_and_drain(import_from_source()[0], lea)
    (recovered,) = sqs.client.receive_message(QueueUrl=sqs.url, VisibilityTimeout=0)["Messages"]
    sqs.fail_redelivered()

    before, after = (json.loads(b64decode(message["Body"])) for message in (original, recovered))
    changed = {name for name, value in after.pop("headers").items() if before["headers"].get(name) != value}
    assert changed == {"retries", "expires", "argsrepr", "kwargsrepr", TOKEN_HEADER, "deadletters-task-id"}
    assert after == {name: value for name, value in before.items() if name != "headers"}
    assert [letter.occurrence_count for letter in import_from_source()] == [2]


@pytest.mark.slow
def test_error_that_eventbridge_records_is_imported(sqs):
    values = {"ERROR_CODE": "NO_PERMISSIONS", "ERROR_MESSAGE": "Access is denied."}
    attributes = {name: {"DataType": "String", "StringValue": value} for name, value in values.items()}
    sqs.client.send_message(QueueUrl=sqs.dead_letter_url, MessageBody="{}", MessageAttributes=attributes)

    assert import_from_source()[0].error_text == "NO_PERMISSIONS: Access is denied."


@pytest.mark.slow
def test_message_in_a_queue_without_a_redrive_policy_may_not_return(sqs, connect):
    queue = f"{sqs.dead_letter_queue}-parked"
    sqs.client.send_message(QueueUrl=sqs.client.create_queue(QueueName=queue)["QueueUrl"], MessageBody="{}")
    connect(sqs, queues=[queue])

    (letter,) = import_from_source()

    assert [warning.code for warning in letter.get_warning_details()] == ["may_not_return"]


@pytest.mark.slow
def test_parked_message_may_not_return_although_its_destination_has_a_redrive_policy(sqs, connect):
    sqs.client.send_message(QueueUrl=sqs.dead_letter_url, MessageBody="{}")
    connect(sqs, destinations={sqs.dead_letter_queue: sqs.queue})

    (letter,) = import_from_source()

    assert [warning.code for warning in letter.get_warning_details()] == ["may_not_return"]
