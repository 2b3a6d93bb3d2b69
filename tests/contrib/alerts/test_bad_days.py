"""A bad deploy and outages from start to end, with one order a minute and every default."""

from collections import Counter
from itertools import count

import pytest

from deadletters.models import DeadLetter, RecoveryStatus
from queues import handles, send
from queues.models import InboxMessage, ServiceInstance
from tests.support.waiting import create_policy

# In one transaction, each step of the clock would leave a version of every row for all later queries to read.
pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

ORDER = "shop.PlaceOrder"


class Shop:
    """Takes numbered orders, and counts how often each is handled. The handler raises `error`, unless that is None."""

    def __init__(self):
        self.error, self.numbers, self.placed, self.handled = None, count(), Counter(), Counter()
        handles(ORDER)(self.handle)

    def handle(self, message):
        if self.error:
            raise self.error
        self.handled[message.payload] += 1

    def order(self):
        self.placed[number := next(self.numbers)] += 1
        send(ORDER, number)


@pytest.fixture
def shop(timeline):
    shop = Shop()
    timeline.run(2, shop.order)
    timeline.minute = 0
    return shop


@pytest.fixture
def deploy(settings, shop):
    def deploy(build, error=None):
        ServiceInstance.objects.all().delete()
        settings.QUEUES = {**settings.QUEUES, "GENERATION": build}
        shop.error = error

    return deploy


@pytest.mark.essential
def test_bad_deploy_pages_within_six_minutes_and_its_rollback_repairs_it_within_ten(timeline, shop, deploy):
    deploy("1.1", KeyError("total"))
    timeline.run(40, shop.order)
    assert timeline.get_pages() == [(6, "trigger")]
    assert DeadLetter.objects.filter(recovery_status=RecoveryStatus.PENDING).count() > 10
    assert timeline.get_titles() == [
        f"Action needed. Incident started: KeyError in {ORDER}",
        f"Emergency. Incident escalated: KeyError in {ORDER}",
    ]

    deploy("1.0")
    timeline.run(10, shop.order)

    assert shop.handled == shop.placed
    assert [action for _minute, action in timeline.get_pages()] == ["trigger", "resolve"]


@pytest.mark.parametrize(("minutes", "pages"), [(10, []), (65, ["trigger", "resolve"]), (180, ["trigger", "resolve"])])
def test_work_is_done_within_ten_minutes_of_the_end_of_an_outage(timeline, shop, minutes, pages):
    shop.error = ConnectionRefusedError()
    early = max(minutes - 30, 0)  # Its start passes in longer steps, to save time.
    timeline.run(early, lambda: [shop.order() for _ in range(5)], step=5)
    timeline.run(minutes - early, shop.order)
    assert timeline.get_titles()[0].startswith("Retrying automatically.")
    assert not [title for title in timeline.get_titles() if title.startswith("No action needed")]

    shop.error = None
    timeline.run(10, shop.order)

    assert shop.handled == shop.placed
    assert not InboxMessage.objects.exists()
    assert [action for _minute, action in timeline.get_pages()] == pages
    assert all(minute <= 60 for minute, action in timeline.get_pages() if action == "trigger")


def test_hour_of_a_letter_starts_at_its_first_failed_attempt(timeline, shop):
    handles("shop.Refund")(lambda message: 1 / message.payload)
    create_policy(message_type="shop.Refund")
    send("shop.Refund", 0)

    timeline.run(65, lambda: send("shop.Refund", 1), step=5)  # The successes keep the type from stalling.

    assert timeline.get_pages() == [(60, "trigger")]
    assert "unfinished after 60 min" in timeline.sent["pager"][0][1].body


def test_one_failure_and_then_two_hundred_give_a_second_notification(timeline):
    handles("shop.Notify", max_attempts=1)(lambda _message: 1 / 0)
    timeline.run(30, lambda: send("shop.Notify", {}), step=30)
    for _ in range(200):
        send("shop.Notify", {})

    timeline.run(2)

    start, growth = (notification for _minute, notification in timeline.sent["default"])
    assert "1 letter:" in start.body
    assert "201 letters:" in growth.body
