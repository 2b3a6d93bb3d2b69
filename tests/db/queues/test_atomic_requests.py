"""With ATOMIC_REQUESTS, a wake-up is sent only after the request commits."""

import pytest
from django.db import connection, connections, transaction
from django.http import HttpResponse
from django.test import Client
from django.urls import path

from queues import send
from queues.models import InboxMessage

wakeup_counts_in_view: list[int] = []
sent_wakeups: list[str] = []


class ViewError(Exception):
    """Raised by a view after it has sent a message."""


def send_in_nested_transactions(request):
    with transaction.atomic():
        send("test.A", 1)
        with transaction.atomic():
            send("test.A", 2)
    wakeup_counts_in_view.append(len(sent_wakeups))
    return HttpResponse()


def send_and_fail(request):
    send("test.A", 1)
    raise ViewError


def send_and_roll_back(request):
    with pytest.raises(ViewError), transaction.atomic():
        send_and_fail(request)
    return HttpResponse()


urlpatterns = [
    path("nested", send_in_nested_transactions),
    path("fails", send_and_fail),
    path("rolls-back", send_and_roll_back),
]


@pytest.fixture
def client(settings, monkeypatch, transactional_db):
    """A test client for the views above, with ATOMIC_REQUESTS enabled."""
    settings.ROOT_URLCONF = __name__
    settings.MIDDLEWARE = []
    monkeypatch.setitem(connections.settings["default"], "ATOMIC_REQUESTS", True)
    monkeypatch.setitem(connection.settings_dict, "ATOMIC_REQUESTS", True)
    sent_wakeups.clear()
    wakeup_counts_in_view.clear()
    monkeypatch.setattr("queues.workers.wakeups.send", lambda wakeup: sent_wakeups.append(wakeup.task))
    return Client(raise_request_exception=False)


def test_request_wakes_once_after_commit(client):
    assert client.get("/nested").status_code == 200

    assert wakeup_counts_in_view == [0]
    assert sent_wakeups == ["queues.drain"]
    assert InboxMessage.objects.count() == 2


def test_failed_request_sends_nothing(client):
    response = client.get("/fails")
    assert response.status_code == 500

    assert sent_wakeups == []
    assert not InboxMessage.objects.exists()


def test_rolled_back_savepoint_sends_nothing(client):
    assert client.get("/rolls-back").status_code == 200

    assert sent_wakeups == []
    assert not InboxMessage.objects.exists()
