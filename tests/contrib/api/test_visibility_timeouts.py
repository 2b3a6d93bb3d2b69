"""Nobody is called about a recovery while its broker may still deliver it."""

from datetime import datetime, timedelta

import pytest
from django.utils import timezone

from deadletters.base.filters.selection import Letters
from deadletters.lifecycle.rules import OUTCOME_TIMEOUT, RECOVERING
from deadletters.models import DeadLetter, RecoveryToken
from deadletters.recovery.dispatcher import dispatch_runs
from queues.db import fetch_value
from tests.support.budgets import AMPLE_SECONDS
from tests.support.factories import create_user
from tests.support.html import select
from tests.support.protocol import RemoteWorker, acknowledgement
from tests.support.runs import item_counts, start_run

pytestmark = pytest.mark.django_db

REDIS = {"brokers": ["redis://cache:6379/0"]}


def publish(heartbeat, *, is_in_run=False):
    """Return a letter whose recovery was published by a worker that has since gone, and its run."""
    worker, run_id = RemoteWorker(), None
    letter = worker.fail()
    if is_in_run:
        run_id = start_run(create_user("lea", "Leads"), Letters(ids=[letter.pk]))
        dispatch_runs(AMPLE_SECONDS)
    else:
        fetch_value("SELECT deadletters_recover_letter(%s, 'test')", [letter.pk])
    worker.send(acknowledgement(*worker.claim()))
    worker.beat(**heartbeat, is_stopped=True)
    letter.refresh_from_db()
    return letter, run_id


def time_out(now):
    return fetch_value("SELECT deadletters_time_out_receipts(10, %s, %s)", [OUTCOME_TIMEOUT, now])


@pytest.mark.parametrize(
    ("heartbeat", "seconds"),
    [
        (REDIS | {"visibility_timeout": 43_200}, 43_200),
        (REDIS | {"visibility_timeout": 10**30}, 31 * 86_400),
        (REDIS, 3_600),
        ({"brokers": ["sqs://localhost/ region=eu-west-1"]}, 1_800),
        ({"brokers": ["amqp://rabbit:5672/"]}, 0),
    ],
)
def test_letter_is_held_only_after_the_visibility_timeout(heartbeat, seconds):
    letter, _run_id = publish(heartbeat)
    deadline = letter.redelivered_at + OUTCOME_TIMEOUT + timedelta(seconds=seconds)

    assert fetch_value("SELECT due_at FROM deadletters_get_progress(%s, now())", [letter.pk]) == deadline
    assert time_out(deadline - timedelta(seconds=1)) == 0
    assert time_out(deadline) == 1


def test_run_goes_on_while_the_letter_keeps_waiting():
    _letter, run_id = publish(REDIS, is_in_run=True)
    later = timezone.now() + OUTCOME_TIMEOUT + timedelta(minutes=5)

    time_out(later)
    fetch_value("SELECT deadletters_end_overdue_items(10, %s)", [later])

    assert item_counts(run_id) == {"timed_out": 1}
    assert DeadLetter.objects.get().recovery_status == RECOVERING


def test_warning_waits_as_long_as_the_recovery_would_have():
    letter, _run_id = publish(REDIS)

    fetch_value("SELECT deadletters_hold_timed_out(ARRAY[%s::uuid], now(), 'wait_ended')", [letter.pk])

    (warning,) = letter.get_warning_details()
    assert warning.waits_until == RecoveryToken.objects.get().sent_at + OUTCOME_TIMEOUT + timedelta(hours=1)


def test_page_says_until_when_the_letter_waits(admin_client):
    letter, _run_id = publish(REDIS)

    times = select(admin_client.get(letter.get_absolute_url()), "[data-wait=sent] time")

    shown = datetime.fromisoformat(times[-1]["datetime"])
    assert abs(shown - letter.redelivered_at - timedelta(hours=2)) < timedelta(seconds=1)
