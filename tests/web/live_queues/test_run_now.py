"""The page of a message that has left its queue after Run now."""

from datetime import timedelta
from uuid import uuid4

import pytest

from deadletters.live_queues import services
from queues import Delay, cancel, handles, send
from queues.core.sources import INBOX
from queues.models import DeliveryLogEntry, InboxMessage
from tests.support.draining import drain
from tests.support.html import select
from tests.support.queued import from_now
from tests.support.urls import get_url

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("woken", "handlers")]

HOUR = timedelta(hours=1)


def has_succeeded(page, message_id):
    assert not InboxMessage.objects.exists()
    return bool(select(page.get(get_url("message_detail", "inbox", message_id)), "#state.recovered"))


@pytest.mark.parametrize("atomic", [True, False])
@pytest.mark.parametrize("state", ["scheduled", "in a stream", "delayed", "stopped", "due"])
def test_success_is_shown(page, operator, state, atomic):
    errors = [Delay(HOUR)] if state == "delayed" else []

    @handles("shop.Remind", atomic=atomic)
    def remind(message):
        if errors:
            raise errors.pop()

    delay = HOUR if state in ("scheduled", "in a stream") else timedelta(0)
    message_id = send("shop.Remind", 1, delay=delay, stream=uuid4() if state == "in a stream" else None).message_id
    if state == "stopped":
        services.stop(source=INBOX, message_id=message_id, user=operator)
    if state != "due":
        drain()

    services.run_now(source=INBOX, message_id=message_id, user=operator)
    drain()

    assert has_succeeded(page, message_id)


def test_cancelled_message_has_not_succeeded(page, operator):
    message_id = send("shop.Remind", 1, delay=HOUR).message_id
    services.run_now(source=INBOX, message_id=message_id, user=operator)

    assert cancel(message_id)

    assert not has_succeeded(page, message_id)


def test_scheduled_message_that_falls_due_by_itself_is_not_logged():
    handles("shop.Remind")(lambda message: None)
    send("shop.Remind", 1, delay=HOUR)
    InboxMessage.objects.update(scheduled_for=from_now(minutes=-1))

    assert drain().counts == {"success": 1}
    assert not DeliveryLogEntry.objects.exists()


def test_nothing_is_logged_if_the_log_is_off(operator, settings):
    settings.QUEUES = {**settings.QUEUES, "DELIVERY_LOG": "off"}
    handles("shop.Remind")(lambda message: None)
    services.run_now(source=INBOX, message_id=send("shop.Remind", 1, delay=HOUR).message_id, user=operator)

    assert drain().counts == {"success": 1}
    assert not DeliveryLogEntry.objects.exists()
