"""A recovery that cannot be sent or run leaves the letter's failure as it was."""

import json
from datetime import timedelta
from uuid import uuid4

import pytest
from django.utils import timezone

from deadletters.lifecycle import Decision
from deadletters.models import DeadLetter, RecoveryPolicy, RecoveryStatus
from deadletters.policies.decisions import decide
from queues.db import fetch_value
from queues.models import OutboxMessage
from tests.support.factories import create_user
from tests.support.protocol import RemoteWorker, acknowledgement, receipt

pytestmark = pytest.mark.django_db

TEXT = "Choose another queue."
FAILURE = ("error_text", "error_fingerprint", "cause", "source_reason", "dead_lettered_at", "occurrence_count")
REPORTS = {
    "by the publisher": lambda recovery: [acknowledgement(recovery, "refused", error=TEXT)],
    "after publishing": lambda recovery: [acknowledgement(recovery), refusal(recovery)],
    "before the acknowledgement": lambda recovery: [refusal(recovery), acknowledgement(recovery), refusal(recovery)],
}


@pytest.fixture
def worker():
    return RemoteWorker()


def refusal(recovery, text=TEXT):
    return {"record_id": uuid4().hex, "kind": "refusal", "token": recovery["token"], "code": "changed", "text": text}


def claim(worker, letter):
    assert fetch_value("SELECT recover_dead_letter(%s, 'test')", [letter.pk]) == "sent"
    (recovery,) = worker.claim()
    return recovery


@pytest.mark.parametrize("report", REPORTS)
def test_refused_letter_keeps_its_failure_and_waits_for_an_operator(worker, report):
    RecoveryPolicy.objects.create(name="All", source="billing", cause="imported", is_automatic=True, max_recoveries=5)
    letter = worker.fail(source_reason="task_raised")
    before = DeadLetter.objects.values(*FAILURE).get()

    for record in REPORTS[report](claim(worker, letter)):
        assert worker.send(record) == ["stored"]

    letter.refresh_from_db()
    assert DeadLetter.objects.values(*FAILURE).get() == before
    assert (letter.recovery_status, letter.refusal, letter.get_warnings()) == (RecoveryStatus.PENDING, TEXT, [])
    assert (letter.next_recovery_at, OutboxMessage.objects.count()) == (None, 0)
    assert decide([letter.pk], now=timezone.now() + timedelta(days=2))[letter.pk].decision is Decision.REFUSED
    assert fetch_value("SELECT recover_dead_letter(%s, 'test', true)", [letter.pk]) == "refused"

    letter = worker.fail(token=claim(worker, letter)["token"])
    assert (letter.refusal, letter.next_recovery_at is None) == ("", False)


def test_refusal_of_an_earlier_recovery_another_source_or_a_finished_task_changes_nothing(worker):
    letter = worker.fail()
    first = claim(worker, letter)
    worker.send(acknowledgement(first, "refused"))
    second = claim(worker, letter)

    worker.send(refusal(first))
    RemoteWorker("shipping").send(refusal(second))
    assert DeadLetter.objects.get().recovery_status == RecoveryStatus.RECOVERING
    worker.send(receipt(second["token"]), refusal(second))
    assert DeadLetter.objects.get().recovery_status == RecoveryStatus.RECOVERED


def test_page_shows_the_refusal_without_secrets(worker, client):
    secret = uuid4().hex
    letter = worker.fail(body=json.dumps({"password": secret}))
    recovery = claim(worker, letter)
    records = [refusal(recovery, 5), refusal(recovery, f"{TEXT} \0 {secret} {recovery['token']}")]
    assert worker.send(*records) == ["refused", "stored"]
    client.force_login(create_user("lea", "Leads"))

    page = client.get(letter.get_absolute_url()).text

    assert [text in page for text in (TEXT, "KeyError", secret, recovery["token"])] == [True, True, False, False]
