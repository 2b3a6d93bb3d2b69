"""Rehearse an upgrade and the way back, while the site keeps sending. `tests.support.rehearsal` defines the terms."""

import shutil
from pathlib import Path

import pytest

from queues import schema
from tests.support import previous_release
from tests.support.host_project import ROOT, dump_schema
from tests.support.pgbouncer import run_pgbouncer
from tests.support.rehearsal import DASHBOARD, HEALTHZ, HOST_PAGE, READYZ, Rehearsal, stop
from tests.support.workers import eventually

pytestmark = pytest.mark.slow

MIGRATE_WITHOUT_PATIENCE = """
from django.core.management import CommandError, call_command
from queues.setup import locks

locks.PATIENCE_SECONDS = 1
try:
    call_command("migrate")
except CommandError as error:
    result = str(error)
"""
PUBLISH_INVALID = """
from mysite.celery import app

with app.producer_or_acquire() as producer:
    producer.publish("A message without a type", exchange="", routing_key="steps")
"""


def test_previous_release_sends_throughout_the_upgrade_and_the_way_back(new_host):
    previous = previous_release.install()
    site = Rehearsal(new_host)
    site.install(previous)
    background = site.start_worker(previous, "previous"), site.start_beat(previous)

    with site.keep_probing():
        # `migrate` refuses while the worker runs, because 0.9.0 cannot pause.
        site.wait_for_work(previous)
        old_schema = dump_schema(new_host.database)
        assert "previous@shop" in site.use(ROOT).evaluate(MIGRATE_WITHOUT_PATIENCE)
        assert dump_schema(new_host.database) == old_schema
        site.wait_for_work(previous)

        # The upgrade.
        stop(*background)
        site.use(ROOT).manage("migrate")
        site.wait_for_probe()
        site.use(previous).evaluate(PUBLISH_INVALID)
        rejected = "SELECT 1 FROM wh_dead_letters WHERE source_table = 'broker'"
        eventually(lambda: new_host.query(rejected), "`queues receive` has stored the invalid message as a letter")

        # An old deploy script runs the previous release's `migrate`.
        new_schema = dump_schema(new_host.database)
        assert new_schema != old_schema
        site.use(previous).manage("migrate", check=False)
        assert dump_schema(new_host.database) == new_schema

        background = site.start_worker(ROOT, "current"), site.start_beat(ROOT)
        site.wait_for_work(ROOT)

        # The way back.
        stop(*background)
        site.wait_for_probe()
        site.use(ROOT).manage("migrate", "queues", previous_release.LAST_MIGRATION)
        site.wait_for_probe()
        site.use(previous).evaluate(PUBLISH_INVALID.replace("A message", "Another message"))
        eventually(lambda: len(new_host.query(rejected)) == 2, "the second invalid message is a letter")
        site.use(previous).manage("migrate")
        site.start_worker(previous, "rolled-back")
        site.start_beat(previous)
        site.wait_for_work(previous)

    site.check_ledger()
    for path in (HOST_PAGE, HEALTHZ, DASHBOARD):
        assert set(site.statuses[path]) == {200}, path
    assert set(site.statuses[READYZ]) <= {200, 503}  # 0.9.0 does not know that it should stay ready.
    assert site.statuses[READYZ][-1] == 200


NEXT_MIGRATION = """
from django.db import migrations, models

class Migration(migrations.Migration):
    dependencies = [("queues", "{latest}")]
    operations = [migrations.AddField("inboxmessage", "tenant", models.TextField(null=True))]
"""
NEXT_CHANGES = [
    # A new column.
    ("models/messages.py", "    handler_name = ", "    tenant = models.TextField(null=True)\n    handler_name = "),
    # The functions that claim have a renamed argument, and the function that polls has a new one.
    ("sql/claim.sql", "p_log_mode", "p_log_level"),
    ("store/claims.py", "p_log_mode", "p_log_level"),
    ("sql/claim.sql", "FUNCTION queues_poll_{{work}}(", "FUNCTION queues_poll_{{work}}(p_tenant text, "),
    ("store/claims.py", "queues_poll_{queue.source}(", "queues_poll_{queue.source}(NULL, "),
    # A changed trigger.
    ("sql/work_table.sql", "WHEN (NEW.scheduled_for IS NULL)", "WHEN (NEW.scheduled_for IS NULL AND NEW.cycle > 0)"),
]
SETTINGS = """
DATABASES["default"] |= {{"HOST": "127.0.0.1", "PORT": {port}, "DISABLE_SERVER_SIDE_CURSORS": True}}
DEADLETTERS["CONNECTORS"]["celery"] = {{
    "BACKEND": "deadletters.connectors.celery.CeleryConnector",
    "OPTIONS": {{"spool_dir": str(BASE_DIR / "spool")}},
}}
"""
SLOW_HANDLER = """
import time
from pathlib import Path
from queues import handles

@handles("shop.Slow", atomic=False)
def handle_slowly(message):
    record("slow", 0)
    while not Path("gate").exists():
        time.sleep(0.05)
    record("slow", 1)
"""
TASKS = """
from celery import shared_task
from shop.handlers import record

@shared_task
def succeed(number):
    record("task", number)

@shared_task
def fail():
    raise ValueError("Out of stock")
"""
SEND_SLOW_MESSAGE = """
from queues import send
send("shop.Slow", None, stream="slow")
send("shop.Step", ["slow", 2], stream="slow")
"""
TASK_LETTERS = "SELECT 1 FROM wh_dead_letters WHERE message_type = 'shop.tasks.fail'"


