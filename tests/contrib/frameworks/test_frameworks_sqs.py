"""Samples of the messages that frameworks and Lambda write to SQS, against moto's server."""

import json
from base64 import b64decode, b64encode
from uuid import uuid4

import pytest

from deadletters.connectors import TOKEN_HEADER, Redelivery
from deadletters.connectors.importing.storage import store_messages
from deadletters.connectors.registry import get_connector
from deadletters.contrib.sqs import envelopes
from deadletters.contrib.sqs.connector import NO_ROOM_WARNINGS
from deadletters.letters.services import edit
from deadletters.models import DeadLetter, Occurrence, RecoveryStatus
from queues import Terminal
from tests.contrib.rabbitmq.test_rabbitmq_headers import NSERVICEBUS
from tests.support.connectors import build_message, import_from_source, recover_and_drain
from tests.support.framework_samples import DRAMATIQ, EVENT, build_lambda_record

pytestmark = pytest.mark.slow

HEADERS_ATTRIBUTE = "NServiceBus.AmazonSQS.Headers"
any_form = pytest.mark.parametrize("is_wrapped", [False, True], ids=["unwrapped", "still wrapped"])


def send(sqs, body, attributes=None, *, url=None, **request):
    typed = {name: {"DataType": "String", "StringValue": value} for name, value in (attributes or {}).items()}
    sqs.client.send_message(QueueUrl=url or sqs.dead_letter_url, MessageBody=body, MessageAttributes=typed, **request)


def add_letter(sqs, body, attributes=None, *, is_wrapped=False):
    """Import a message, or store it as it is, like an import from a file."""
    if is_wrapped:
        message = build_message(body=body.encode(), headers=attributes or {}, type=sqs.queue, destination=sqs.queue)
        store_messages(get_connector("source"), [message])
    else:
        send(sqs, body, attributes)
        import_from_source()
    return DeadLetter.objects.get()


def recover(sqs, letter, user):
    """Return the body and the attributes that the consumer gets."""
    recover_and_drain(letter, user)
    (message,) = sqs.consume()
    return message["Body"], {name: item["StringValue"] for name, item in message["MessageAttributes"].items()}


def replace_text(letter, user, old, new):
    draft = edit.get_draft(dead_letter_id=letter.pk, user=user)
    text = draft.text.replace(old, new)
    edit.edit_payload(dead_letter_id=letter.pk, user=user, text=text, reason="x", row_version=draft.row_version)


def assert_reopened():
    assert [(each.occurrence_count, each.recovery_status) for each in import_from_source()] == [
        (2, RecoveryStatus.PENDING)
    ]


@any_form
@pytest.mark.parametrize("via", ["sqs", "sns", "eventbridge"])
def test_recovery_of_a_lambda_record_sends_the_exact_event(sqs, lea, via, is_wrapped):
    letter = add_letter(sqs, build_lambda_record(via=via), is_wrapped=is_wrapped)

    assert recover(sqs, letter, lea)[0] == EVENT


@any_form
def test_edited_lambda_event_is_sent(sqs, lea, is_wrapped):
    letter = add_letter(sqs, build_lambda_record('{"coupon": "old"}'), is_wrapped=is_wrapped)

    replace_text(letter, lea, '"old"', '"new"')

    assert json.loads(recover(sqs, letter, lea)[0]) == {"coupon": "new"}


def test_lambda_event_that_fails_in_its_queue_reopens_the_letter(sqs, lea):
    letter = add_letter(sqs, build_lambda_record())
    assert (letter.error_text, letter.failure_detail["detail"]) == (
        "ValueError: no such card",
        {"responsePayload": {"requestId": "r1"}},
    )

    recover_and_drain(letter, lea)
    sqs.fail_redelivered()

    assert_reopened()


def test_lambda_event_that_is_itself_a_record_is_unpacked_once(sqs, lea):
    letter = add_letter(sqs, build_lambda_record(build_lambda_record()))

    assert recover(sqs, letter, lea)[0] == build_lambda_record()


def test_lambda_record_that_failed_in_a_consumer_of_records_stays_whole():
    body = build_lambda_record().encode()  # moto does not set this attribute.

    assert envelopes.unpack(body, {}, {"DeadLetterQueueSourceArn": "arn:aws:sqs:eu-west-1:1:failures"}).body == body


def test_lambda_record_of_a_stream_cannot_be_recovered(sqs):
    letter = add_letter(sqs, build_lambda_record(None))

    assert (letter.destination, letter.unrecoverable_reason) == (None, envelopes.NO_EVENT_REASON)


def test_old_lambda_record_of_a_stream_is_not_sent(sqs, lea):
    letter = recover_and_drain(add_letter(sqs, build_lambda_record(None), is_wrapped=True), lea)

    assert letter.recovery_status == RecoveryStatus.HELD
    assert sqs.consume() == []


