"""Letters that version 0.3.0 has imported get the warnings that an import now gives."""

from importlib import import_module

import pytest
from django.db import connection
from django.utils import timezone

from deadletters.common.failures.failure import Failure
from deadletters.connectors.base import Route
from deadletters.models import DeadLetter, RecoveryStatus
from tests.support.connectors import configure_memory_connector

pytestmark = pytest.mark.django_db

migration = import_module("deadletters.migrations.0060_silence_warnings")

REJECTED = {"queue": "orders", "reason": "rejected"}
DELAYED = {"queue": "orders.retry", "reason": "expired"}


def migrate(letter):
    migration.add_warnings(connection)
    migration.add_warnings(connection)  # As after a rollback.
    return DeadLetter.objects.get(pk=letter.pk)


def add_letter(settings, config=None, **fields):
    defaults = {"label": "RabbitMQ", "route": Route(configured="orders")}
    return configure_memory_connector(settings, config).add(**defaults | fields)


@pytest.mark.parametrize(
    ("fields", "codes"),
    [
        ({}, ["may_not_return"]),
        ({"headers": {"x-death": [DELAYED, REJECTED]}}, ["may_not_return"]),
        ({"headers": {"x-death": [REJECTED]}}, []),
        ({"headers": {"NServiceBus.FailedQ": "orders"}}, []),
        ({"label": "Amazon SQS", "properties": {"ApproximateReceiveCount": "4"}}, []),
        ({"label": "Amazon SQS", "properties": {"ApproximateReceiveCount": "1"}}, ["may_not_return"]),
        (
            {"label": "Amazon SQS", "warnings": [("has_copy", "This message has no room for a token.")]},
            ["has_copy", "may_not_return"],
        ),
        ({"label": "Celery", "route": None}, []),
    ],
)
def test_letter_without_evidence_of_a_way_back_gets_a_warning(settings, fields, codes):
    letter = migrate(add_letter(settings, **fields))

    assert [warning.code for warning in letter.get_warning_details()] == codes


def test_warning_is_a_notice_in_a_source_with_receipts(settings):
    letter = migrate(add_letter(settings, {"RECEIPTS": True}))

    assert [warning.warning_class for warning in letter.get_warning_details()] == ["notice"]


def test_recovered_letter_does_not_change(settings):
    letter = add_letter(settings)
    DeadLetter.objects.update(recovery_status=RecoveryStatus.RECOVERED, recovered_at=timezone.now())

    assert migrate(letter).warnings is None


@pytest.mark.parametrize(("origin", "destination"), [({}, None), ({"original_topic": "orders"}, "orders")])
def test_tombstone_without_a_failure_loses_its_destination(settings, origin, destination):
    failure = Failure(message="A record without an error was found in orders-dlt.")
    letter = add_letter(settings, label="Kafka", properties={"is_tombstone": True, **origin}, failure=failure)

    assert migrate(letter).destination == destination
