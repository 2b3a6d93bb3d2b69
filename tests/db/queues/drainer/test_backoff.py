"""The retry delays that a handler sets with `backoff`."""

from datetime import timedelta

import pytest

from deadletters.lifecycle.transitions import recover
from deadletters.models import DeadLetter, RecoveryStatus
from deadletters.recovery import timeouts
from queues import Delay, handles
from queues.core.exceptions import InvalidSetting
from queues.core.sources import INBOX, Queue
from queues.store.controls import database_now
from tests.support.clock import advance
from tests.support.sources import always_fail, create_driver

pytestmark = pytest.mark.django_db


@pytest.fixture
def queue_failing_message(handlers, monkeypatch):
    def queue(**options):
        inbox = create_driver(Queue(INBOX), monkeypatch, **options)
        inbox.side_effect = always_fail
        inbox.put()
        return inbox

    return queue


def assert_next_delay(inbox, seconds):
    delay = timedelta(seconds=seconds)
    before = database_now()
    inbox.drain_repeatedly(1)
    (row,) = inbox.rows()
    assert before + delay <= row["scheduled_for"] <= database_now() + delay * 1.1


@pytest.mark.parametrize(
    ("backoff", "delays"),
    [(90.5, [90.5, 90.5]), (timedelta(days=1), [86_400]), ([60, timedelta(hours=1), 600], [60, 3600, 600, 600])],
)
def test_delays_are_used_in_order_and_the_last_repeats(unrelated_rows, queue_failing_message, backoff, delays):
    inbox = queue_failing_message(backoff=backoff)

    for seconds in delays:
        assert_next_delay(inbox, seconds)


def test_raising_delay_does_not_advance_the_backoff(queue_failing_message):
    def postpone(call):
        raise Delay(200)

    inbox = queue_failing_message(backoff=[60, 600, 3600])
    assert_next_delay(inbox, 60)
    inbox.side_effect = postpone
    assert_next_delay(inbox, 200)
    inbox.side_effect = always_fail
    assert_next_delay(inbox, 600)


def test_recovery_starts_at_the_first_delay_and_does_not_time_out_during_it(queue_failing_message):
    inbox = queue_failing_message(backoff=[timedelta(days=3), 60], max_attempts=3)
    inbox.drain_repeatedly(3)
    recover(DeadLetter.objects.get().pk, actor="olga")
    assert_next_delay(inbox, 3 * 86_400)

    advance(days=2)
    timeouts.sweep()

    assert DeadLetter.objects.get().recovery_status == RecoveryStatus.RECOVERING
    assert len(inbox.rows()) == 1


@pytest.mark.parametrize(
    "backoff", [0, -1, True, "60", b"60", [], [60, None], [[60]], {60}, float("nan"), 1e300, timedelta(days=31), abs]
)
def test_unusable_backoff_is_rejected_with_the_accepted_values(handlers, backoff):
    with pytest.raises(InvalidSetting, match=r"backoff is .* seconds or a timedelta.* 30 days"):
        handles("test.Webhook", backoff=backoff)(always_fail)
