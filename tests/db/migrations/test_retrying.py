"""The upgrade marks the messages that are retrying."""

from importlib import import_module

import pytest

from queues import Delay, handles, send
from queues.db import execute
from queues.models import DeliveryLogEntry, InboxMessage
from tests.support.clock import advance
from tests.support.draining import drain

migration = import_module("queues.migrations.0007_retrying")


@pytest.mark.django_db
@pytest.mark.parametrize(
    ("errors", "has_log", "is_retrying"),
    [
        ([ValueError(), ValueError()], True, True),
        ([ValueError()], False, True),
        ([ValueError(), Delay(1)], True, False),
        ([Delay(1), ValueError()], True, True),
        ([Delay(1)], False, False),
    ],
)
def test_message_is_retrying_unless_it_has_raised_delay_since_it_failed(handlers, errors, has_log, is_retrying):
    @handles("shop.Notify")
    def notify(message):
        raise errors[message.meta.attempts - 1]

    send("shop.Notify", {})
    for _ in errors:
        drain()
        advance(minutes=1)
    InboxMessage.objects.update(failing_since=None)
    if not has_log:
        DeliveryLogEntry.objects.all().delete()

    execute(migration.MARK_RETRYING.format(table="wh_inbox", key="message_id"))

    assert (InboxMessage.objects.get().failing_since is not None) == is_retrying
