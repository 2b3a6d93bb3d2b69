"""A letter stores the reason and the format that its source gave."""

import pytest

from deadletters.common.failures.reasons import FailureReason, SourceReason
from deadletters.connectors.importing.records import parse_record
from queues import Failure, Terminal
from tests.support.connectors import recover_and_drain
from tests.support.protocol import failure

pytestmark = pytest.mark.django_db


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
