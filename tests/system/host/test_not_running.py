"""With real beat and workers, the overview reports tasks without a worker, and an entry that has never run."""

import pytest

from tests.support.host_project import read_guide_block
from tests.support.html import get_text, select
from tests.support.workers import eventually
from tests.system.worker import rabbitmq

pytestmark = pytest.mark.slow

SETTINGS = """
CELERY_TASK_ROUTES = {"shop.tasks.send_mail": {"queue": "mail"}}
CELERY_BEAT_SCHEDULE = {
    "sync orders": {"task": "shop.tasks.sync", "schedule": 2},
    "sync stock": {"task": "shop.tasks.sync", "schedule": 2, "options": {"queue": "stock"}},
}
"""
TASKS = """
from celery import shared_task

@shared_task
def send_mail(): pass

@shared_task
def sync(): pass
"""


def get_page(host, path=""):
    return host.evaluate(f"result = sign_in().get('/dead-letters/{path}').text")


def read_notice(page):
    return {line["data-cause"]: get_text(line) for line in select(page, "#not-running li")}


@pytest.fixture(params=["valkey", "rabbitmq"])
def broker(request, host, tmp_path_factory):
    if request.param == "valkey":
        yield
        return
    # The project's queues have their usual names, so they need a node of their own.
    with rabbitmq.run_node(tmp_path_factory.mktemp("rabbitmq"), 4) as node:
        host.append("mysite/settings.py", f"CELERY_BROKER_URL, CELERY_BROKER_TRANSPORT_OPTIONS = {node.url!r}, {{}}")
        yield


@pytest.mark.usefixtures("broker")
def test_queue_without_a_worker_and_entry_that_shares_its_task_reach_the_overview(host):
    host.append("mysite/settings.py", read_guide_block("settings.py", "celery.md"))
    host.append("mysite/settings.py", SETTINGS)
    host.append("shop/tasks.py", TASKS)
    host.evaluate("from shop.tasks import send_mail; [send_mail.delay() for _ in range(500)]")
    host.start("celery", "-A", "mysite", "worker", "-Q", "celery,inbox,outbox,perspective,recovery")
    host.start("celery", "-A", "mysite", "beat")
    has_run = "SELECT 1 FROM deadletters_schedules WHERE name = 'sync orders' AND succeeded_at IS NOT NULL"
    eventually(lambda: host.query(has_run), "one of the entries has succeeded")
    mail_length = "SELECT length FROM deadletters_celery_queues WHERE name = 'mail' AND length IS NOT NULL"
    eventually(lambda: host.query(mail_length), "the worker has measured the queue")
    assert host.query(mail_length) == [(500,)]
    assert read_notice(get_page(host)) == {}

    # The first sample can take a minute, so this is the sixth minute.
    host.query("UPDATE deadletters_celery_queues SET stuck_since = stuck_since - interval '5 min' WHERE name = 'mail'")
    host.query("UPDATE deadletters_schedules SET counts_from = counts_from - interval '6 min'")

    overview = get_page(host)
    assert get_text(overview, "h1") == "Some work is not running"
    assert {"500", "mail"} <= set(read_notice(overview)["no_worker"].split())
    rows = select(get_page(host, "queues/schedules/"), ".schedules tbody tr:has(.chip)")
    assert [get_text(row, ".cell-title") for row in rows if get_text(row, ".chip") == "On time"] == ["sync orders"]

    # An entry has at least ten minutes of grace.
    host.query("UPDATE deadletters_schedules SET counts_from = counts_from - interval '6 min'")

    assert read_notice(get_page(host))["missed"].startswith("1 ")

    host.start("celery", "-A", "mysite", "worker", "-Q", "mail,stock", "--hostname", "mail@%h")

    eventually(lambda: not read_notice(get_page(host)), "the notice has gone")