EVENTBRIDGE_ATTRIBUTES = {
    "RULE_ARN": "arn:aws:events:eu-west-1:1:rule/orders",
    "TARGET_ARN": "arn:aws:sqs:eu-west-1:1:orders",
    "ERROR_CODE": "NO_PERMISSIONS",
    "ERROR_MESSAGE": "Access is denied.",
    "EXHAUSTED_RETRY_CONDITION": "MaximumRetryAttempts",
    "RETRY_ATTEMPTS": "3",
}
LAMBDA_ATTRIBUTES = {"RequestID": "r1", "ErrorCode": "200", "ErrorMessage": "Access is denied."}


@pytest.mark.parametrize("added", [EVENTBRIDGE_ATTRIBUTES, LAMBDA_ATTRIBUTES], ids=["EventBridge", "Lambda"])
def test_recovery_omits_the_attributes_that_aws_added(sqs, lea, added):
    own = {f"own{number}": "x" for number in range(10 - len(added))}
    letter = add_letter(sqs, EVENT, added | own)

    _body, attributes = recover(sqs, letter, lea)

    assert attributes.keys() == {*own, TOKEN_HEADER}
    assert not set(NO_ROOM_WARNINGS) & {(warning.code, warning.text) for warning in letter.get_warning_details()}


def test_second_failure_of_an_eventbridge_event_does_not_repeat_the_first_error(sqs, lea):
    recover_and_drain(add_letter(sqs, EVENT, EVENTBRIDGE_ATTRIBUTES), lea)
    sqs.fail_redelivered()

    assert_reopened()
    assert Occurrence.objects.filter(error_text__contains="NO_PERMISSIONS").count() == 1


def test_recovery_keeps_an_applications_attribute_whose_name_aws_also_uses(sqs, lea):
    letter = add_letter(sqs, EVENT, {"RequestID": "r1"})

    assert recover(sqs, letter, lea)[1]["RequestID"] == "r1"


@pytest.mark.parametrize("is_truncated", ["false", "true"])
def test_request_that_eventbridge_scheduler_recorded_is_not_sent(sqs, lea, is_truncated):
    request = json.dumps({"MessageBody": EVENT, "QueueUrl": sqs.url})
    attributes = {
        "ERROR_CODE": "AccessDenied",
        "ERROR_MESSAGE": "Access is denied.",
        "IS_PAYLOAD_TRUNCATED": is_truncated,
        "SCHEDULE_ARN": "arn:aws:scheduler:eu-west-1:1:schedule/default/orders",
        "TARGET_ARN": "arn:aws:scheduler:::aws-sdk:sqs:sendMessage",
    }
    stored = recover_and_drain(add_letter(sqs, request, attributes, is_wrapped=True), lea)
    send(sqs, request, attributes)
    (imported,) = [letter for letter in import_from_source() if letter != stored]

    assert sqs.consume() == []
    assert stored.recovery_status == RecoveryStatus.HELD
    assert imported.unrecoverable_reason == envelopes.SCHEDULER_REASON
    assert imported.error_text == "AccessDenied: Access is denied."


def encode(fields):
    return b64encode(json.dumps(fields).encode()).decode()


@any_form
def test_dramatiq_message_starts_afresh(sqs, lea, is_wrapped):
    body, attributes = recover(sqs, add_letter(sqs, encode(DRAMATIQ), is_wrapped=is_wrapped), lea)

    sent = json.loads(b64decode(body))
    assert sent["message_timestamp"] > DRAMATIQ["message_timestamp"]
    assert sent | {"message_timestamp": 1} == DRAMATIQ | {"options": {"max_retries": 2, **attributes}}


def reroute_dramatiq_message(destination):
    fields = {"id": uuid4(), "type": "charge", "token": "t", "identity": None, "headers": {}, "properties": {}}
    return envelopes.pack(
        Redelivery(body=encode(DRAMATIQ).encode(), destination=destination, is_edited=False, is_rerouted=True, **fields)
    )


@pytest.mark.parametrize("destination", ["default", "shop_default"])
def test_dramatiq_message_can_be_sent_to_its_own_queue(destination):
    body, _ = reroute_dramatiq_message(destination)

    assert json.loads(b64decode(body))["queue_name"] == "default"


@pytest.mark.parametrize("destination", ["urgent", "nondefault"])
def test_dramatiq_message_is_not_sent_to_another_queue(destination):
    with pytest.raises(Terminal, match="own queue"):
        reroute_dramatiq_message(destination)


def test_edited_dramatiq_message_returns_to_its_letter_without_its_attributes(sqs, lea):
    letter = add_letter(sqs, encode(DRAMATIQ))
    assert (letter.message_type, letter.error_class) == ("charge", "ValueError")
    replace_text(letter, lea, '"a"', '"b"')

    sent = json.loads(b64decode(recover(sqs, letter, lea)[0]))
    send(sqs, encode(sent | {"options": sent["options"] | DRAMATIQ["options"]}))

    assert sent["kwargs"] == {"coupon": "b"}
    assert_reopened()


