"""Runs whose tasks log an error and return."""

from datetime import timedelta

import pytest
from django.db.models.functions import Now

from deadletters.base.filters import LetterFilter
from deadletters.base.filters.selection import Matching
from deadletters.client.hooks.outcomes import RECOVERY_LOGGED_WARNING
from deadletters.client.messaging.messages import WORKFLOW_SENT_HEADER
from deadletters.common import typed_json
from deadletters.common.failures.warnings import CAUGHT_WARNING, WORKFLOW_SENT_WARNING
from deadletters.models import DeadLetter, RecoveryItem, RecoveryRun, RecoveryStatus
from deadletters.recovery import services
from deadletters.recovery.dispatcher import dispatch_runs
from deadletters.recovery.plan import Plan
from tests.support.budgets import AMPLE_SECONDS
from tests.support.html import select
from tests.support.protocol import RemoteWorker, acknowledgement, failure, with_warnings
from tests.support.runs import start_run

LETTERS = Matching(filters=LetterFilter(type="billing.charge"))
NOT_OPTED_IN = {
    "source_reason": "recovery_logged_error",
    **with_warnings(RECOVERY_LOGGED_WARNING),
    "error": "OSError",
}
OPTED_IN = {"source_reason": "error_logged", **with_warnings(CAUGHT_WARNING, WORKFLOW_SENT_WARNING)}
EXCEPTION = {"source_reason": "exception_logged", **with_warnings(CAUGHT_WARNING), "error": "OSError"}


@pytest.fixture
def worker(db):
    return RemoteWorker()


def fail_recoveries(worker, **fields):
    """Let the run take its next step, fail the recoveries that it sends, and return them."""
    RecoveryRun.objects.exclude(next_canary_at=None).update(next_canary_at=Now())
    RecoveryItem.objects.filter(state__startswith="failed").update(ended_at=Now() - timedelta(minutes=10))
    dispatch_runs(AMPLE_SECONDS)
    recoveries = worker.claim()
    for recovery in recoveries:
        worker.send(acknowledgement(recovery), failure(id=recovery["id"], token=recovery["token"], **fields))
    return recoveries


@pytest.mark.parametrize(
    ("fields", "status"),
    [
        (NOT_OPTED_IN, RecoveryStatus.HELD),
        (OPTED_IN, RecoveryStatus.PENDING),
        (EXCEPTION, RecoveryStatus.PENDING),
    ],
)
def test_a_logged_error_fails_the_canary(worker, operator, fields, status):
    worker.fail(id="a"), worker.fail(id="b")
    start_run(operator, LETTERS, Plan(canary=1))

    assert [len(fail_recoveries(worker, **fields)) for _ in range(2)] == [1, 0]
    assert RecoveryRun.objects.get().stop_reason == "canary_failed"
    assert DeadLetter.objects.get(occurrence_count=2).recovery_status == status


@pytest.mark.parametrize(("include_held", "sent"), [(False, 0), (True, 1)])
def test_the_next_run_sends_a_held_task_only_if_it_includes_held_letters(page, worker, operator, include_held, sent):
    worker.fail()
    start_run(operator, LETTERS)
    fail_recoveries(worker, **NOT_OPTED_IN)
    preview = page.get(RecoveryRun.objects.get(pk=services.prepare(user=operator, scope=LETTERS)).get_absolute_url())
    worker.fail(id="other")

    start_run(operator, LETTERS, Plan(include_held=include_held))

    assert sum(recovery["id"] != "other" for recovery in fail_recoveries(worker, **NOT_OPTED_IN)) == sent
    assert select(preview, "#start input[name=include_held]")


@pytest.mark.parametrize("unusual", [{}, {"$tenant": "a", "\0": 1}])
def test_a_letter_remembers_that_its_workflow_has_continued(worker, operator, unusual):
    headers = {"task": "billing.charge", "id": "task-1", **unusual}
    marked = {**headers, WORKFLOW_SENT_HEADER: "task-1"}
    worker.fail(headers=typed_json.encode(headers))
    start_run(operator, LETTERS)
    fail_recoveries(worker, headers=typed_json.encode(marked), **OPTED_IN)
    worker.fail(headers=typed_json.encode(headers))  # Another delivery of the original.

    start_run(operator, LETTERS)
    (recovery,) = fail_recoveries(worker)

    assert typed_json.decode(recovery["headers"]) == marked


@pytest.mark.parametrize(("task_id", "is_shown"), [("task-1", True), ("copied-from-its-parent", False)])
def test_the_page_says_that_the_workflow_has_continued(client, worker, operator, task_id, is_shown):
    letter = worker.fail(headers={"task": "billing.charge", "id": "task-1", WORKFLOW_SENT_HEADER: task_id})
    client.force_login(operator)

    assert bool(select(client.get(letter.get_absolute_url()), "[data-workflow-sent]")) == is_shown
