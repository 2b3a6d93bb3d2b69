"""A Flask service that has only the client replays its letters with the command from their pages."""

import shlex
import subprocess

import pytest
from playwright.sync_api import expect

from deadletters.connectors.remote.tokens import issue_token
from deadletters.models import DeadLetter, RemoteSource
from tests.support.browser import sign_in
from tests.support.client_wheel import build_client_wheel, create_environment
from tests.support.workers import eventually

SERVICE = """
import logging

from celery import Celery, Task, shared_task, signals
from deadletters.client import connect
from flask import Flask, current_app

def create_app():
    app = Flask(__name__)
    app.config["RATES"] = {}

    class FlaskTask(Task):
        def __call__(self, *args, **kwargs):
            with app.app_context():
                return self.run(*args, **kwargs)

    celery = app.extensions["celery"] = Celery(app.name, task_cls=FlaskTask)
    celery.config_from_object({"broker_url": "memory://", "accept_content": ["json", "pickle"]})
    celery.set_default()
    connect(celery, logged_errors={"*": "all"})
    return app

@shared_task
def charge(order_id, currency):
    return current_app.config["RATES"][currency]

@shared_task(serializer="pickle")
def quote(order_id, currency):
    if currency not in current_app.config["RATES"]:
        logging.getLogger("shop").error("No rate for %s", currency)

signals.worker_ready.connect(lambda **_: [task.delay(42, "NOK") for task in (charge, quote)], weak=False)
flask_app = create_app()
celery_app = flask_app.extensions["celery"]
"""

REGRESSION_TEST = """
from glob import glob

from deadletters.client.testing import replay
from make_celery import celery_app, flask_app

flask_app.config["RATES"]["NOK"] = 9
assert {replay(celery_app, path) for path in glob("dead-letter-*.json")} == {9, None}
"""


@pytest.mark.slow
def test_flask_service_debugs_and_tests_its_letters(open_page, operator, live_server, transactional_db, tmp_path):
    python = create_environment(tmp_path / "venv", build_client_wheel(tmp_path / "wheel"), "flask")
    (tmp_path / "make_celery.py").write_text(SERVICE)
    environment = {
        "DEADLETTERS_URL": live_server.url,
        "DEADLETTERS_TOKEN": issue_token(RemoteSource.objects.create(name="shop")),
        "DEADLETTERS_SPOOL_DIR": str(tmp_path / "spool"),
        "C_FORCE_ROOT": "1",
    }
    command = [python, "-m", "celery", "-A", "make_celery", "worker", "--pool", "solo"]
    with subprocess.Popen(command, cwd=tmp_path, env=environment) as worker:
        try:
            eventually(lambda: DeadLetter.objects.count() == 2, "the failures are reported")
        finally:
            worker.kill()
    environment["DEADLETTERS_SPOOL_DIR"] = str(tmp_path / "unused")
    options = {"cwd": tmp_path, "env": environment, "text": True, "timeout": 60}
    page = open_page(permissions=["clipboard-read", "clipboard-write"])

    for letter in DeadLetter.objects.all():
        sign_in(page, operator.username, letter.get_absolute_url())
        page.get_by_text("Replay locally").click()
        expect(page.locator("#replay")).not_to_contain_text("rolled back")
        page.get_by_role("button", name="Copy the replay command").click()
        with page.expect_download() as download:
            page.get_by_role("link", name="Download the letter").click()
        download.value.save_as(tmp_path / download.value.suggested_filename)
        _, *arguments = shlex.split(page.evaluate("navigator.clipboard.readText()").replace("YOUR_APP", "make_celery"))
        assert "--allow-pickle" not in arguments
        debugger = subprocess.run(
            [python, *arguments], input="p order_id, currency\nq\n", stdout=subprocess.PIPE, **options
        )
        assert "(Pdb) (42, 'NOK')" in debugger.stdout
        assert "Failed in the same way" in debugger.stdout

    (tmp_path / "make_celery.py").write_text(SERVICE.replace("(order_id, currency)", "(order_id, fee=0, currency='')"))
    subprocess.run([python, "-c", REGRESSION_TEST], check=True, **options)
    assert list(DeadLetter.objects.values_list("occurrence_count", flat=True)) == [1, 1]
    assert not (tmp_path / "unused").exists()
