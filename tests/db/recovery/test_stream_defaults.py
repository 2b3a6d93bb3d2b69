"""A stream's default behaviour after a dead letter, and the order in which policies and deploys recover its letters."""

import pytest
from django.utils import timezone

from deadletters.groups import rollup
from deadletters.letters.services import change_letter
from deadletters.lifecycle.decisions import decide
from deadletters.live_queues.services import dead_letter
from deadletters.models import DeadLetter, Decision
from deadletters.models.letters import ALERT_MESSAGE_TYPE
from queues import Terminal, handles, publish, send, tasks
from queues.core.sources import INBOX, OUTBOX
from queues.db import fetch_all
from queues.models import InboxMessage, OutboxMessage, StreamBlock
from queues.transports.inbox import InboxTransport
from tests.support.deploys import BUG, ORDER, Shop
from tests.support.draining import drain
from tests.support.timeline import Timeline

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("handlers")]

OUTAGE = ConnectionRefusedError("The warehouse is down.")
DECLINED = Terminal("declined")


@pytest.fixture
def open_shop(settings):
    return lambda **options: Shop(settings, Timeline(), max_attempts=1, **options)


def decline(*_):
    raise Terminal("declined")


def send_on_schedule(message_type, payload, stream):
    tasks.send.apply([message_type, payload, stream], throw=True)


def send_now(message_type, payload, stream):
    send(message_type, payload, stream=stream)


def count_by_kind():
    rollup.roll_up()
    statement = "SELECT kind, sum(letters) FROM deadletters_count_unfinished(NULL, '', now(), true) GROUP BY 1"
    return dict(fetch_all(statement))


@pytest.mark.parametrize(
    ("sender", "options", "is_blocked"),
    [
        (send_now, {}, True),
        (send_now, {"after_death": "continue"}, False),
        (send_now, {"coalesce": True}, False),
        (send_now, {"coalesce": True, "after_death": "hold"}, True),
        (send_on_schedule, {}, False),
        (send_on_schedule, {"after_death": "hold"}, True),
    ],
)
@pytest.mark.parametrize("is_manual", [False, True])
def test_stream_waits_for_a_letter_unless_its_next_message_is_independent(
    operator, sender, options, is_blocked, is_manual
):
    shipped = []
    handles("test.Reserve", **options)(decline)
    handles("test.Ship")(shipped.append)
    sender("test.Reserve", 1, "order")
    if is_manual:
        dead_letter(source=INBOX, message_id=InboxMessage.objects.get().pk, user=operator, reason="Wrong order")
    send("test.Ship", 1, stream="order")

    drain()

    assert DeadLetter.objects.count() == 1
    assert len(shipped) == (0 if is_blocked else 1)


@pytest.mark.parametrize(
    ("message_type", "overrides", "queued_count"),
    [("test.Paid", {}, 1), ("test.Paid", {"HOLD_OUTBOX_TYPES": ["bank.*"]}, 0), (ALERT_MESSAGE_TYPE, {}, 0)],
)
def test_outbox_waits_for_every_letter_but_an_alert(configure, monkeypatch, message_type, overrides, queued_count):
    configure(ROUTES={"here": "inbox"}, **overrides)
    monkeypatch.setattr(InboxTransport, "publish", decline)
    for number in range(2):
        publish(message_type, number, destination="here", stream="order")

    drain(OUTBOX)

    assert OutboxMessage.objects.count() == queued_count


def test_newer_message_waits_until_a_policy_has_recovered_the_older(open_shop):
    shop = open_shop()
    shop.error = OUTAGE
    shop.order(stream="price")
    shop.error = None
    shop.order(stream="price")

    shop.work(3)

    assert shop.completed == [0, 1]


def test_letter_that_did_not_block_does_not_start_to_when_its_recovery_fails(open_shop):
    shop = open_shop()
    shop.error = OUTAGE
    shop.order(stream="price")
    fetch_all("SELECT queues_unblock_stream(queue, stream_id) FROM wh_streams")

    shop.work(3)

    assert len(shop.calls[0]) > 1
    assert not StreamBlock.objects.exists()


def fail_first_for_good_and_two_in_an_outage(shop):
    shop.fail([0], DECLINED)
    shop.error = OUTAGE
    shop.order(3, stream="crm")
    shop.error = None
    shop.work(3)


def test_continuing_stream_recovers_letters_behind_a_terminal_one(open_shop):
    shop = open_shop(after_death="continue")

    fail_first_for_good_and_two_in_an_outage(shop)

    assert sorted(shop.completed) == [1, 2]


def test_letters_of_other_streams_need_attention_until_the_first_is_decided(open_shop, operator):
    shop = open_shop(coalesce=True)

    fail_first_for_good_and_two_in_an_outage(shop)

    decisions = decide([shop.get_letter(number).pk for number in (1, 2)], now=timezone.now()).values()
    assert [(each.decision, each.needs_attention) for each in decisions] == [(Decision.STREAM_BLOCKED, True)] * 2
    assert count_by_kind() == {"needs_person": 3}

    change_letter(dead_letter_id=shop.get_letter(0).pk, user=operator, action="give_up", reason="Not needed")
    assert count_by_kind() == {"automatic": 2}
    shop.work(3)
    assert shop.completed == [1, 2]


def test_equal_messages_of_application_code_are_all_repeated(open_shop):
    shop = open_shop()
    shop.deploy("2.0", BUG, minutes=0)
    for _ in range(3):
        send(ORDER, 7)
    shop.use_attempts()

    shop.deploy("3.0", minutes=4)

    assert shop.completed == [7] * 3
