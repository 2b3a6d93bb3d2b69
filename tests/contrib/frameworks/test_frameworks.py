"""The readers of frameworks, apart from any broker. `test_rabbitmq_headers.py` has the samples of .NET and Spring."""

import json

import pytest

from deadletters.contents.payloads.json_objects import split_object
from deadletters.contrib.frameworks import dramatiq, get_message_type, read_report
from tests.support.error_texts import get_fingerprint
from tests.support.framework_samples import DRAMATIQ, TRACEBACK, build_lambda_record

CHAINED = f"{TRACEBACK.replace('ValueError', 'KeyError')}\nDuring handling, another exception occurred:\n\n{TRACEBACK}"


@pytest.mark.parametrize("traceback", [TRACEBACK, CHAINED])
def test_dramatiq_gives_the_actor_and_the_last_exception(traceback):
    body = json.dumps(DRAMATIQ | {"options": {"retries": 2, "traceback": traceback}})

    report = read_report({}, body.encode())

    assert (report.type, report.attempts, report.failure.message) == ("charge", 3, "ValueError: no such card")
    assert report.failure.trace == traceback.rstrip()


def test_dramatiq_recovery_keeps_the_text_of_the_arguments():
    arguments = '[1.10, NaN, 1e400,  "\\ud800é"]'
    body = json.dumps(DRAMATIQ).replace("[7]", arguments).encode()

    restarted = dramatiq.parse_message(body).restart("token")

    assert split_object(restarted.decode())["args"] == arguments


def test_spring_cloud_stream_on_kafka_has_headers_of_bytes():
    headers = {"x-exception-fqcn": b"shop.CardException", "x-exception-message": b"Expired", "ce_type": b"Charge"}

    report = read_report(headers, b"")

    assert (get_fingerprint(report.failure.text).title, report.type) == ("CardException", "Charge")
    assert get_message_type(headers) == "Charge"


@pytest.mark.parametrize("body", [b"", b"\xff", b'{"actor_name": "Ann", "action": "login"}', b'["requestContext"]'])
def test_other_message_has_no_report(body):
    assert read_report({"type": "Charge"}, body) is None


@pytest.mark.parametrize("value", [None, True, -1, "", "\ud800", "9" * 5_000, [], [[]], {}, {"retries": "x"}])
def test_malformed_fields_are_tolerated(value):
    envelope = {"messageType": ["urn:message:Shop:Charge"]}
    for headers, fields in (({}, DRAMATIQ), ({}, json.loads(build_lambda_record())), ({"MT-Reason": "x"}, envelope)):
        for name in fields:
            report = read_report(headers, json.dumps(fields | {name: value}).encode())

            assert report is None or isinstance(report.type, str)


def test_deep_nesting_is_tolerated():
    for depth in (*range(850, 1_010), 100_000):
        options = f'{{"max_retries": {"[" * depth}{"]" * depth}}}'
        body = json.dumps(DRAMATIQ | {"options": "OPTIONS"}).replace('"OPTIONS"', options).encode()

        message = dramatiq.parse_message(body)

        assert message is None or b"max_retries" in message.without_attempts()
