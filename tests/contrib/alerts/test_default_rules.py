"""An installation that has never had an alert rule gets rules for its default channel."""

import pytest

from deadletters.contrib.alerts import periodic_work, receivers
from deadletters.contrib.alerts.models import AlertRule, IncidentScope
from deadletters.standalone.environment import get_alert_channels, get_base_url
from tests.support.admin_rows import admin_url
from tests.support.factories import create_user
from tests.support.notifications import PAGERDUTY

pytestmark = pytest.mark.django_db

URL = "json://127.0.0.1:9/?a=b"


@pytest.fixture
def migrate(settings):
    def run(channel="default", url=URL):
        settings.DEADLETTERS = {"BASE_URL": "https://shop.example", "ALERT_CHANNELS": {channel: url}}
        receivers.after_migrate("default")
        return sorted(AlertRule.objects.values_list("kind", flat=True))

    return run


def test_rules_are_created_once_the_default_channel_exists(migrate):
    assert migrate("chat") == []
    assert (
        migrate()
        == migrate()
        == ["connector_silent", "incident", "no_worker", "run_stopped", "schedule_missed", "summary"]
    )


def test_a_channel_that_is_added_later_needs_no_migrate(settings):
    settings.DEADLETTERS = {"BASE_URL": "https://shop.example", "ALERT_CHANNELS": {"default": URL}}

    periodic_work.check_alerts()
    periodic_work.check_alerts()

    assert AlertRule.objects.count() == 6


@pytest.mark.parametrize("channels", [["default", "pager"], ["pager", "default"]])
def test_chat_and_the_pager_get_their_rules_in_either_order(migrate, channels):
    for channel in channels * 2:
        migrate(channel)

    assert AlertRule.objects.filter(channel="default").count() == 6
    assert AlertRule.objects.get(channel="pager").scope == IncidentScope.EMERGENCIES


def test_pager_that_has_had_a_rule_gets_no_other(migrate, admin_client):
    rule = AlertRule.objects.create(name="Mine", kind="spike", channel="pager")
    assert migrate("pager") == ["spike"]

    admin_client.post(admin_url(AlertRule, "delete", rule.pk), {"post": "yes"})

    assert migrate("pager") == []


def test_default_channel_that_is_a_pager_gets_no_rule_for_celery_queues(migrate):
    assert migrate(url=PAGERDUTY) == ["connector_silent", "incident", "run_stopped", "schedule_missed"]


def test_deleted_rules_do_not_return(migrate):
    migrate()
    AlertRule.objects.all().delete()

    assert migrate() == []


def test_an_installation_that_has_had_its_own_rule_gets_only_the_newer_rules(migrate, client):
    rule = AlertRule.objects.create(name="Mine", kind="spike", channel="chat")
    assert migrate() == ["no_worker", "schedule_missed", "spike", "summary"]

    client.force_login(create_user("root", is_superuser=True, is_staff=True))
    client.post(admin_url(AlertRule, "delete", rule.pk), {"post": "yes"})

    assert migrate() == ["no_worker", "schedule_missed", "summary"]


def test_upgraded_installation_gets_the_rule_for_celery_queues(migrate):
    for kind in ("incident", "schedule_missed", "summary"):
        AlertRule.objects.create(name=kind, kind=kind, channel="default")

    assert migrate() == ["incident", "no_worker", "schedule_missed", "summary"]


def test_the_variable_adds_the_default_channel_but_replaces_none(monkeypatch):
    monkeypatch.setenv("DEADLETTERS_ALERT_URL", URL)
    monkeypatch.setenv("DEADLETTERS_ALERT_CHANNELS", "chat=json://chat")
    assert get_alert_channels() == {"chat": "json://chat", "default": URL}

    monkeypatch.setenv("DEADLETTERS_ALERT_CHANNELS", "default=json://chat")
    with pytest.raises(SystemExit, match="DEADLETTERS_ALERT_URL"):
        get_alert_channels()


def test_address_of_a_kubernetes_service_is_not_taken_for_the_port(monkeypatch):
    monkeypatch.setenv("DEADLETTERS_PORT", "tcp://10.0.0.11:80")
    monkeypatch.setenv("DEADLETTERS_ALERT_URL", URL)

    assert get_base_url(["*"], is_https=False) == "http://127.0.0.1:8300"


def test_the_variable_gives_links_a_default_host(monkeypatch):
    monkeypatch.setenv("DEADLETTERS_PORT", "8400")
    assert get_base_url(["localhost"], is_https=False) == ""

    monkeypatch.setenv("DEADLETTERS_ALERT_URL", URL)
    assert get_base_url(["*"], is_https=False) == "http://127.0.0.1:8400"
    assert get_base_url(["localhost", "letters.example"], is_https=True) == "https://letters.example"

    monkeypatch.setenv("DEADLETTERS_BASE_URL", "https://shop.example")
    assert get_base_url(["letters.example"], is_https=True) == "https://shop.example"
