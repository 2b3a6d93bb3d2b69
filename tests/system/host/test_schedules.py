"""With real beat and workers, a schedule whose queue has no worker is reported with that cause."""

import pytest

from tests.support.host_project import read_guide_block
from tests.support.html import get_text
from tests.support.launcher import wait_until

pytestmark = pytest.mark.slow


def read_status(host):
    return get_text(host.evaluate("result = sign_in().get('/dead-letters/queues/schedules/').text"), "[data-status]")


@pytest.mark.parametrize(
    "scheduler",
    [pytest.param("celery.beat", marks=pytest.mark.essential, id="file"), pytest.param("django", id="database")],
)
def test_documented_schedule_without_a_worker_for_its_queue_is_missed_until_one_starts(host, scheduler):
    host.append("mysite/settings.py", read_guide_block("Schedule", "schedules.md"))
    host.append("mysite/settings.py", "CELERY_BEAT_SCHEDULE['clear old carts']['schedule'] = 2")
    host.append("shop/handlers.py", "from queues import handles\nhandles('carts.ClearOld')(lambda message: None)")
    options = []
    if scheduler == "django":
        host.append("mysite/settings.py", "INSTALLED_APPS += ['django_celery_beat']")
        host.manage("migrate")
        options = ["--scheduler", "django"]
    host.start("celery", "-A", "mysite", "worker", "-Q", "inbox,outbox,perspective,recovery")
    host.start("celery", "-A", "mysite", "beat", *options)
    has_tick = "SELECT 1 FROM queues_due_work, deadletters_schedules WHERE queues_due_work.name = 'tick'"
    wait_until(lambda: host.query(has_tick), "beat has reported its entry, and its tick has reached the worker")

    host.query("UPDATE deadletters_schedules SET counts_from = now() - interval '15 minutes'")

    status = read_status(host)
    assert status.startswith("Missed")
    assert "the Celery queue “celery”" in status

    host.start("celery", "-A", "mysite", "worker", "-Q", "celery", "--hostname", "default@%h")
    wait_until(lambda: host.query("SELECT 1 FROM deadletters_task_counts WHERE succeeded > 0"), "the handler has run")

    assert read_status(host) == "On time"
