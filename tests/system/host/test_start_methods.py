"""A host project's worker behaves the same whether its processes are forked, as on Linux, or spawned, as on macOS."""

import pytest

from tests.support.workers import eventually

pytestmark = pytest.mark.slow

TASKS = """
import pickle
from celery import shared_task

@shared_task(name="shop.copy_app", bind=True)
def copy_app(task):
    print("Copied " + pickle.loads(pickle.dumps(task.app)).main)
"""
SEND_TASK = "from mysite.celery import app; app.send_task({!r}, {!r}, queue='inbox')"


@pytest.fixture(params=["fork", "spawn"])
def host(request, host):
    host.append("mysite/settings.py", f"CELERY_WORKER_POOL_START_METHOD = {request.param!r}")
    return host


def start_worker(host, *options):
    host.start("celery", "-A", "mysite", "worker", "--queues=inbox,outbox,perspective,recovery", *options)


def read_output(host):
    return (host.directory / "processes.log").read_text()


def test_beat_inside_the_worker_sends_the_ticks(host):
    start_worker(host, "--beat", "--loglevel=INFO")

    eventually(lambda: "(queues.tick)" in read_output(host), "beat sends a tick")
    statement = "SELECT 1 FROM queues_due_work WHERE name = 'apply retention' AND succeeded_at IS NOT NULL"
    eventually(lambda: host.query(statement), "a periodic job has run")


def test_task_can_pickle_its_app(host):
    host.append("shop/tasks.py", TASKS)
    start_worker(host)

    host.evaluate(SEND_TASK.format("shop.copy_app", []))

    eventually(lambda: "Copied mysite" in read_output(host), "the task has run")
