"""A Celery task that a worker and a broker both report has one letter."""

import json
import zlib
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import replace
from threading import Barrier
from uuid import uuid4

import pytest
from django.db import connections
from django.utils import timezone

from deadletters.client.messaging.messages import restart_task
from deadletters.common.diagnostics.stored import Diagnostics, LogLine
from deadletters.common.failures.reasons import SourceReason
from deadletters.connectors import Batch, SourceKind
from deadletters.connectors.importing.evidence import SUCCESS_WARNING
from deadletters.connectors.importing.importer import store_batch
from deadletters.connectors.importing.storage import store_messages
from deadletters.connectors.registry import get_connectors
from deadletters.groups.refingerprint import update_groups
from deadletters.letters.services import edit, purge_letters
from deadletters.models import DeadLetter, FailureGroup, LegalHold, RecoveryStatus, SubjectRule
from queues import Failure, Subject
from tests.support.connectors import build_message, recover_and_drain
from tests.support.unrelated import own

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("unrelated_rows")]

ERROR = Failure(message="ValueError: no such order", subjects=(Subject("order", "42"),))
ORDERS = pytest.mark.parametrize("order", [("worker", "queue"), ("queue", "worker")])


@pytest.fixture(autouse=True)
def connectors(settings):
    config = {"BACKEND": "tests.support.connectors.MemoryConnector"}
    settings.DEADLETTERS = {"CONNECTORS": {"worker": config, "queue": config}}
    get_connectors()["worker"].kind = SourceKind.WORKER
    return get_connectors()


def build_report(side, task_id="1", args=1, token=None, **fields):
    headers, body = {"task": "shop.charge", "id": task_id}, json.dumps([[args], {}, {}]).encode()
    headers = restart_task(headers) if token else headers
    if side == "worker":
        own = {"type": "shop.charge", "identity": task_id, "failure": ERROR, "warnings": ["Errbacks ran."]}
    else:
        own = {"failure": Failure(message="Rejected"), "warnings": ["No way back."]}
        headers, body = {**headers, "compression": "application/x-gzip"}, zlib.compress(body)
    return build_message(body=body, headers=headers, token=token, failure_id=str(uuid4()), **own | fields)


def report(side, **fields):
    message = build_report(side, **fields)
    store_messages(get_connectors()[side], [message])
    return message


@ORDERS
def test_workers_name_and_parameters_reach_the_letter(order):
    for side in order:
        report(side, imported_from=f"{side}-1", parameters="order_id" if side == "worker" else "")

    letter = own(DeadLetter).get()
    assert json.loads(letter.metadata)["parameters"] == "order_id"
    assert letter.worker_name == "worker-1"


@ORDERS
def test_workers_reason_replaces_that_of_the_broker(order):
    for side in order:
        report(side, reason=SourceReason.TASK_REJECTED if side == "worker" else SourceReason.REJECTED)

    letter = own(DeadLetter).get()
    assert letter.source_reason == letter.occurrences.get().source_reason == "task_rejected"


@ORDERS
def test_workers_log_reaches_the_letter(order):
    diagnostics = Diagnostics(log=[LogLine(timezone.now(), "WARNING", "shop", "Odd price")])
    for side in order:
        report(side, **{"failure": Failure(message="ValueError", diagnostics=diagnostics)} if side == "worker" else {})

    assert own(DeadLetter).get().diagnostics == diagnostics.as_json()


@ORDERS
def test_workers_view_reaches_the_letter(order):
    for side in order:
        message = build_report(side, decoded=[[1]] if side == "worker" else None)
        body = b"pickled" if side == "worker" else zlib.compress(b"pickled")
        store_messages(get_connectors()[side], [replace(message, body=body)])

    assert json.loads(own(DeadLetter).get().envelope)["decoded"] == "[[1]]"


@ORDERS
def test_both_reports_give_one_letter_with_the_workers_error(connectors, order):
    messages = {side: report(side) for side in order}
    for side, message in messages.items():
        store_messages(connectors[side], [message])
    update_groups()

    letter = own(DeadLetter).get()
    assert (letter.source_table, letter.message_type, letter.error_line) == (order[0], "shop.charge", ERROR.message)
    assert (letter.occurrences.get().error_text, letter.subjects.get().id) == (ERROR.text, "42")
    assert bytes(letter.envelope_raw) == messages[order[0]].body
    assert set(letter.get_warnings()) == {"Errbacks ran.", *messages[order[0]].warnings}
    assert FailureGroup.objects.get(open_letters=1).title == "ValueError"


@ORDERS
@pytest.mark.parametrize("owner", ["worker", "queue"])
def test_failed_recovery_is_one_more_occurrence(connectors, lead, owner, order):
    for side in sorted(order, key=lambda side: side != owner):
        report(side)
    letter = recover_and_drain(own(DeadLetter).get(), lead)

    for side in order:
        report(side, token=connectors[owner].redelivered[0].token)

    reopened = own(DeadLetter).get()
    assert (reopened.recovery_status, reopened.error_text) == (RecoveryStatus.PENDING, ERROR.text)
    assert reopened.metadata == letter.metadata
    assert list(letter.occurrences.order_by("number").values_list("outcome", flat=True)) == ["failed_again", None]


