"""Promises of docs/threat-model.md that the tests of their features do not show. GUARANTEES.md lists the others."""

import sys
from uuid import uuid4

import pytest
from celery import current_app

from deadletters.models import TaskDelivery
from queues import Terminal, handles, send
from queues.models import DeliveryLogEntry
from tests.contrib.alerts.conftest import timeline as timeline
from tests.contrib.api.test_lost_tasks import start
from tests.support.draining import drain
from tests.support.protocol import RemoteWorker

pytestmark = pytest.mark.django_db


def test_stand_alone_workers_accept_only_json():
    assert current_app.conf.accept_content == ["json"]


@pytest.mark.parametrize("headers", [{}, {"task-backend": "default"}])
def test_message_type_causes_no_import(handlers, tmp_path, monkeypatch, headers):
    (tmp_path / "planted.py").write_text("def run(*args, **kwargs): pass")
    monkeypatch.syspath_prepend(tmp_path)
    send("planted.run", {"args": [], "kwargs": {}}, headers=headers)

    drain()

    assert "planted" not in sys.modules
    assert not DeliveryLogEntry.objects.filter(outcome="success").exists()


def test_notification_has_no_payload(timeline):
    @handles("shop.Charge")
    def charge(_message):
        raise Terminal("The card was declined")

    street = uuid4().hex
    send("shop.Charge", {"street": street})

    timeline.run(20, step=5)

    assert "declined" in repr(timeline.sent)
    assert street not in repr(timeline.sent)


def test_message_of_a_running_task_is_not_shown_or_logged(admin_client, caplog):
    argument = uuid4().hex
    worker = RemoteWorker()
    worker.beat()
    start(worker, body=f'[["{argument}"], {{}}, {{}}]')
    assert TaskDelivery.objects.exists()

    for url in ("/", "/sources/", "/letters/", "/search?q=task-1", f"/letters/?payload={argument[:8]}"):
        response = admin_client.get(url)
        assert response.status_code == 200
        assert argument not in response.text
    assert argument not in caplog.text
