"""Alerts reach pagers that cannot resolve, and leave workers that lack the dashboard's URLs."""

from datetime import timedelta

import pytest
from django.core.exceptions import ImproperlyConfigured
from django.db.models.functions import Now

from deadletters.contrib.alerts import channels, periodic_work
from deadletters.contrib.alerts.models import AlertKind, AlertRule
from deadletters.groups.refingerprint import update_groups
from deadletters.lifecycle.rules import Event
from deadletters.lifecycle.transitions import apply_event
from deadletters.models import DeadLetter
from queues.maintenance import job_runner, periodic
from queues.models import DueWork
from tests.contrib.alerts.traffic import MAIL, ORDER, Traffic
from tests.support.draining import drain
from tests.support.html import get_text
from tests.support.notifications import PAGERDUTY, mock_pager, receive_webhooks

urlpatterns = []  # This module is the URLconf of a worker.


@pytest.fixture
def fail(timeline, settings):
    traffic = Traffic(settings, timeline)

    def create_letters(message_type=ORDER):
        for _ in range(25):
            traffic.send(message_type, KeyError("total"), max_attempts=1)
        drain()

    return create_letters


def use_channels(settings, **urls):
    settings.DEADLETTERS = {**settings.DEADLETTERS, "ALERT_CHANNELS": urls}
    AlertRule.objects.exclude(channel__in=urls).delete()


@pytest.mark.sweep
@pytest.mark.parametrize(
    ("url", "resolutions"),
    [(PAGERDUTY, 1), (f"betterstack://{'a' * 24}", 0), (f"https://api.spike.sh/v1/alerts/{'a' * 32}", 0)],
    ids=["PagerDuty", "Better Stack", "Spike"],
)
def test_only_a_pager_that_can_resolve_gets_a_resolution(fail, settings, monkeypatch, url, resolutions):
    use_channels(settings, pager=url)
    with mock_pager(monkeypatch) as take_events:
        fail()
        assert len(take_events()) == 1
        fail(MAIL)
        assert len(take_events()) == resolutions  # Without a key, an addition to the page would open another one.

        apply_event(list(DeadLetter.objects.values_list("pk", flat=True)), Event.GIVE_UP)

        assert len(take_events()) == resolutions


def test_log_source_of_better_stack_is_not_a_pager(settings):
    url = f"betterstack://{'a' * 24}@logs.example"
    settings.DEADLETTERS = {"BASE_URL": "https://shop.example", "ALERT_CHANNELS": {"logs": url}}

    assert not channels.is_pager("logs")


@pytest.mark.parametrize("urlconf", [__name__, None])
def test_worker_without_the_urls_sends_alerts_and_names_the_remedy(fail, settings, admin_client, urlconf):
    web_urlconf = settings.ROOT_URLCONF
    for kind in set(AlertKind.values) - set(AlertRule.objects.values_list("kind", flat=True)):
        AlertRule.objects.create(name=kind, kind=kind, channel="default")
    fail()
    update_groups()
    with receive_webhooks() as (url, received):
        use_channels(settings, default=url)
        settings.ROOT_URLCONF = urlconf
        with pytest.raises(ImproperlyConfigured):
            periodic_work.check_alerts(AlertKind.values)
        drain("wh_outbox")

    assert any("KeyError" in webhook["title"] for webhook in received)
    assert not any("shop.example" in webhook["message"] for webhook in received)

    states = [state for state in periodic.find_due(everything=True) if state.job.name == "check alerts"]
    DueWork.objects.update(created_at=Now() - timedelta(hours=1), succeeded_at=Now() - timedelta(hours=1))
    job_runner.start_runs(states)
    settings.ROOT_URLCONF = web_urlconf
    assert "ROOT_URLCONF" in get_text(admin_client.get("/"), "[data-cause=failing]")
