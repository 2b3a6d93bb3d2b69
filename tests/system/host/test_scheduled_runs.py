"""With real beat and workers, each entry records the runs that are its own."""

import os
import signal

import psycopg
import pytest
from redis import Redis

from tests.support.host_project import get_conninfo
from tests.support.workers import eventually

pytestmark = pytest.mark.slow

TASKS = """
import os, pathlib, time
from celery import chain, group, shared_task
from celery.exceptions import Ignore

@shared_task(name="shop.sync", bind=True)
def sync(task, mode="works"):
    if mode == "raises" and not pathlib.Path("fixed").exists():
        raise ValueError("no supplier")
    if mode == "retries" and not task.request.retries:
        raise task.retry(countdown=0, headers={})
    if mode == "waits":
        raise task.retry(countdown=3000)
    if mode == "starts a child":
        sync.apply_async(["raises"], headers=task.request.headers)
    if mode == "replaced":
        return task.replace(chain(step.si(), step.si()))
    if mode == "ignored":
        raise Ignore
    if mode == "excluded":
        raise KeyError("ann")
    if mode == "crashes":
        os._exit(1)
    if mode == "hangs":
        time.sleep(3000)

@shared_task(name="shop.step")
def step():
    pass
"""
HANDLERS = """
import time
from queues import handles
handles("carts.ClearOld")(lambda message: time.sleep(message.payload))
"""
SETTINGS = """
from datetime import UTC, datetime

DEADLETTERS["CONNECTORS"]["celery"] = {
    "BACKEND": "deadletters.connectors.celery.CeleryConnector", "OPTIONS": {"exclude": [KeyError]}
}

def due_once(task="shop.sync", **item):
    return {"task": task, "schedule": 3600, "last_run_at": datetime(2020, 1, 1, tzinfo=UTC), **item}
"""
MODES = ("works", "raises", "retries", "waits", "starts a child", "replaced", "ignored", "excluded", "crashes")
ENTRIES = f"""
CELERY_BEAT_SCHEDULE = {{mode: due_once(args=[mode]) for mode in {MODES}}} | {{
    "no worker": due_once(options={{"queue": "nobody"}}),
    "wrong keyword": due_once(kwargs={{"mood": 1}}),
    "unregistered": due_once("shop.gone"),
    "message": due_once("queues.send", args=["carts.ClearOld", 0]),
    "slow message": due_once("queues.send", args=["carts.ClearOld", 3000]),
    "payloads": due_once("queues.send", kwargs={{"message_type": "carts.ClearOld", "payloads": 0}}),
    "odd\\0name": due_once(),
}}
"""
FACTS = """
SELECT split_part(name, '\\', 1), concat_ws(
           ' ', CASE WHEN beat_sent_at = sent_at THEN 'sent' END, run_state, CASE WHEN success_sent_at = sent_at THEN 'success' END,
           CASE WHEN failed_at IS NOT NULL THEN 'failure' END, CASE WHEN failure_letter_id IS NOT NULL THEN 'letter' END)
  FROM deadletters_schedules WHERE NOT is_placeholder
"""  # noqa: E501
QUEUES = "celery,inbox,outbox,perspective,recovery"


@pytest.fixture
def shop(host):
    host.append("shop/tasks.py", TASKS)
    host.append("shop/handlers.py", HANDLERS)
    host.append("mysite/settings.py", SETTINGS)
    return host


def wait_for_facts(host, expected):
    try:
        eventually(lambda: dict(host.query(FACTS)) == expected, "each entry has its facts")
    finally:
        assert dict(host.query(FACTS)) == expected


def recover(host, name):
    (host.directory / "fixed").touch()
    ((letter_id,),) = host.query("SELECT failure_letter_id FROM deadletters_schedules WHERE name = %s", [name])
    host.evaluate(f"""
        from deadletters.letters import services
        from django.contrib.auth.models import User
        user = User.objects.create_superuser("lea")
        assert services.recover(dead_letter_id="{letter_id}", user=user, acknowledge_warnings=True).is_sent
    """)