@pytest.mark.parametrize("source", ["sqs", "sqs_fifo"])
def test_masstransit_message_returns_to_the_queue_that_its_error_queue_names(request, connect, lea, source):
    sqs = request.getfixturevalue(source)
    name = sqs.queue.removesuffix(".fifo") + ("_error.fifo" if sqs.fifo else "_error")
    url = sqs.client.create_queue(QueueName=name, Attributes={"FifoQueue": "true"} if sqs.fifo else {})["QueueUrl"]
    connect(sqs, queues=[name])
    body = json.dumps({"messageType": ["urn:message:Shop:ChargeCard"], "message": {"orderId": 7}})
    fault = {"MT-Reason": "fault", "MT-Fault-Message": "The bank is slow"}

    def fail(attributes):
        ordering = {"MessageGroupId": "g", "MessageDeduplicationId": str(len(attributes))} if sqs.fifo else {}
        send(sqs, body, attributes | fault, url=url, **ordering)

    fail({"tenant": "acme"})
    (letter,) = import_from_source()
    sent, attributes = recover(sqs, letter, lea)
    fail(attributes)

    assert (letter.message_type, letter.error_text, letter.warnings) == ("Shop.ChargeCard", "The bank is slow", None)
    assert (sent, attributes.keys()) == (body, {"tenant", TOKEN_HEADER})
    assert_reopened()


def wrap_for_nservicebus(body, headers, *, has_envelope):
    if has_envelope:
        envelope = {"Headers": headers, "Body": b64encode(body.encode()).decode(), "S3BodyKey": None}
        return json.dumps(envelope), {"NServiceBus.MessageId": "m1"}
    return body, {"NServiceBus.MessageId": "m1", HEADERS_ATTRIBUTE: json.dumps(headers)}


def unwrap_for_nservicebus(body, attributes):
    if HEADERS_ATTRIBUTE in attributes:
        return body, json.loads(attributes[HEADERS_ATTRIBUTE])
    envelope = json.loads(body)
    return b64decode(envelope["Body"]).decode(), envelope["Headers"]


@any_form
@pytest.mark.parametrize("has_envelope", [True, False])
def test_nservicebus_message_is_sent_without_its_failure(sqs, lea, has_envelope, is_wrapped):
    headers = NSERVICEBUS | {"NServiceBus.MessageId": "m1", "NServiceBus.FailedQ": sqs.queue}
    letter = add_letter(sqs, *wrap_for_nservicebus(EVENT, headers, has_envelope=has_envelope), is_wrapped=is_wrapped)

    sent, attributes = recover(sqs, letter, lea)

    body, headers = unwrap_for_nservicebus(sent, attributes)
    assert body == EVENT
    assert (HEADERS_ATTRIBUTE in attributes) == (not has_envelope)
    assert headers.keys() == {"NServiceBus.MessageId", "NServiceBus.EnclosedMessageTypes", TOKEN_HEADER}


@pytest.mark.parametrize("has_envelope", [True, False])
def test_edited_nservicebus_message_has_a_new_id_and_returns_to_its_letter(sqs, lea, has_envelope):
    sqs.create_source_queue(f"{sqs.queue}-other")
    failure = NSERVICEBUS | {"NServiceBus.FailedQ": sqs.queue}
    headers = failure | {"NServiceBus.MessageId": "m1"}
    letter = add_letter(sqs, *wrap_for_nservicebus('{"coupon": "a"}', headers, has_envelope=has_envelope))
    assert (letter.message_type, letter.error_class) == ("Shop.ChargeCard", "System.TimeoutException")
    replace_text(letter, lea, '"a"', '"b"')

    body, headers = unwrap_for_nservicebus(*recover(sqs, letter, lea))
    send(sqs, *wrap_for_nservicebus(body, headers | failure, has_envelope=has_envelope))

    assert (json.loads(body), headers["NServiceBus.MessageId"] == "m1") == ({"coupon": "b"}, False)
    assert_reopened()


@pytest.mark.parametrize(
    ("attributes", "is_listed"),
    [
        ({"MT-Reason": "fault", "MT-Fault-InputAddress": "amazonsqs://host/payouts"}, False),
        ({HEADERS_ATTRIBUTE: json.dumps({"NServiceBus.FailedQ": "payouts"})}, False),
        ({HEADERS_ATTRIBUTE: json.dumps({"NServiceBus.FailedQ": "payouts"})}, True),
    ],
)
def test_queue_that_only_the_message_names_needs_attention(sqs, connect, attributes, is_listed):
    connect(sqs, known_queues=["payouts"] * is_listed)

    letter = add_letter(sqs, "{}", attributes)

    codes = [warning.code for warning in letter.get_warning_details()]
    assert (letter.destination, "route" in codes) == ("payouts", not is_listed)
