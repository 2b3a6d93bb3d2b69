"""A worker whose database is not ready says why, once, and starts its work when the cause is gone."""

import pytest

from tests.support.launcher import get_free_port
from tests.support.workers import eventually
from tests.system.host.conftest import OPTIONAL_APPS

pytestmark = pytest.mark.slow

TASKS = """
from celery import shared_task

@shared_task(name="shop.ping")
def ping():
    print("pong")
"""
HANDLERS = """
from queues import handles

handles("shop.Order")(lambda message: None)
"""
SEND_TASKS = """
from mysite.celery import app
app.send_task("queues.drain", ["wh_inbox", True], queue="inbox")
for name in ("queues.tick", "queues.run_due", "deadletters.recover_due", "deadletters.dispatch_runs"):
    app.send_task(name, queue="inbox")
app.send_task("shop.ping", queue="inbox")
"""


def read_output(host):
    return (host.directory / "processes.log").read_text()


def migrate_and_deliver(host, remedy):
    """Run `migrate`, wait for a message to succeed, and check that each process has logged `remedy` once."""
    host.manage("migrate")
    host.evaluate("from queues import send; send('shop.Order', 1)")
    queued = "SELECT 1 FROM wh_inbox WHERE message_type = 'shop.Order'"
    eventually(lambda: not host.query(queued), "the message is handled")

    output = read_output(host)
    assert output.count(remedy) == len(host.processes)
    assert "does not exist" not in output


def test_celery_worker_runs_only_the_tasks_of_the_project_until_an_old_database_is_migrated(old_host):
    old_host.append("shop/tasks.py", TASKS)
    old_host.append("shop/handlers.py", HANDLERS)
    old_host.start_worker_and_beat()
    old_host.evaluate(SEND_TASKS)
    eventually(lambda: "pong" in read_output(old_host), "the project's own task has run")
    eventually(lambda: read_output(old_host).count("upgrade-from-0.6.0.sql") == 2, "the worker and beat wait")

    old_host.run_upgrade_file()
    migrate_and_deliver(old_host, "upgrade-from-0.6.0.sql")

    eventually(lambda: old_host.query("SELECT 1 FROM wh_service_instances WHERE metadata ? 'is_busy'"), "it reports")


@pytest.mark.parametrize("command", [["drain", "all"], ["dev"]], ids=lambda command: command[0])
def test_command_waits_until_an_empty_database_is_migrated(new_host, command):
    new_host.append("shop/handlers.py", HANDLERS)
    new_host.append("mysite/settings.py", "QUEUES['POLL_INTERVAL_SECONDS'] = 0.5")
    new_host.start("manage", "queues", *command)
    eventually(lambda: "database_" in read_output(new_host), "the command has found the database unusable")

    migrate_and_deliver(new_host, "`manage.py migrate`")


@pytest.mark.parametrize("start_method", ["fork", "spawn"])
def test_worker_starts_and_check_passes_without_a_database(host, start_method):
    host.append("shop/tasks.py", TASKS)
    host.append("mysite/settings.py", OPTIONAL_APPS)
    host.append("mysite/settings.py", f"DATABASES['default'] |= {{'HOST': '127.0.0.1', 'PORT': {get_free_port()}}}")
    host.append("mysite/settings.py", f"CELERY_WORKER_POOL_START_METHOD = {start_method!r}")
    host.manage("check")

    host.start("celery", "-A", "mysite", "worker", "--queues=inbox")
    host.evaluate(SEND_TASKS)

    eventually(lambda: "pong" in read_output(host), "the project's own task has run")
    assert read_output(host).count("The database is unavailable") == 1
    assert "raised unexpected" not in read_output(host)
