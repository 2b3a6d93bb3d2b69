"""A letter stores the reason and the format that its source gave. For version 0.1.0, they are derived once."""

import gzip
import json
from io import BytesIO

import pytest

from deadletters.common.failures.reasons import FailureReason, SourceReason
from deadletters.connectors.importing.records import parse_record
from deadletters.models import DeadLetter
from deadletters.triage.letters.services import retention
from queues import Failure, Terminal
from tests.support.connectors import recover_and_drain
from tests.support.factories import create_letter
from tests.support.protocol import failure

pytestmark = pytest.mark.django_db

OLD_FAILURES = {
    "task_rejected": ("Celery", 5, 1, "celery.exceptions.Reject: ('no', False)"),
    "retry_expired": ("Celery", 5, 2, "The task failed, and its retry expired."),
    "max_retries_exceeded": ("Celery", 5, 4, "celery.exceptions.MaxRetriesExceededError: Can't retry"),
    "failed_after_retries": ("Celery", 5, 4, "KeyError: 'CHF'"),
    "task_raised": ("Celery", 5, 1, "shop.Rejected: TimeLimitExceeded"),
    "soft_time_limit_exceeded": ("Celery", 6, 1, "billiard.exceptions.SoftTimeLimitExceeded: SoftTimeLimitExceeded()"),
    "time_limit_exceeded": ("RabbitMQ", 6, 1, "billiard.exceptions.TimeLimitExceeded: TimeLimitExceeded(1,)"),
    "worker_lost": ("Celery", 6, 1, "billiard.exceptions.WorkerLostError: Worker exited prematurely"),
    "task_interrupted": ("Celery", 6, 1, "The worker cancelled the task, because it shut down or lost its broker."),
    "unregistered_task": ("Celery", 99, 0, "celery.exceptions.NotRegistered: 'shop.charge'"),
    "task_ignored": ("Celery", 99, 1, "The recovered task raised Ignore."),
    "task_revoked": ("Celery", 99, 1, "The recovered task was revoked."),
    "invalid_message": ("Celery", 3, 0, "ValueError: The message is not a Celery task."),
    "rejected": ("RabbitMQ", 17, 1, "A consumer rejected the message in the queue orders."),
    "expired": ("RabbitMQ", 17, 1, "The message expired in the queue orders."),
    "maxlen": ("RabbitMQ", 17, 1, "The message was dropped to keep to the length limit in the queue orders."),
    "delivery_limit": ("RabbitMQ", 18, 1, "The message reached the delivery limit in the queue orders."),
    "max_receives_exceeded": ("Amazon SQS", 17, 3, "The message was moved to the dead-letter queue orders-dlq."),
    "dead_letter_queue": ("RabbitMQ", 17, 0, "System.TimeoutException: Too slow"),
}


def create_old_letter(label, reason, attempts, error, cause="imported", **origin):
    return create_letter(
        source_table="billing",
        cause=cause,
        origin={"label": label, **origin},
        failure_reason=reason,
        attempts_when_dlq=attempts,
        error=f"{error}\nSoftTimeLimitExceeded",
    )


def get_reasons(letter):
    """Return the reasons of a letter and of its occurrences."""
    letter.refresh_from_db()
    return letter.source_reason, [occurrence.source_reason for occurrence in letter.occurrences.order_by("number")]


def test_each_failure_keeps_its_own_reason(memory, lead):
    memory.add(identity="1", reason=SourceReason.EXPIRED)
    letter = memory.add(identity="1", failure_id="2", reason=SourceReason.WORKER_LOST)
    assert (letter.source_reason, letter.failure_reason) == ("worker_lost", FailureReason.LEASE_EXPIRED)

    memory.error = Terminal("There is no such queue.")
    recover_and_drain(letter, lead)

    assert get_reasons(letter) == ("worker_lost", ["expired", "worker_lost"])


def test_label_and_error_text_decide_nothing(memory):
    letter = memory.add(label="Celery", reason=6, failure=Failure(message="WorkerLostError"), imported_from="queue")

    assert (letter.source_reason, letter.is_celery_task, letter.worker_name) == (None, False, "")


@pytest.mark.parametrize(("name", "reason"), [("task_raised", "task_raised"), ("newer", 5), (None, 5)])
def test_record_has_only_the_reason_that_it_states(name, reason):
    fields = {"error": "Reject: no", "reason": 5, "properties": {"deadletters": {}}}

    message = parse_record(failure(**fields, message_format="celery", source_reason=name))

    assert (message.reason, message.message_format) == (reason, "celery")


@pytest.mark.parametrize(("is_old", "reason"), [(True, "worker_lost"), (False, None)])
def test_only_the_letters_of_an_older_archive_are_completed(sql, lead, is_old, reason):
    letter, other = (create_old_letter(*OLD_FAILURES["worker_lost"]) for _ in range(2))
    (row,) = sql(f"SELECT line FROM deadletters_archive_letters('{{{letter.pk}}}', 2)")
    line = json.loads(row["line"])
    if is_old:
        del line["wh_dead_letters"][0]["source_reason"], line["deadletters_occurrences"][0]["source_reason"]
    DeadLetter.objects.filter(pk=letter.pk).delete()

    retention.restore_archive(BytesIO(gzip.compress(json.dumps(line).encode())), user=lead)

    assert get_reasons(letter) == (reason, [reason])
    assert letter.is_celery_task == is_old
    assert get_reasons(other) == (None, [None])
