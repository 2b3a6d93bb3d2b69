"""Which errors of Celery tasks count as outages, and so do not page at once."""

import pytest

from deadletters.connectors.celery.task_counts import add_counts
from deadletters.models import DeadLetter
from tests.contrib.alerts.week import HOUR
from tests.support.failing_tasks import RAISED, ShopWorker, get_decision


def fail_tasks(error, **fields):
    worker = ShopWorker()
    for task_id in "abc":
        worker.fail_task(task_id, RAISED | fields, error=error)


def report_success():
    add_counts("shop", {"mail.send": {"succeeded": 1}})


@pytest.mark.parametrize(
    "error",
    [
        "ConnectionResetError: [Errno 104] Connection reset by peer",
        "TimeoutError: timed out",
        "OSError: [Errno 113] No route to host",
        "requests.exceptions.ReadTimeout: Read timed out.",
        "redis.exceptions.ConnectionError: Connection closed by server.",
        "botocore.exceptions.EndpointConnectionError: Could not connect to the endpoint URL",
    ],
)
def test_brief_outage_does_not_page_and_is_not_recovered(timeline, error):
    fail_tasks(error)

    timeline.run(2 * HOUR, report_success, step=HOUR)

    assert timeline.get_titles()
    assert timeline.get_pages() == []
    assert get_decision(DeadLetter.objects.first()).needs_attention


def test_outage_without_a_success_pages_after_an_hour(timeline):
    report_success()
    fail_tasks("ConnectionRefusedError: [Errno 111] Connection refused")

    timeline.run(2 * HOUR, step=40)

    assert timeline.get_pages() == [(80, "trigger")]


@pytest.mark.parametrize(
    ("error", "reason"),
    [
        ("billiard.exceptions.SoftTimeLimitExceeded: SoftTimeLimitExceeded()", "soft_time_limit_exceeded"),
        ("TimeoutError: timed out", "time_limit_exceeded"),
        ("celery.exceptions.TimeoutError: The operation timed out.", "task_raised"),
        ("django.db.utils.OperationalError: (1054, 'Unknown column')", "task_raised"),
        ("tarfile.ReadError: not a gzip file", "task_raised"),
    ],
)
def test_time_limits_and_bugs_page_at_once(timeline, error, reason):
    fail_tasks(error, source_reason=reason)

    timeline.run(1, report_success)

    assert timeline.get_pages() == [(0, "trigger")]
