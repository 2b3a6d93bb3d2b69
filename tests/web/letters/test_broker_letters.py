"""Broker messages that never reached the inbox are shown and recovered like other letters."""

import threading
import uuid

import pytest
from django.urls import reverse
from kombu import Connection, Exchange, Producer

from deadletters.models import DeadLetter, RecoveryStatus
from queues.models import InboxMessage
from queues.receiving import receive

pytestmark = pytest.mark.django_db

URL = "memory://"


@pytest.fixture
def letter():
    """The letter of a message that is not JSON, received from an in-memory broker."""
    queue = f"q-{uuid.uuid4()}"
    receive_all(queue)  # Declares the queue.
    headers = {"ce-type": "test.Paid", "authorization": "Bearer hunter2"}
    with Connection(URL) as broker:
        Producer(broker.channel(), Exchange(queue), auto_declare=False).publish(
            b"{half a <message>",
            routing_key=queue,
            headers=headers,
            content_type="application/json",
            content_encoding="binary",
        )
    receive_all(queue)
    return DeadLetter.objects.get()


def receive_all(queue):
    receive(queue, url=URL, stop=threading.Event(), until_empty=True, declare=True)


def test_page_shows_the_queue_and_error_but_not_the_body(page, letter):
    content = page.get(reverse("deadletters:letter_detail", args=[letter.pk])).content.decode()

    assert "Broker" in content
    assert letter.destination in content
    assert "cannot be received" in content
    assert "half a" not in content
    assert "hunter2" not in content


def test_list_filters_by_broker_source(page, letter):
    content = page.get(reverse("deadletters:letter_list"), {"source": "broker"}).content.decode()

    assert "test.Paid" in content


def test_recover_sends_the_message_to_the_inbox(page, letter):
    response = page.post(reverse("deadletters:letter_recover", args=[letter.pk]))

    assert response.status_code == 302
    letter.refresh_from_db()
    assert letter.recovery_status == RecoveryStatus.RECOVERING
    assert InboxMessage.objects.get(dead_letter_id=letter.pk).message_id == letter.source_id