@pytest.mark.parametrize("is_edited", [False, True])
def test_late_report_does_not_reopen_a_letter_that_was_recovered_meanwhile(connectors, lead, is_edited):
    late = build_report("queue", failed_at=timezone.now())
    report("worker")
    letter = own(DeadLetter).get()
    if is_edited:
        edit.edit_payload(user=lead, dead_letter_id=letter.pk, text="[[2], {}, {}]", reason="x", row_version=1)
    recover_and_drain(letter, lead)

    store_messages(connectors["queue"], [late, late])

    assert own(DeadLetter).get().recovery_status == RecoveryStatus.REDELIVERED


def test_rejection_that_reaches_the_broker_after_the_recovery_is_paired_once(lead):
    report("worker", is_rejected=True)
    recover_and_drain(own(DeadLetter).get(), lead)

    for status in (RecoveryStatus.REDELIVERED, RecoveryStatus.PENDING):
        report("queue", failed_at=timezone.now())
        assert own(DeadLetter).get().recovery_status == status


def test_task_that_was_sent_again_is_not_taken_for_a_late_report(lead):
    report("worker")
    letter = recover_and_drain(own(DeadLetter).get(), lead)

    report("queue", failed_at=timezone.now())

    reopened = own(DeadLetter).get()
    assert (reopened.recovery_status, reopened.metadata) == (RecoveryStatus.PENDING, letter.metadata)


@ORDERS
@pytest.mark.parametrize("difference", [{"task_id": "2"}, {"args": 2}, {"destination": "billing"}])
def test_different_tasks_are_never_merged(order, difference):
    report(order[0])
    report(order[1], **difference)
    assert own(DeadLetter).count() == 2

    report(order[1])
    report(order[0], **difference)
    assert list(own(DeadLetter).values_list("error_text", "occurrence_count")) == [(ERROR.text, 1)] * 2


def test_protocol_1_task_in_a_queue_with_another_name_is_paired(connectors):
    body = json.dumps({"task": "shop.charge", "id": "1", "args": [], "kwargs": {}}).encode()
    fields = {"body": body, "headers": {}, "properties": {"content_type": "application/json"}}

    store_messages(connectors["queue"], [build_message(destination="prod-orders", consumer_queue="orders", **fields)])
    store_messages(connectors["worker"], [replace(build_report("worker"), **fields)])

    assert own(DeadLetter).get().destination == "prod-orders"


@pytest.mark.parametrize("is_success_first", [False, True])
def test_success_in_a_worker_warns_on_the_brokers_letter(connectors, is_success_first):
    steps = [lambda: report("queue"), lambda: store_batch(connectors["worker"], Batch(successes=["1"]))]

    for step in reversed(steps) if is_success_first else steps:
        step()

    assert SUCCESS_WARNING.text in own(DeadLetter).get().get_warnings()


@pytest.mark.django_db(transaction=True)
def test_concurrent_reports_give_one_letter(connectors):
    barrier = Barrier(2, timeout=60)

    def store(side):
        with closing(connections["default"]):
            for number in range(10):
                barrier.wait()
                report(side, task_id=str(number))

    with ThreadPoolExecutor() as pool:
        list(pool.map(store, connectors))

    assert list(own(DeadLetter).values_list("error_text", "occurrence_count")) == [(ERROR.text, 1)] * 10


def test_legal_hold_on_the_group_of_the_brokers_error_outlasts_the_workers_report(lead):
    report("queue")
    update_groups()
    LegalHold.objects.create(group_id=own(FailureGroup).get().pk, reason="lawsuit", placed_by="lea")

    report("worker")

    assert purge_letters(user=lead, dead_letter_ids=[own(DeadLetter).get().pk], reason="x").purged == 0


def test_argument_stops_being_a_subject_when_the_worker_names_it_as_a_secret():
    SubjectRule.objects.create(subject_type="first", expression="args[0]")
    report("queue", args="hunter2")
    subjects = own(DeadLetter).get().subjects.filter(type="first")
    assert subjects.exists()

    report("worker", args="hunter2", parameters="password")

    assert not subjects.exists()


def test_late_report_of_an_earlier_failure_does_not_replace_the_latest_error(connectors, lead):
    report("queue")
    letter = recover_and_drain(own(DeadLetter).get(), lead)
    report("worker", token=connectors["queue"].redelivered[0].token, failure=Failure(message="KeyError: price"))

    report("worker")

    letter.refresh_from_db()
    assert letter.occurrences.get(number=1).error_text == ERROR.text
    assert letter.error_line == "KeyError: price"