def create_next_release(directory: Path) -> Path:
    """Copy the product to `directory`, and change it as a release might."""
    for package in ("deadletters", "queues"):
        shutil.copytree(ROOT / package, directory / package)
    (directory / "queues/migrations/9000_next.py").write_text(NEXT_MIGRATION.format(latest=schema.get_version()))
    for path, old, new in NEXT_CHANGES:
        file = directory / "queues" / path
        assert old in file.read_text(), f"{path} has changed, so update NEXT_CHANGES"
        file.write_text(file.read_text().replace(old, new))
    return directory


def check_worker_stands_down(site: Rehearsal, name: str, *, task_number: int) -> None:
    """Assert that a worker is reported as outdated, has logged that once, and still runs the project's tasks."""
    outdated = "SELECT metadata ->> 'name' FROM wh_service_instances WHERE metadata -> 'is_outdated' = 'true'"
    eventually(lambda: (f"{name}@shop",) in site.host.query(outdated), "the worker is reported")
    site.use(ROOT).evaluate(f"from shop.tasks import succeed; succeed.delay({task_number})")
    eventually(lambda: task_number in site.read_ledger("task"), "the project's task has run")
    site.wait_for_probe()
    assert site.read_log(name).count("database_not_ready") == 1
    assert "does not exist" not in site.read_log(name)


@pytest.fixture
def pgbouncer_port():
    with run_pgbouncer() as port:
        yield port


def test_this_release_steps_aside_for_the_next_and_resumes_after_the_way_back(host, pgbouncer_port, tmp_path):
    next_release = create_next_release(tmp_path / "next")
    host.append("mysite/settings.py", SETTINGS.format(port=pgbouncer_port))
    host.append("shop/handlers.py", SLOW_HANDLER)
    host.append("shop/tasks.py", TASKS)
    site = Rehearsal(host)
    site.install(ROOT)
    old_worker, old_beat, old_port = site.start_worker(ROOT, "old"), site.start_beat(ROOT), site.port

    with site.keep_probing():
        # `migrate` waits for the slow handler.
        site.wait_for_work(ROOT)
        host.evaluate(SEND_SLOW_MESSAGE)
        eventually(lambda: site.read_ledger("slow"), "the slow handler has started")
        migrate = site.use(next_release).start("manage", "migrate")
        eventually(lambda: "(shop.Slow)" in site.read_log("processes") or migrate.poll() is not None, "migrate waits")
        site.wait_for_probe()
        assert not host.query("SELECT 1 FROM django_migrations WHERE name = '9000_next'")
        (host.directory / "gate").touch()
        eventually(lambda: migrate.poll() is not None, "migrate has ended")
        assert migrate.returncode == 0

        # The gap, in which only old processes run.
        handled = site.read_ledger("send")
        site.use(ROOT).evaluate("from shop.tasks import fail; fail.delay()")
        check_worker_stands_down(site, "old", task_number=0)
        stop(old_worker)
        old_worker = site.start_worker(ROOT, "restarted")
        check_worker_stands_down(site, "restarted", task_number=1)
        assert site.read_ledger("send") == handled
        assert site.read_ledger("slow") == [0, 1]
        waiting = "SELECT DISTINCT attempts, instance_id FROM wh_inbox WHERE message_type = 'shop.Step'"
        assert host.query(waiting) == [(0, None)]
        assert not host.query(TASK_LETTERS)
        assert site.statuses[DASHBOARD][-1] == 503

        # New processes start beside the old ones.
        new_worker = site.start_worker(next_release, "new")
        site.port = site.start_web_server(next_release)
        site.wait_for_work(next_release)
        eventually(lambda: host.query(TASK_LETTERS), "the failure has become a letter")
        site.wait_for_probe()
        assert site.statuses[DASHBOARD][-1] == 200

        # The way back.
        stop(old_worker, old_beat, new_worker)
        site.port = old_port
        site.use(next_release).manage("migrate", "queues", schema.get_version())
        site.wait_for_probe()
        assert site.statuses[DASHBOARD][-1] == 503  # The SQL functions are still those of the next release.
        site.use(ROOT).manage("migrate")
        site.start_worker(ROOT, "rolled-back")
        site.start_beat(ROOT)
        site.wait_for_work(ROOT)

    site.check_ledger()
    assert site.read_ledger("slow") == [0, 1, 2]
    assert len(host.query(TASK_LETTERS)) == 1
    for path in (HOST_PAGE, HEALTHZ, READYZ):
        assert set(site.statuses[path]) == {200}, path
    assert set(site.statuses[DASHBOARD]) == {200, 503}
    assert site.statuses[DASHBOARD][-1] == 200