@pytest.mark.parametrize("start_method", ["fork", "spawn"])
def test_entries_that_share_a_task_record_their_own_runs(shop, start_method):
    shop.append("mysite/settings.py", f"{ENTRIES}\nCELERY_WORKER_POOL_START_METHOD = {start_method!r}")
    shop.append("mysite/settings.py", "CELERY_WORKER_PROC_ALIVE_TIMEOUT = 120")  # Spawning is slow on a busy machine.
    shop.start("celery", "-A", "mysite", "worker", "--beat", "-c", "3", "-Q", QUEUES)

    expected = {
        **dict.fromkeys(["works", "retries", "starts a child", "replaced", "message", "odd"], "sent ended success"),
        **dict.fromkeys(["raises", "crashes", "unregistered", "payloads"], "sent ended failure letter"),
        "waits": "sent retrying",
        "ignored": "sent ended",
        "excluded": "sent ended failure",
        "no worker": "sent",
        "wrong keyword": "failure",
        "slow message": "sent running",
    }
    wait_for_facts(shop, expected)
    details = {
        row[0]: row[1:] for row in shop.query("SELECT name, sent_queue, failure_error FROM deadletters_schedules")
    }
    assert details["no worker"] == ("nobody", "")
    assert details["excluded"] == ("celery", "builtins.KeyError")
    assert "mood" in details["wrong keyword"][1]
    watched = "SELECT bool_and(has_current_beat AND has_current_workers) FROM deadletters_schedules"
    assert shop.query(watched) == [(True,)]

    recover(shop, "raises")

    wait_for_facts(shop, expected | {"raises": "sent ended success failure letter"})


def test_rows_record_the_runs_of_beat_and_of_the_admin_action(shop):
    shop.append("mysite/settings.py", "INSTALLED_APPS += ['django_celery_beat']")
    shop.manage("migrate")
    shop.evaluate("""
        from django.contrib.auth.models import User
        from django.utils import timezone
        from django_celery_beat.models import IntervalSchedule, PeriodicTask
        hourly = IntervalSchedule.objects.create(every=1, period="hours")
        def create(name, task="shop.sync", **fields):
            return PeriodicTask.objects.create(name=name, task=task, interval=hourly, **fields).pk
        create("due", start_time=timezone.now())
        create("not due")
        ids = [create("raises", args='["raises"]'), create("message", "queues.send", args='["carts.ClearOld", 0]')]
        action = {"action": "run_tasks", "_selected_action": ids}
        client = sign_in()
        User.objects.update(is_staff=True)
        client.post("/admin/django_celery_beat/periodictask/", action)
    """)
    shop.start("celery", "-A", "mysite", "worker", "-Q", QUEUES)
    shop.start("celery", "-A", "mysite", "beat", "--scheduler", "django")

    expected = {
        "due": "sent ended success",
        "not due": "",
        "raises": "ended failure letter",
        "message": "ended success",
    }
    wait_for_facts(shop, expected)
    recover(shop, "raises")

    wait_for_facts(shop, expected | {"raises": "ended success failure letter"})
    covers_failure = "SELECT success_sent_at = failure_sent_at FROM deadletters_schedules WHERE name = 'raises'"
    assert shop.query(covers_failure) == [(True,)]


def test_run_that_is_lost_with_its_worker_is_a_failure(shop):
    shop.append("mysite/settings.py", "CELERY_BEAT_SCHEDULE = {'hangs': due_once(args=['hangs'])}")
    worker = shop.start("celery", "-A", "mysite", "worker", "--beat")
    wait_for_facts(shop, {"hangs": "sent running"})

    os.killpg(worker.pid, signal.SIGKILL)
    worker.wait()
    shop.start("celery", "-A", "mysite", "worker")

    wait_for_facts(shop, {"hangs": "sent ended failure letter"})


def test_beat_keeps_sending_while_the_entries_are_locked(shop, settings):
    shop.append("mysite/settings.py", "CELERY_BEAT_SCHEDULE = {'often': {'task': 'shop.sync', 'schedule': 0.2}}")
    valkey = Redis(unix_socket_path=settings.CELERY_BROKER_URL.removeprefix("redis+socket://"))
    with valkey, psycopg.connect(get_conninfo(shop.database)) as connection:
        connection.execute("LOCK TABLE deadletters_schedules")
        shop.start("celery", "-A", "mysite", "beat")

        eventually(lambda: valkey.llen(f"{shop.database}-celery") >= 10, "beat has sent ten tasks")

    wait_for_facts(shop, {"often": "sent"})
