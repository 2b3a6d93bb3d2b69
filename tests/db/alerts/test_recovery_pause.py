"""A pause of recovery calls nobody for the outage that it prolongs."""

from deadletters.models import DeadLetter
from deadletters.recovery import pausing
from queues import Terminal, handles, send
from queues.models import InboxMessage
from queues.store.controls import database_now
from tests.support.draining import drain


def fail(error):
    @handles("test.N")
    def handle(_message):
        raise error

    send("test.N", 1)
    while drain().messages:
        InboxMessage.objects.update(scheduled_for=database_now())
    assert DeadLetter.objects.exists()


def test_outage_calls_a_person_only_an_hour_after_the_resume(timeline, operator):
    pausing.pause(user=operator)
    fail(ConnectionRefusedError())

    timeline.run(180, step=30)
    pausing.resume(user=operator)
    timeline.run(90, step=15)

    assert timeline.get_pages() == [(240, "trigger")]


def test_short_pauses_do_not_hide_an_outage(timeline, operator):
    fail(ConnectionRefusedError())

    for _ in range(2):
        timeline.run(45, step=15)
        pausing.pause(user=operator)
        pausing.resume(user=operator)

    assert [action for _minute, action in timeline.get_pages()] == ["trigger"]


def test_letter_that_needs_a_person_still_calls_one(timeline, operator):
    pausing.pause(user=operator)
    fail(Terminal("declined"))

    timeline.run(2)

    assert [action for _minute, action in timeline.get_pages()] == ["trigger"]
