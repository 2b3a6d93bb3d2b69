"""The pages agree with an alert that calls a person for letters that automation has."""

from datetime import timedelta

import pytest
from django.utils import timezone

from deadletters.models import AlertRule, DeadLetter, FailureGroup, Stall
from deadletters.reports.backlog import get_backlog
from queues.core.sources import INBOX
from tests.support.html import select
from tests.support.runs import OrderHandler, dead_letter_messages
from tests.support.waiting import create_policy, run_schedule


@pytest.fixture
def orders(timeline):
    create_policy()
    handler = OrderHandler()
    dead_letter_messages(1)
    timeline.check()
    return handler


def list_needing_person():
    return [row.group for row in get_backlog(now=timezone.now()).needing_person]


def test_overdue_incident_lists_the_group_that_its_letter_is_in_now(timeline, orders, admin_client):
    AlertRule.objects.update(outage_minutes=20)
    orders.error = TimeoutError
    run_schedule(after=timedelta(minutes=2))
    timeline.check()
    assert list_needing_person() == []

    timeline.wait(21)
    timeline.check()

    group = FailureGroup.objects.get(title="TimeoutError")
    assert list_needing_person() == [group]
    assert select(admin_client.get(group.get_absolute_url()), "#next [data-overdue]")


@pytest.mark.parametrize("has_called", [False, True])
def test_stall_that_has_called_a_person_lists_the_groups_of_its_letters(timeline, orders, has_called):
    since = timezone.now() - timedelta(minutes=10)
    Stall.objects.create(
        rule=AlertRule.objects.first(),
        source=INBOX,
        lane=DeadLetter.objects.get().message_type,
        started_at=since,
        first_seen_at=since,
        is_announced=True,
        called_at=since if has_called else None,
    )

    timeline.check()

    assert bool(list_needing_person()) == has_called
