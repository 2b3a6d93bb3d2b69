"""One problem opens one page on a channel, however many rules match it."""

import pytest
from django.db.models.functions import Now

from deadletters.contrib.alerts.models import AlertRule, IncidentScope
from deadletters.lifecycle.rules import GIVEN_UP
from deadletters.models import DeadLetter
from queues.maintenance import beat_watch
from queues.models import DueWork
from queues.workers import heartbeat
from tests.contrib.alerts.traffic import CHARGE, MAIL, ORDER, GatewayError, Traffic
from tests.contrib.alerts.week import HOUR
from tests.support.notifications import PAGERDUTY


@pytest.fixture
def traffic(timeline, settings):
    """A shop with a second rule on the pager, for which every charge matters."""
    fields = {"scope": IncidentScope.EMERGENCIES, "message_type": CHARGE, "emergency_threshold": 1}
    AlertRule.objects.create(name="Charges", channel="pager", **fields)
    traffic = Traffic(settings, timeline)
    timeline.run(10, step=10)
    return traffic


def fail_charges(traffic, *errors):
    """Let charges fail, ten minutes apart."""
    for error in errors:
        traffic.send(CHARGE, error, max_attempts=1)
        traffic.timeline.run(10, step=10)


def test_page_of_two_rules_resolves_when_its_letters_are_finished(timeline, traffic):
    fail_charges(traffic, KeyError("total"), KeyError("total"))
    (page,) = timeline.list_opened_pages()
    assert page.resolved_at is None

    DeadLetter.objects.update(recovery_status=GIVEN_UP)
    timeline.run(2)

    (page,) = timeline.list_opened_pages()
    assert page.resolved_at is not None


def test_another_error_opens_its_own_page(timeline, traffic):
    fail_charges(traffic, KeyError("total"), ZeroDivisionError())

    assert len(timeline.list_opened_pages()) == 2


@pytest.mark.sweep
@pytest.mark.parametrize(("has_ended", "page_count"), [(True, 2), (False, 1)])
def test_later_outage_opens_its_own_page_only_if_the_older_outage_has_ended(timeline, traffic, has_ended, page_count):
    traffic.send(MAIL, ConnectionRefusedError(), max_attempts=-1)
    timeline.run(2 * HOUR, step=30)
    if has_ended:  # One message keeps failing, so the page stays open.
        traffic.send(MAIL)
    timeline.run(HOUR, step=30)

    traffic.send(MAIL, GatewayError(503), max_attempts=-1)
    timeline.run(2 * HOUR, step=30)

    assert [page.resolved_at for page in timeline.list_opened_pages()] == [None] * page_count
    assert len(timeline.sent["pager"]) == 2


def test_each_channel_gets_its_own_page(timeline, traffic, settings):
    settings.DEADLETTERS = settings.DEADLETTERS | {
        "ALERT_CHANNELS": settings.DEADLETTERS["ALERT_CHANNELS"] | {"billing": PAGERDUTY}
    }
    AlertRule.objects.filter(name="Charges").update(channel="billing")

    fail_charges(traffic, KeyError("total"), KeyError("total"))

    assert len(timeline.sent["billing"]) == len(timeline.sent["pager"]) == 1


def test_page_is_still_resolved_after_the_rule_that_opened_it_is_disabled(timeline, traffic):
    fail_charges(traffic, KeyError("total"), KeyError("total"))
    AlertRule.objects.filter(name="Charges").update(is_enabled=False)
    timeline.run(1)
    assert timeline.list_opened_pages()[0].resolved_at is None

    DeadLetter.objects.update(recovery_status=GIVEN_UP)
    timeline.run(1)

    assert timeline.list_opened_pages()[0].resolved_at is not None


def test_stopped_beat_opens_and_resolves_one_page(timeline, traffic):
    DueWork.objects.update_or_create(name=beat_watch.TICK, defaults={"due_at": Now() - beat_watch.STAND_IN_GRACE})
    timeline.check()
    DueWork.objects.filter(name=beat_watch.TICK).update(due_at=None)
    timeline.check()

    (page,) = timeline.list_opened_pages()
    assert page.resolved_at is not None


def test_types_that_fall_overdue_in_one_queue_share_a_page_while_other_workers_run(timeline, traffic):
    for message_type in (ORDER, MAIL):
        traffic.send(message_type)
        for minutes in (10, 1):
            timeline.wait(minutes)
            heartbeat.beat()
            timeline.check()

    assert len(timeline.sent["pager"]) == 2
    assert len(timeline.list_opened_pages()) == 1
