"""Run now sends what a real beat has reported, and a real worker runs it as that entry."""

import pytest

from tests.support.launcher import wait_until

pytestmark = pytest.mark.slow

CLICK_TWICE = """
import re
client = sign_in()
url = re.search(r'href="([^"]+/run)"', client.get("/dead-letters/queues/schedules/").text)[1]
result = [client.post(url, {"version": 0}).status_code for _ in range(2)]
"""


@pytest.mark.parametrize("scheduler", ["celery.beat:PersistentScheduler", "django"])
def test_entry_runs_once_for_each_request(host, scheduler):
    host.append(
        "shop/tasks.py",
        """
        from celery import shared_task

        @shared_task(name="shop.sync")
        def sync(word):
            with open("runs.txt", "a") as file:
                file.write(word + " ")
        """,
    )
    host.append(
        "mysite/settings.py",
        """
        CELERY_BEAT_SCHEDULE = {"sync": {"task": "shop.sync", "schedule": 86400, "kwargs": {"word": "hello"}}}
        DEADLETTERS = {"CONNECTORS": {"celery": {"BACKEND": "deadletters.connectors.celery.CeleryConnector"}}}
        """,
    )
    if scheduler == "django":
        host.append("mysite/settings.py", "INSTALLED_APPS += ['django_celery_beat']")
        host.manage("migrate")
    host.start("celery", "-A", "mysite", "worker", "-Q", "celery", "--concurrency", "1")
    host.start("celery", "-A", "mysite", "beat", "--scheduler", scheduler)
    wait_until(lambda: host.query("SELECT 1 FROM deadletters_schedules"), "beat has reported its entry")
    has_succeeded = "SELECT 1 FROM deadletters_schedules WHERE success_sent_at = sent_at AND beat_sent_at IS NULL"

    assert host.evaluate(CLICK_TWICE) == [302, 302]
    wait_until(lambda: host.query(has_succeeded), "the page's run has succeeded")
    host.manage("dead_letters", "run-now", "sync", "--yes")
    wait_until(lambda: host.query(has_succeeded), "the command's run has succeeded")

    assert (host.directory / "runs.txt").read_text() == "hello hello "
