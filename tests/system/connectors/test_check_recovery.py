"""The problems that `check` finds without its test task, which no worker runs here."""

import json
from argparse import Namespace
from contextlib import suppress
from secrets import token_hex

import pytest
from celery import Celery

from deadletters.client import check_task, connect
from deadletters.client.check import Check
from deadletters.client.messaging.messages import SERIALIZER_CHECK
from deadletters.connectors.remote.tokens import issue_token
from deadletters.models import RemoteSource
from tests.support.connectors import create_worker

pytestmark = pytest.mark.django_db(transaction=True)

ACCEPTS_PICKLE = {"accept_content": ["json", "pickle"]}
USES_PICKLE = {**ACCEPTS_PICKLE, "task_serializer": "pickle"}


def charge():
    pass


@pytest.fixture
def check(live_server, tmp_path, capsys, monkeypatch):
    """Return a function that returns the texts of the problems, by status and step."""
    monkeypatch.delenv("CELERY_BROKER_URL", raising=False)
    token = issue_token(RemoteSource.objects.create(name="billing"))

    def run(settings=(), task=(), worker=(), **options):
        fields = {"destinations": ["celery"], "checks": [check_task.NAME], "spool_id": "1", **dict(worker)}
        create_worker("billing", **fields)
        with Celery(set_as_current=False, fixups=[]) as app:
            app.conf.update({"broker_url": "memory://", **dict(settings)})
            app.task(charge, name="charge", shared=False, **dict(task))
            others = [name for name in app.tasks if name != "charge"]  # Those that this process shares with every app.
            connect(app, url=live_server.url, token=token, spool_dir=tmp_path, exclude=others, **options)
            command = Check(app, Namespace(json=True, timeout=0, queue=None))
            command.run()
            with suppress(AttributeError):
                command.dashboard.api.connection.close()
        lines = map(json.loads, capsys.readouterr().out.splitlines())
        return {f"{line['status']} {line['check']}": line["text"] for line in lines if line["status"] != "ok"}

    return run


@pytest.mark.sweep
@pytest.mark.parametrize(
    ("changes", "first_problem", "option"),
    [
        ({"settings": USES_PICKLE}, "failed content", "allow_pickle"),
        ({"settings": ACCEPTS_PICKLE, "task": {"serializer": "pickle"}}, "failed content", "allow_pickle"),
        ({"settings": ACCEPTS_PICKLE}, "warning content", "allow_pickle"),
        ({"task": {"serializer": "pickle"}}, "failed content", "accept_content"),
        ({"settings": USES_PICKLE, "allow_pickle": True}, "failed task", "--timeout"),
        (
            {"settings": USES_PICKLE, "allow_pickle": True, "worker": {"checks": [check_task.NAME, SERIALIZER_CHECK]}},
            "failed recovery",
            "allow_pickle",
        ),
        ({"worker": {"brokers": ["redis://other:6379/0"]}}, "warning recovery", "broker_aliases"),
        ({"settings": {"task_routes": {"charge": {"queue": "unread"}}}}, "warning recovery", "unread"),
    ],
)
def test_an_obstacle_to_recovery_is_reported_with_its_option(check, changes, first_problem, option):
    problem, text = next(iter(check(**changes).items()))

    assert (problem, option in text) == (first_problem, True), text


def test_a_malformed_broker_url_shows_no_part_of_its_password(check):
    secret = f"x{token_hex()}"
    passwords = [f"{start}{character}{secret}" for start in (secret, "1") for character in "/?#["] + [f"{secret};a"]

    for scheme in ("redis", "amqp"):
        for password in (*passwords, f"[{secret}]", f"a@127.0.0.1:1/{secret}"):
            output = str(check({"broker_url": f"{scheme}://localhost:{password}@127.0.0.1:1/0"}))

            assert (secret in output, "broker_url" in output) == (False, True), output
