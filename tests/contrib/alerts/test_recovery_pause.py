"""A pause of recovery has no effect on alerts, except that they mention it."""

import pytest

from deadletters.models import DeadLetter
from deadletters.recovery import pausing
from queues import Terminal, handles, send
from queues.models import InboxMessage
from queues.store.controls import database_now
from tests.support.draining import drain


def fail(error, count=1):
    @handles("test.N")
    def handle(_message):
        raise error

    for number in range(count):
        send("test.N", number)
    while drain().messages:
        InboxMessage.objects.update(scheduled_for=database_now())
    assert DeadLetter.objects.exists()


@pytest.mark.sweep
@pytest.mark.parametrize("is_paused", [True, False])
def test_outage_notifies_at_once_and_pages_after_an_hour(timeline, operator, is_paused):
    if is_paused:
        pausing.pause(user=operator)
    timeline.wait(24 * 60)
    start = timeline.minute
    fail(ConnectionRefusedError(), 20)

    timeline.run(120, step=30)

    assert timeline.get_pages() == [(start + 60, "trigger")]
    assert [minute - start for minute, _notification in timeline.sent["default"]] == [0, 60]
    for _minute, notification in timeline.sent["default"] + timeline.sent["pager"]:
        assert ("Recovery is paused" in notification.body) == is_paused
    assert ("automatic" in timeline.get_titles()[0]) != is_paused


@pytest.mark.slow
def test_pauses_neither_delay_nor_resolve_a_page(timeline, operator):
    fail(ConnectionRefusedError())

    for _ in range(2):
        timeline.run(15, step=15)
        pausing.pause(user=operator)
        timeline.run(30, step=15)
        pausing.resume(user=operator)
    timeline.run(15, step=15)

    assert timeline.get_pages() == [(60, "trigger")]
    assert [minute for minute, _notification in timeline.sent["default"]] == [0, 60]


@pytest.mark.parametrize(("source", "is_mentioned"), [("inbox", True), ("outbox", False)])
def test_notification_mentions_only_a_pause_of_its_own_source(timeline, operator, source, is_mentioned):
    pausing.pause(user=operator, sources=[source])
    fail(Terminal("declined"))

    timeline.run(1)

    ((_minute, notification),) = timeline.sent["default"]
    assert ("Recovery is paused" in notification.body) == is_mentioned


def test_bug_still_pages(timeline, operator):
    pausing.pause(user=operator)
    fail(KeyError("total"), 2)

    timeline.run(2)

    assert [action for _minute, action in timeline.get_pages()] == ["trigger"]
