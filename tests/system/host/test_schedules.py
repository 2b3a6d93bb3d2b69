"""With real beat and workers, each schedule has the status of its own runs."""

import pytest

from tests.support.host_project import read_guide_block
from tests.support.html import get_text
from tests.support.launcher import wait_until

pytestmark = pytest.mark.slow

SHARED_ENTRIES = """
DEADLETTERS["CONNECTORS"]["celery"] = {"BACKEND": "deadletters.connectors.celery.CeleryConnector"}

def sync(kwargs={}, **options):
    return {"task": "shop.sync", "schedule": 2, "kwargs": kwargs, "options": options}

def carts(schedule=2, **kwargs):
    return {"task": "queues.send", "schedule": schedule, "kwargs": {"message_type": "carts.ClearOld", **kwargs}}

CELERY_BEAT_SCHEDULE = {
    "healthy": sync(),
    "no worker": sync(queue="mail"),
    "expires": sync(expires="2020-01-01T00:00:00+00:00"),
    "raises": sync({"action": "raise"}),
    "hangs": sync({"action": "hang"}, queue="slow"),
    "retries": sync({"action": "retry"}),
    "wrong keyword": sync({"colour": "red"}),
    "handler fails": carts(payload={"action": "raise"}),
    "delayed": carts(payload={"action": "delay"}),
    "wrong argument": carts(payloads={}),
    "later": carts(13 * 3600, payload={}),
}
"""
SHARED_TASK = """
import threading
from celery import shared_task

@shared_task(name="shop.sync", bind=True)
def sync(self, action=""):
    if action == "raise":
        raise ValueError("no stock")
    if action == "retry":
        raise self.retry(countdown=3600)
    if action == "hang":
        threading.Event().wait()
"""
SHARED_HANDLER = """
from queues import Delay, Terminal, handles

@handles("carts.ClearOld")
def clear(message):
    raise Delay(30 * 86_400) if message.payload["action"] == "delay" else Terminal("no cart")
"""


def read_status(host):
    return get_text(host.evaluate("result = sign_in().get('/dead-letters/queues/schedules/').text"), "[data-status]")


def wait_until_watched(host, count):
    watched = "SELECT 1 FROM deadletters_schedules WHERE source <> '' AND has_current_beat AND has_current_workers"
    wait_until(lambda: len(host.query(watched)) == count, "each entry is watched")


def read_statuses(host):
    """Return the fields of each entry's status, and the types of its open letters, by the entry's name."""
    return host.evaluate("""
        from deadletters.base.filters.letters import LetterFilter
        from deadletters.letters.queries.listing import select_matching
        from deadletters.monitoring.schedules.status import list_statuses
        from queues.store.controls import database_now

        now, result = database_now(), {}
        for status in list_statuses(now):
            (letters,) = select_matching(LetterFilter(schedule=str(status.entry.schedule.pk), status="open"), now=now)
            error = status.failure.error if status.failure else ""
            types = sorted({letter.message_type for letter in letters})
            result[status.entry.schedule.name] = {**vars(status), "error": error, "letter_types": types}
    """)


def list_entries_with(host, condition):
    return {name for (name,) in host.query(f"SELECT name FROM deadletters_schedules WHERE {condition}")}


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
    wait_until_watched(host, 1)
    wait_until(lambda: host.query("SELECT 1 FROM queues_due_work WHERE name = 'tick'"), "beat's tick has arrived")

    host.query("UPDATE deadletters_schedules SET counts_from = now() - interval '15 minutes'")

    status = read_status(host)
    assert status.startswith("Missed")
    assert "the Celery queue “celery”" in status

    host.start("celery", "-A", "mysite", "worker", "-Q", "celery", "--hostname", "default@%h")
    wait_until(lambda: list_entries_with(host, "succeeded_at IS NOT NULL"), "the handler has run")

    assert read_status(host).startswith(("On time", "Running"))


def test_entries_that_share_a_task_or_a_type_each_have_their_own_status(host):
    host.append("mysite/settings.py", SHARED_ENTRIES)
    host.append("shop/tasks.py", SHARED_TASK)
    host.append("shop/handlers.py", SHARED_HANDLER)
    host.start("celery", "-A", "mysite", "worker", "-Q", "celery,inbox,outbox,perspective,recovery")
    host.start("celery", "-A", "mysite", "worker", "-Q", "slow", "--hostname", "slow@%h")
    host.start("celery", "-A", "mysite", "beat")
    wait_until_watched(host, 11)
    facts = {
        "succeeded_at IS NOT NULL": {"healthy"},
        "sent_at IS NOT NULL": {"no worker"},
        "run_state = 'ended'": {"expires"},
        "run_state = 'running'": {"hangs"},
        "run_state = 'retrying'": {"retries", "delayed"},
        "failure_letter_id IS NOT NULL": {"raises", "handler fails", "wrong argument"},
        "is_send_failure": {"wrong keyword"},
    }
    for condition, names in facts.items():
        wait_until(lambda: names <= list_entries_with(host, condition), condition)  # noqa: B023 - called at once

    host.query("UPDATE deadletters_schedules SET counts_from = now() - interval '15 minutes'")
    statuses = read_statuses(host)

    assert statuses.pop("healthy")["state"] in ("on_time", "running")
    assert {name: status["state"] for name, status in statuses.items()} == {
        "no worker": "missed",
        "expires": "missed",
        "hangs": "running",
        "retries": "retrying",
        "delayed": "retrying",
        "raises": "failed",
        "handler fails": "failed",
        "wrong argument": "failed",
        "wrong keyword": "failed",
        "later": "not_due",
    }
    assert statuses["no worker"]["queue"] == "mail"
    assert "no stock" in statuses["raises"]["error"]
    assert "payload" in statuses["wrong argument"]["error"]
    assert "colour" in statuses["wrong keyword"]["error"]
    assert {name: status["letter_types"] for name, status in statuses.items() if status["letter_types"]} == {
        "raises": ["shop.sync"],
        "handler fails": ["carts.ClearOld"],
        "wrong argument": ["queues.send"],
    }

    host.query("UPDATE deadletters_schedules SET counts_from = now() - interval '2 hours'")
    statuses = read_statuses(host)

    assert [statuses[name]["state"] for name in ("hangs", "retries", "delayed")] == ["missed"] * 3
    assert statuses["hangs"]["running_since"]
    assert statuses["delayed"]["retrying_since"]
