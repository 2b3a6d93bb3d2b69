"""A retry after a deploy that fails with the same error is not news."""

import pytest

from deadletters.contrib.alerts.models import AlertKind, AlertRule
from deadletters.models import FailureGroup
from deadletters.recovery import builds, pausing
from deadletters.recovery.dispatcher import dispatch_runs
from queues.db import fetch_value
from tests.support.budgets import AMPLE_SECONDS
from tests.support.deploys import BUG, Shop
from tests.support.html import get_text


@pytest.fixture
def shop(timeline, settings):
    AlertRule.objects.create(name="Spike", kind=AlertKind.SPIKE, channel="default", threshold=10, minutes=5)
    AlertRule.objects.create(name="Old", kind=AlertKind.OLD_LETTER, channel="default", minutes=180)
    AlertRule.objects.update(emergency_threshold=1)
    shop = Shop(settings, timeline)
    shop.deploy("1.1", BUG, minutes=1)
    return shop


def leave_letters(shop, quantity):
    """Create letters, and wait until every rule has reported them."""
    shop.order(quantity)
    shop.work(360, step=120)
    assert shop.timeline.get_titles()
    assert shop.timeline.get_pages()
    shop.timeline.sent.clear()


@pytest.mark.parametrize(("letters", "deploys"), [(1, 2), (15, 1), pytest.param(1, 20, marks=pytest.mark.slow)])
def test_deploys_that_fix_nothing_send_no_notification(shop, timeline, letters, deploys):
    leave_letters(shop, letters)

    for number in range(deploys):
        timeline.check()
        shop.deploy(f"2.{number}", BUG, minutes=0)
        builds.check()
        dispatch_runs(AMPLE_SECONDS)
        timeline.check()  # The rules also see the letters while they are being retried.
        shop.work(360, step=120)
        assert shop.list_called(shop.build)

    assert timeline.get_titles() == []
    assert timeline.get_pages() == []


@pytest.mark.slow
def test_untried_letters_are_announced_once_and_counted_on_their_group(shop, timeline, admin_client):
    leave_letters(shop, 40)

    for build in ("2.0", "2.1"):
        shop.deploy(build, BUG, minutes=4)

    (notification,) = [notification for _minute, notification in timeline.sent["default"]]
    assert f"left {40 - len(shop.list_called('2.0'))} letters untried" in notification.body
    group = FailureGroup.objects.get()
    assert notification.title.endswith(f": {group.title} in {group.message_type}")
    page = admin_client.get(group.get_absolute_url())
    assert f"left {40 - len(shop.list_called('2.1'))} letters untried" in get_text(page, "[data-untried]")


@pytest.mark.slow
def test_retry_that_another_error_stops_is_reported(shop, timeline):
    leave_letters(shop, 25)

    shop.deploy("1.2", ZeroDivisionError())

    assert len([title for title in timeline.get_titles() if "A run has stopped" in title]) == 1


def test_successful_retry_resolves_the_page(shop, timeline):
    leave_letters(shop, 1)

    shop.deploy("1.0")

    assert [action for _minute, action in timeline.get_pages()] == ["resolve"]


def test_deploy_during_a_pause_neither_hides_a_letter_nor_repeats_its_page(shop, timeline, operator):
    pausing.pause(user=operator)
    shop.order()

    shop.deploy("1.2", BUG)
    assert [action for _minute, action in timeline.get_pages()] == ["trigger"]
    assert fetch_value("SELECT kind FROM deadletters_count_unfinished(NULL, '', now(), true)") == "needs_person"

    pausing.resume(user=operator)
    shop.work()
    assert shop.list_called("1.2")
    assert len(timeline.get_pages()) == 1
