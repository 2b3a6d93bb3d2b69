"""Retention of the message ids used for deduplication."""

import uuid

import pytest

from deadletters.models import DeadLetter
from queues import Terminal, handles, send
from queues.maintenance import deduplication
from queues.models import SeenMessage
from queues.tasks import cleanup
from tests.support.draining import drain

pytestmark = pytest.mark.django_db


@pytest.fixture
def message_ids(handlers, sql):
    """Return the ids of three expired messages (done, dead and waiting) and one fresh message."""
    handles("test.Done")(lambda message: None)

    @handles("test.Fails")
    def fail(message):
        raise Terminal("no")

    ids = {name: uuid.uuid4() for name in ("done", "dead", "waiting", "fresh")}
    send("test.Done", 1, message_id=ids["done"])
    send("test.Fails", 1, message_id=ids["dead"])
    drain()
    send("test.Done", 1, message_id=ids["waiting"])
    sql("UPDATE wh_message_deduplication SET first_seen_at = now() - interval '31 days'")
    send("test.Done", 1, message_id=ids["fresh"])
    return ids


def stored_ids():
    return set(SeenMessage.objects.values_list("message_id", flat=True))


def test_cleanup_deletes_expired_ids_of_processed_messages(message_ids):
    cleanup()

    assert stored_ids() == {message_ids["dead"], message_ids["waiting"], message_ids["fresh"]}
    assert send("test.Done", 1, message_id=message_ids["done"]).is_new


def test_id_of_broker_dead_letter_is_retained(message_ids):
    DeadLetter.objects.update(source_table="broker")

    deduplication.delete_expired()

    assert message_ids["dead"] in stored_ids()


def test_retention_can_be_unlimited(message_ids, settings):
    settings.QUEUES = {**settings.QUEUES, "DEDUPLICATION_DAYS": None}

    assert deduplication.delete_expired() == 0
    assert stored_ids() == set(message_ids.values())


def test_cleanup_pages_past_retained_ids(message_ids, monkeypatch):
    monkeypatch.setattr(deduplication, "PAGE_SIZE", 1)

    assert deduplication.delete_expired() == 1
    assert message_ids["done"] not in stored_ids()
