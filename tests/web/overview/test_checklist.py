"""The overview's first steps and reminders."""

import pytest
from django.utils import timezone

from deadletters.contrib.alerts import channels
from deadletters.contrib.alerts.models import AlertRule
from deadletters.groups import rollup
from deadletters.models import ConnectorState, DeadLetter, FailureGroup, RecoveryStatus, RemoteSource
from deadletters.web.overview.checklist import SETUP_PERIOD
from tests.support.connectors import configure_memory_connector, create_worker
from tests.support.draining import drain
from tests.support.factories import create_letter, create_user
from tests.support.grouping import create_group
from tests.support.html import HTMX, get_links, select, select_one
from tests.support.notifications import receive_webhooks
from tests.support.overview import OVERVIEW, get_section

pytestmark = pytest.mark.django_db


@pytest.fixture
def staff_page(signed_in):
    return signed_in(create_user("lea", "Leads", is_staff=True))


def list_done(client):
    return [step["id"] for step in select(get_section(client, "setup"), "li:has(.chip)")]


def list_shown(client):
    section = select_one(client.get(OVERVIEW), "#overview-setup")
    return [tag["id"] for tag in select(client.get(section["hx-get"], headers=HTMX), "#first-steps, .reminder")]


def test_empty_overview_leads_to_the_built_in_queues(staff_page):
    link = select_one(staff_page.get(OVERVIEW), "#built-in-queues a")

    assert staff_page.get(link["href"]).resolver_match.url_name == "queue_overview"


def test_a_source_counts_once_its_worker_has_connected(staff_page):
    RemoteSource.objects.create(name="billing")
    assert list_done(staff_page) == []

    create_worker("billing")

    assert list_done(staff_page) == ["step-source"]


@pytest.mark.parametrize(("backend", "done"), [(None, ["step-source"]), ("celery.CeleryConnector", [])])
def test_an_import_counts_unless_the_source_needs_workers(staff_page, settings, backend, done):
    connector = configure_memory_connector(settings, backend and {"BACKEND": f"deadletters.connectors.{backend}"})
    assert list_done(staff_page) == []

    ConnectorState.objects.create(name=connector.name, last_import_at=timezone.now())

    assert list_done(staff_page) == done


def test_the_steps_end_when_a_channel_has_accepted_an_alert(staff_page, settings):
    create_letter()
    with receive_webhooks() as (url, _received):
        urls = {"hook": url, "broken": f"{url}/broken"}
        settings.DEADLETTERS = {"BASE_URL": "https://shop.example", "ALERT_CHANNELS": urls}
        for channel in ("broken", "hook"):
            channels.enqueue(channel, channels.Notification(title="New error", body="Declined"))
            assert (list_done(staff_page), "first-steps" in list_shown(staff_page)) == (
                ["step-source", "step-failure"],
                True,
            )
            drain("wh_outbox")

    assert (len(list_done(staff_page)), "first-steps" in list_shown(staff_page)) == (3, False)


def test_an_operator_sees_the_steps_only_on_an_empty_dashboard(page):
    assert list_shown(page) == ["first-steps"]
    assert not [url for url in get_links(page.get(OVERVIEW), "#overview-setup a") if "admin" in url]

    create_letter()

    assert list_shown(page) == []


def test_an_established_installation_has_no_steps_even_without_letters(staff_page):
    create_group()
    rollup.roll_up()
    FailureGroup.objects.update(first_seen_at=timezone.now() - 2 * SETUP_PERIOD)
    DeadLetter.objects.all().delete()

    assert list_shown(staff_page) == ["no-alerts", "no-retention"]


@pytest.mark.parametrize(
    ("fields", "shown"), [({}, []), ({"is_enabled": False}, ["no-alerts"]), ({"channel": "removed"}, ["no-alerts"])]
)
def test_a_lead_is_reminded_unless_a_rule_can_notify(staff_page, settings, fields, shown):
    settings.DEADLETTERS = {
        "BASE_URL": "https://shop.example",
        "ALERT_CHANNELS": {"hook": "json://127.0.0.1:9"},
        "RETENTION_DAYS": {"recovered": 30},
    }
    create_group()
    FailureGroup.objects.update(first_seen_at=timezone.now() - 2 * SETUP_PERIOD)
    AlertRule.objects.create(**{"name": "On call", "kind": "incident", "channel": "hook", **fields})

    assert list_shown(staff_page) == shown


def test_a_lead_is_warned_while_a_channel_refuses_a_notification(staff_page, settings):
    with receive_webhooks() as (url, _received):
        settings.DEADLETTERS = {"BASE_URL": "https://shop.example", "ALERT_CHANNELS": {"hook": f"{url}/broken"}}
        channels.enqueue("hook", channels.Notification(title="New error", body="Declined"))
        assert not select(staff_page.get(OVERVIEW), "#failing-alerts")

        drain("wh_outbox")

    assert [staff_page.get(link).status_code for link in get_links(staff_page.get(OVERVIEW), "#failing-alerts a")] == [
        200
    ]


@pytest.mark.parametrize(("status", "is_shown"), [(RecoveryStatus.PENDING, True), (RecoveryStatus.RECOVERED, False)])
def test_the_warning_lasts_while_a_notification_is_an_open_letter(staff_page, settings, status, is_shown):
    settings.DEADLETTERS = {"BASE_URL": "https://shop.example", "ALERT_CHANNELS": {"hook": "json://127.0.0.1:9"}}
    create_letter(message_type="deadletters.Alert", destination="alert:hook", status=status)

    assert bool(select(staff_page.get(OVERVIEW), "#failing-alerts")) is is_shown


def test_every_user_sees_a_failing_channel_until_that_channel_works(page, settings):
    with receive_webhooks() as (url, _received):
        settings.DEADLETTERS = {"BASE_URL": "https://shop.example", "ALERT_CHANNELS": {"hook": url, "other": url}}
        create_letter(message_type="deadletters.Alert", destination="alert:hook")
        for channel in ("other", "hook"):
            (notice,) = select(get_section(page, "status"), "#failing-alerts .notice")
            assert "127.0.0.1" not in str(notice)

            AlertRule.objects.create(name=channel, kind="spike", channel=channel)
            channels.send(channel, channels.Notification(title="Test", body="Test"))

    assert not select(get_section(page, "status"), "#failing-alerts")
