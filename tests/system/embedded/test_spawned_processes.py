"""The demo works if its processes are spawned instead of forked, as they are on macOS."""

import re

import psutil
import psycopg
import pytest

from deadletters.models import RecoveryStatus
from deadletters.standalone.embedded import processes
from deadletters.standalone.embedded.urls import database_url
from tests.support.launcher import is_healthy
from tests.support.notifications import receive_webhooks
from tests.support.workers import TIMEOUT, eventually

pytestmark = [pytest.mark.slow, pytest.mark.essential]

# On macOS, Celery's own setting still says "fork". Only the defaults of these two libraries differ.
SITECUSTOMIZE = """
import multiprocessing
from billiard import context

context._default_context._default_context = context._concrete_contexts["spawn"]
multiprocessing.get_context = multiprocessing.get_context("spawn").get_context
multiprocessing.set_start_method("spawn", force=True)
multiprocessing.set_start_method = lambda *args, **kwargs: None
"""
HANDLERS = """
import time
from pathlib import Path
import queues

@queues.handles("billing.Charge", max_attempts=1)
def charge(message):
    Path("rate").read_text()

@queues.handles("billing.Settle")
def settle(message):
    with Path("settlements").open("a") as file:
        file.write("started ")
        file.flush()
        while not Path("gate").exists():
            time.sleep(0.05)
        file.write("finished ")
"""
ADD_POLICY = """
from django.contrib.auth.models import User
from deadletters.recovery.policies.services import save_policy
from deadletters.models import RecoveryPolicy
policy = RecoveryPolicy(name="Charges", message_type="billing.Charge", first_delay_seconds=1)
save_policy(policy, user=User.objects.get(username="admin"))
"""


def list_command_lines(data):
    return [" ".join(psutil.Process(pid).cmdline()) for pid in processes.find_orphans(data)]


def test_failure_is_alerted_and_recovered_and_sigterm_lets_a_handler_finish(start, shared_tmp, monkeypatch):
    data, log, settlements = (shared_tmp / name for name in ("data", "launcher.log", "settlements"))
    (shared_tmp / "sitecustomize.py").write_text(SITECUSTOMIZE)
    (shared_tmp / "billing").mkdir()
    (shared_tmp / "billing" / "handlers.py").write_text(HANDLERS)
    monkeypatch.chdir(shared_tmp)
    monkeypatch.delenv("DEADLETTERS_CAPTURE_CELERY", raising=False)
    for name, value in {"PYTHONPATH": str(shared_tmp), "DEADLETTERS_APPS": "billing", "DEADLETTERS_DEMO": "on"}.items():
        monkeypatch.setenv(name, value)

    def run_python(code):
        command = start("manage", "shell", "-c", code)
        output = command.communicate(timeout=TIMEOUT)[0]
        assert command.returncode == 0, output

    def execute(statement, *params):
        with psycopg.connect(database_url(data), autocommit=True) as database:
            return database.execute(statement, params)

    def run_job_until(name, condition):
        """Keep making a periodic job due, instead of waiting for its interval."""
        statement = "UPDATE queues_due_work SET due_at = now() WHERE name = %s AND succeeded_at < now() - interval '1s'"
        eventually(lambda: execute(statement, name) and condition(), f"the job {name!r} has had its effect")

    with receive_webhooks() as (alert_url, alerts):
        launcher = start("run", log=log, DEADLETTERS_ALERT_URL=alert_url)
        eventually(lambda: "password" in log.read_text() or launcher.poll() is not None, "the demo has started")
        assert is_healthy(re.search(r"(http\S+)  user:", log.read_text())[1])
        commands = list_command_lines(data)
        assert sum("billiard.spawn" in command for command in commands) == 2
        assert sum("multiprocessing.spawn" in command for command in commands) == 1

        run_python("import queues; queues.send('billing.Charge', 1)")
        status = "SELECT recovery_status FROM wh_dead_letters WHERE message_type = 'billing.Charge'"
        eventually(lambda: execute(status).fetchall(), "the message is dead-lettered")
        run_job_until("check alerts", lambda: "billing.Charge" in str(alerts))

        (shared_tmp / "rate").touch()
        run_python(ADD_POLICY)
        run_job_until("recover due letters", lambda: execute(status).fetchall() == [(RecoveryStatus.RECOVERED,)])

        run_python("import queues; [queues.send('billing.Settle', number, stream='bank') for number in (1, 2)]")
        eventually(settlements.exists, "the handler runs")
        launcher.terminate()
        eventually(lambda: "Warm shutdown" in (data / "log" / "worker.log").read_text(), "the worker starts to stop")
        (shared_tmp / "gate").touch()

        assert launcher.wait(TIMEOUT) == 0
        assert settlements.read_text().split() == ["started", "finished"]
