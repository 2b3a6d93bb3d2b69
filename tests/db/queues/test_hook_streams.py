"""A hook cannot send a message that would wait behind the hook's own letter."""

import pytest
from django.db import transaction

from deadletters.letters.services import change_letter, recover
from deadletters.models import DeadLetter
from queues import Terminal, asend, handles, on_dead_letter, publish, send
from queues.core.sources import OUTBOX
from queues.hooks import subscribe
from queues.models import InboxMessage, OutboxMessage
from queues.transports.inbox import InboxTransport
from tests.support.draining import drain

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("handlers")]

CHARGE, CANCEL = "orders.Charge", "orders.Cancel"


def decline(*_):
    raise Terminal("declined")


def add_hook(hook):
    on_dead_letter(CHARGE)(hook)
    subscribe()


@pytest.fixture
def cancelled(configure):
    configure(ROUTES={"billing": "inbox"})
    cancelled = []
    handles(CANCEL)(cancelled.append)
    return cancelled


@pytest.mark.parametrize("sender", [send, asend])
def test_send_to_the_blocked_stream_is_refused_with_the_remedy(cancelled, sender):
    handles(CHARGE)(decline)
    add_hook(lambda letter: sender(CANCEL, 7, stream="order-7"))
    send(CHARGE, 7, stream="order-7")

    drain()

    assert not InboxMessage.objects.exists()
    assert "without a stream" in DeadLetter.objects.get(message_type=f"dead_letter:{CHARGE}").error_text


@pytest.mark.parametrize(
    ("options", "stream"), [({}, None), ({}, "cancel-7"), ({"after_death": "continue"}, "order-7")], ids=str
)
def test_send_that_does_not_wait_is_allowed(cancelled, options, stream):
    handles(CHARGE, **options)(decline)
    add_hook(lambda letter: send(CANCEL, 7, stream=stream))
    send(CHARGE, 7, stream="order-7")

    drain()

    assert len(cancelled) == 1


def test_hook_of_an_inbox_letter_may_publish_to_a_stream_of_the_same_name(cancelled):
    handles(CHARGE)(decline)
    add_hook(lambda letter: publish(CANCEL, 7, destination="billing", stream="order-7"))
    send(CHARGE, 7, stream="order-7")

    drain()

    assert OutboxMessage.objects.count() == 1


def test_publish_behind_an_outbox_letter_is_refused_until_that_is_given_up(cancelled, monkeypatch, operator):
    monkeypatch.setattr(InboxTransport, "publish", decline)
    add_hook(lambda letter: publish(CANCEL, 7, destination="billing", stream="order-7"))
    publish(CHARGE, 7, destination="billing", stream="order-7")
    drain(OUTBOX)

    drain()
    assert not OutboxMessage.objects.exists()

    charge, hook = DeadLetter.objects.order_by("dead_lettered_at")
    change_letter(dead_letter_id=charge.pk, user=operator, action="give_up", reason="Declined")
    recover(dead_letter_id=hook.pk, user=operator)
    drain()
    assert OutboxMessage.objects.count() == 1


def test_other_handlers_may_send_to_a_blocked_stream(cancelled):
    handles(CHARGE)(decline)
    handles("orders.Remind")(lambda message: send(CANCEL, 7, stream="order-7"))
    add_hook(lambda letter: send("orders.Remind", 7))
    send(CHARGE, 7, stream="order-7")

    drain()

    assert InboxMessage.objects.get().message_type == CANCEL


@pytest.mark.django_db(transaction=True)
def test_send_from_a_callback_is_refused_and_logged(cancelled, caplog):
    handles(CHARGE)(decline)
    add_hook(lambda letter: transaction.on_commit(lambda: send(CANCEL, 7, stream="order-7")))
    send(CHARGE, 7, stream="order-7")

    drain()

    assert not InboxMessage.objects.exists()
    assert "without a stream" in caplog.text
    assert send(CANCEL, 7, stream="order-7").is_new
