"""Reading failures from the headers of RabbitMQ, MassTransit, NServiceBus and Spring."""

from datetime import UTC, datetime

import pytest

from deadletters.common.redelivery import remove_failure_headers
from deadletters.contents.errors.fingerprints import compute_fingerprint
from deadletters.contrib.frameworks import get_message_type
from deadletters.contrib.rabbitmq import headers as rabbitmq_headers

TIME = datetime(2030, 1, 2, 3, 4, 5, tzinfo=UTC)
X_DEATH = [
    {"queue": "orders.wait", "reason": "expired", "count": 2},
    {"queue": "orders", "reason": "rejected", "count": 3, "time": TIME.replace(tzinfo=None)},
]
MASSTRANSIT = {
    "MT-Reason": "fault",
    "MT-Fault-ExceptionType": "System.TimeoutException",
    "MT-Fault-Message": "The bank is slow",
    "MT-Fault-StackTrace": "at Shop.Payments.Charge() in /src/Payments.cs:line 9",
    "MT-Fault-MessageType": "Shop.ChargeCard",
    "MT-Fault-InputAddress": "rabbitmq://broker/shop/orders?bind=true",
    "MT-Fault-Timestamp": "2030-01-02T03:04:05.0000000Z",
    "x-death": [{"queue": "unrelated", "reason": "expired"}],
}
NSERVICEBUS = {
    "NServiceBus.FailedQ": "orders",
    "NServiceBus.EnclosedMessageTypes": "Shop.ChargeCard, Shop, Version=1.0.0.0;Shop.ICommand",
    "NServiceBus.ExceptionInfo.ExceptionType": "System.TimeoutException",
    "NServiceBus.ExceptionInfo.Message": "The bank is slow",
    "NServiceBus.ExceptionInfo.StackTrace": "System.TimeoutException: The bank is slow\n   at Shop.Payments.Charge()",
    "NServiceBus.TimeOfFailure": "2030-01-02 03:04:05:000000 Z",
    "NServiceBus.Retries": "3",
}
SPRING = {
    "__TypeId__": "Shop.ChargeCard",
    "x-exception-message": "The bank is slow",
    "x-exception-stacktrace": b"shop.TimeoutException: The bank is slow\n\tat shop.Payments.Charge(Payments.java:9)",
    "x-original-exchange": "",
    "x-original-routingKey": "orders",
}


def diagnose(headers, queue):
    return rabbitmq_headers.diagnose(headers, queue, {"orders": 0, "busy.retry": 1}.get, ["other.dlq"])


@pytest.mark.parametrize(
    ("headers", "failed_at"),
    [(MASSTRANSIT, TIME), (NSERVICEBUS, TIME), (SPRING, None)],
    ids=["masstransit", "nservicebus", "spring"],
)
def test_framework_headers_give_the_error_its_location_and_the_queue(headers, failed_at):
    diagnosis = diagnose(headers, "errors")

    fingerprint = compute_fingerprint(diagnosis.failure.text, cause="imported", reason=17)
    assert (fingerprint.title, fingerprint.message) == ("TimeoutException", "The bank is slow")
    assert "Payments.Charge" in fingerprint.location
    assert (diagnosis.queue, diagnosis.failed_at) == ("orders", failed_at)
    assert get_message_type(headers) == "Shop.ChargeCard"


def test_delay_queue_of_a_retry_loop_is_not_taken_for_the_origin():
    diagnosis = diagnose({"x-death": X_DEATH}, "errors")

    assert (diagnosis.queue, diagnosis.attempts, diagnosis.failed_at) == ("orders", 3, TIME)


@pytest.mark.parametrize(
    ("deaths", "queue", "is_doubtful"),
    [
        ([("orders", "rejected", 1), ("old", "rejected", 1)], "orders", False),
        ([("other.dlq", "expired", 1), ("orders", "rejected", 1)], "orders", False),
        ([("orders", "maxlen", 1)], "orders", False),
        ([("busy.retry", "expired", 1), ("orders", "rejected", 1)], "busy.retry", False),
        ([("orders.5s", "expired", 1), ("orders", "rejected", 1)], "orders", True),
        ([("orders", "expired", 1)], "orders", True),
        ([("orders.5s", "expired", 2)], "", False),
        ([("orders.retry", "expired", 1)], "", False),
    ],
)
def test_origin_is_certain_doubtful_or_unknown(deaths, queue, is_doubtful):
    entries = [dict(zip(("queue", "reason", "count"), death, strict=True)) for death in deaths]

    diagnosis = diagnose({"x-death": entries}, "errors")

    assert (diagnosis.queue, bool(diagnosis.doubt)) == (queue, is_doubtful)


def test_masstransit_falls_back_to_the_name_of_its_error_queue():
    assert diagnose({"MT-Reason": "dead-letter"}, "orders_skipped").queue == "orders"


def test_routing_key_is_not_taken_for_a_queue():
    assert diagnose({**SPRING, "x-original-exchange": "shop"}, "errors").queue == ""
    assert diagnose({**SPRING, "x-original-routingKey": "order.created"}, "errors").queue == ""


def test_only_the_record_of_failures_is_removed_for_redelivery():
    kept = remove_failure_headers({**MASSTRANSIT, **NSERVICEBUS, **SPRING, "x-original-url": "/"})

    assert kept.keys() == {"NServiceBus.EnclosedMessageTypes", "__TypeId__", "x-original-url"}


@pytest.mark.parametrize("value", [None, 7, "", "//[", b"\xff", [], [7], [{name: [] for name in X_DEATH[1]}], {}])
def test_malformed_headers_are_tolerated(value):
    for headers in (MASSTRANSIT, NSERVICEBUS, SPRING, {"x-death": X_DEATH}):
        for name in headers:
            assert isinstance(diagnose({**headers, name: value}, "errors").queue, str)
            assert isinstance(get_message_type({**headers, name: value}), str)


@pytest.mark.parametrize("reason", ["rejected", "expired", "maxlen", "delivery_limit"])
def test_reason_is_that_of_rabbitmq(reason):
    assert diagnose({"x-death": [{"queue": "orders", "reason": reason}]}, "dead").reason == reason


@pytest.mark.parametrize("headers", [{}, MASSTRANSIT, {"x-death": [{"queue": "orders", "reason": "worker_lost"}]}])
def test_any_other_reason_is_only_a_move(headers):
    assert diagnose(headers, "dead").reason == "dead_letter_queue"
