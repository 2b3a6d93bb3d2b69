"""Alert rules notify once, through the outbox, without secrets."""

from datetime import timedelta
from io import StringIO
from uuid import uuid4

import pytest
from django.contrib import messages
from django.core import checks
from django.core.management import call_command
from django.db.migrations.recorder import MigrationRecorder
from django.db.models import F
from django.urls import reverse
from django.utils import timezone

from deadletters.connectors.importing.storage import store_messages
from deadletters.connectors.registry import get_connector
from deadletters.connectors.remote.services import remove_source
from deadletters.contrib.alerts import periodic_work
from deadletters.contrib.alerts.models import Alert, AlertKind, AlertRule, IncidentScope
from deadletters.contrib.alerts.services import REARM_AFTER, check_rules
from deadletters.groups import rollup
from deadletters.groups.merging import merge_groups
from deadletters.groups.services import change_group
from deadletters.models import (
    ConnectorState,
    DeadLetter,
    FailureGroup,
    OperatorAction,
    RemoteSource,
    RunState,
    SourceWorker,
)
from deadletters.models.letters import ALERT_MESSAGE_TYPE
from queues.models import OutboxMessage, ServiceInstance
from tests.support.admin_rows import admin_url
from tests.support.connectors import WEBHOOK_CONFIG, build_message, create_worker
from tests.support.draining import drain
from tests.support.factories import create_letter, create_run, create_user
from tests.support.notifications import receive_mail, receive_webhooks

pytestmark = pytest.mark.django_db

BASE_URL = "https://shop.example"


@pytest.fixture(autouse=True)
def webhooks(settings):
    with receive_webhooks() as (url, received):
        channels = {"hook": url, "broken": f"{url}/broken?token=channel-secret"}
        settings.DEADLETTERS = {"BASE_URL": BASE_URL, "ALERT_CHANNELS": channels}
        yield received


@pytest.fixture
def fail(sql):
    """Return a function that dead-letters messages with an error, and returns the most recently seen group."""

    def dead_letter(error="ValueError: declined", count=1, message_type="shop.Pay", cause="terminal"):
        sql(
            "INSERT INTO wh_inbox (message_id, message_type, event_data)"
            " SELECT gen_random_uuid(), %s, '{}' FROM generate_series(1, %s)",
            message_type,
            count,
        )
        sql(
            "SELECT deadletters_move_batch('wh_inbox', jsonb_agg(jsonb_build_object('source_id', message_id,"
            " 'dead_letter_id', gen_random_uuid(), 'failure_reason', 99, 'error_text', %s::text, 'cause', %s::text)),"
            " NULL, 'build-1') FROM wh_inbox",
            error,
            cause,
        )
        rollup.roll_up()
        return FailureGroup.objects.latest("last_seen_at")

    return dead_letter


def create_rule(kind, channel="hook", **fields):
    an_hour_ago = timezone.now() - timedelta(hours=1)
    return AlertRule.objects.create(name="On call", kind=kind, channel=channel, created_at=an_hour_ago, **fields)


def check():
    """Check the rules twice, which must not repeat anything, and publish the notifications."""
    periodic_work.check_alerts()
    periodic_work.check_alerts()
    drain("wh_outbox")


@pytest.mark.parametrize("count", [30, pytest.param(10_000, marks=pytest.mark.slow)])
def test_new_group_reaches_a_webhook_and_a_mail_server_once(settings, webhooks, fail, count):
    with receive_mail() as (url, mails):
        channels = {**settings.DEADLETTERS["ALERT_CHANNELS"], "mail": url}
        settings.DEADLETTERS = {"BASE_URL": BASE_URL, "ALERT_CHANNELS": channels}
        create_rule(AlertKind.INCIDENT)
        create_rule(AlertKind.INCIDENT, "mail")
        for _ in range(2):
            group = fail("LoginError: rejected password=hunter2hunter2", count // 2)
            check()

    (webhook,), (mail,) = webhooks, mails
    for text in (f"{webhook['title']} {webhook['message']}", f"{mail['Subject']} {mail.get_body().get_content()}"):
        assert "LoginError" in text
        assert BASE_URL + group.get_absolute_url() in text
        assert "hunter2" not in text


def test_link_has_the_script_name_although_the_thread_serves_no_request(settings, webhooks, fail):
    settings.FORCE_SCRIPT_NAME = "/ops"
    create_rule(AlertKind.INCIDENT)
    group = fail()

    check()

    assert f"{BASE_URL}/ops/groups/{group.pk}" in webhooks[0]["message"]


def test_groups_from_before_the_rule_are_not_new(webhooks, fail):
    fail()
    FailureGroup.objects.update(state_at=timezone.now() - timedelta(hours=2))
    FailureGroup.objects.update(first_seen_at=F("state_at"))
    create_rule(AlertKind.INCIDENT, scope=IncidentScope.NEW)
    fail()

    check()

    assert webhooks == []


def test_disabled_rules_and_other_types_are_ignored(webhooks, fail):
    create_rule(AlertKind.INCIDENT, is_enabled=False)
    create_rule(AlertKind.INCIDENT, message_type="billing.")
    fail("KeyError: shop")
    fail("ValueError: billing", message_type="billing.Charge")

    check()

    assert ["billing.Charge" in webhook["title"] for webhook in webhooks] == [True]


def test_each_regression_notifies(webhooks, fail):
    create_rule(AlertKind.INCIDENT, scope=IncidentScope.NEW, emergency_threshold=100)
    fail(cause="worker_lost")
    check()
    for expected in (2, 3):
        FailureGroup.objects.update(state="resolved", state_at=F("last_seen_at"))
        fail(cause="worker_lost")
        check()
        assert len(webhooks) == expected


def test_spike_notifies_at_the_threshold_and_rearms(webhooks, fail):
    create_rule(AlertKind.SPIKE, threshold=5)
    fail(count=4)
    check()
    assert webhooks == []

    for _ in range(2):
        fail()
        check()
    assert len(webhooks) == 1

    DeadLetter.objects.update(dead_lettered_at=timezone.now() - timedelta(hours=1))
    Alert.objects.update(last_seen_at=F("last_seen_at") - 2 * REARM_AFTER)
    check()
    fail(count=5)
    check()
    assert len(webhooks) == 2


def test_spike_counts_all_fingerprints_of_a_merged_group(webhooks, fail, operator):
    create_rule(AlertKind.SPIKE, threshold=5)
    fail("ValueError: declined", count=3)
    fail("KeyError: country", count=2)
    check()
    assert webhooks == []

    target_id, source_id = FailureGroup.objects.values_list("pk", flat=True)
    merge_groups(target_id=target_id, merged_ids=[source_id], user=operator)
    check()

    assert len(webhooks) == 1


@pytest.mark.slow
def test_old_letter_rule_does_not_read_every_letter(webhooks, fail, sql):
    create_rule(AlertKind.OLD_LETTER, minutes=60)
    for error in ("ValueError", "KeyError", "TypeError"):
        fail(error, count=500)
    DeadLetter.objects.update(dead_lettered_at=F("dead_lettered_at") - timedelta(hours=2))
    FailureGroup.objects.update(first_seen_at=F("first_seen_at") - timedelta(hours=2))
    sql("ANALYZE wh_dead_letters")
    reads = "SELECT seq_tup_read + idx_tup_fetch AS n FROM pg_stat_xact_user_tables WHERE relname = 'wh_dead_letters'"
    before = sql(reads)[0]["n"]

    assert check_rules() == (3, 0)

    assert sql(reads)[0]["n"] - before < 100


def test_old_letter_notifies_unless_it_is_muted(webhooks):
    create_rule(AlertKind.OLD_LETTER, minutes=60)
    create_letter(dead_lettered_at=timezone.now() - timedelta(minutes=30))
    create_letter(dead_lettered_at=timezone.now() - timedelta(hours=2))
    rollup.roll_up()
    FailureGroup.objects.update(muted_until=timezone.now() + timedelta(days=1))
    check()
    assert webhooks == []

    FailureGroup.objects.update(muted_until=None)
    check()
    assert len(webhooks) == 1


def test_muted_group_does_not_notify(webhooks, fail, operator):
    create_rule(AlertKind.SPIKE, threshold=1)
    change_group(group_id=fail().pk, user=operator, changes={"muted_until": timezone.now() + timedelta(days=1)})

    check()

    assert webhooks == []


def test_only_runs_that_stopped_by_themselves_notify(webhooks):
    create_rule(AlertKind.RUN_STOPPED)
    stopped = {"state": RunState.STOPPED, "finished_at": timezone.now()}
    run = create_run([create_letter()], stop_reason="canary_failed", **stopped)
    create_run([create_letter()], stop_reason="by_user", **stopped)
    notification = create_letter(source_table="wh_outbox", message_type=ALERT_MESSAGE_TYPE)
    create_run([notification], stop_reason="canary_failed", **stopped)

    check()

    assert [run.get_absolute_url() in webhook["message"] for webhook in webhooks] == [True]


def test_command_reports_silent_workers_without_a_worker(webhooks):
    create_rule(AlertKind.WORKER_SILENT)
    for service, minutes in [("billing", 20), ("shop", 20), ("shop", 1)]:
        seen_at = timezone.now() - timedelta(minutes=minutes)
        ServiceInstance.objects.create(
            instance_id=uuid4(), service_name=service, host_name="h", process_id=1, last_heartbeat_at=seen_at
        )

    call_command("dead_letters", "check-alerts", stdout=StringIO())

    assert ["billing" in webhook["title"] for webhook in webhooks] == [True]
    assert not OutboxMessage.objects.exists()


@pytest.mark.parametrize(("minutes_since_upgrade", "expected"), [(20, [True]), (1, [])])
def test_outdated_worker_counts_as_silent_since_the_upgrade(webhooks, minutes_since_upgrade, expected):
    create_rule(AlertKind.WORKER_SILENT)
    MigrationRecorder.Migration.objects.update(applied=timezone.now() - timedelta(minutes=minutes_since_upgrade))
    for service, is_outdated in [("billing", True), ("shop", True), ("shop", False)]:
        ServiceInstance.objects.create(
            instance_id=uuid4(),
            service_name=service,
            host_name="h",
            process_id=1,
            metadata={"is_outdated": is_outdated},
        )

    call_command("dead_letters", "check-alerts", stdout=StringIO())

    assert ["billing" in webhook["title"] for webhook in webhooks] == expected


def test_command_retries_a_notification_that_failed(webhooks, fail):
    create_rule(AlertKind.INCIDENT, "broken")
    fail()
    with pytest.raises(SystemExit):
        call_command("dead_letters", "check-alerts", stdout=StringIO())

    AlertRule.objects.update(channel="hook")
    call_command("dead_letters", "check-alerts", stdout=StringIO())

    assert len(webhooks) == 1


def test_silent_connector_notifies(settings, webhooks):
    backend = {"BACKEND": "deadletters.connectors.base.Connector"}
    settings.DEADLETTERS = {**settings.DEADLETTERS, "CONNECTORS": {"silent": backend, "healthy": backend}}
    create_rule(AlertKind.CONNECTOR_SILENT)
    for name, minutes in [("silent", 20), ("healthy", 1), ("removed", 20)]:
        ConnectorState.objects.create(name=name, last_import_at=timezone.now() - timedelta(minutes=minutes))

    check()

    assert ["silent" in webhook["title"] for webhook in webhooks] == [True]


def test_sources_notify_when_their_workers_are_silent_or_lose_records(webhooks):
    create_rule(AlertKind.CONNECTOR_SILENT)
    for name in ("healthy", "silent", "lossy", "never", "retired"):
        RemoteSource.objects.create(name=name, created_at=timezone.now() - timedelta(hours=2))
    RemoteSource.objects.create(name="new", created_at=timezone.now() - timedelta(minutes=30))
    for name, minutes in [("healthy", 20), ("healthy", 1), ("silent", 20), ("retired", 20)]:
        create_worker(name, age=timedelta(minutes=minutes))
    create_worker("lossy", dropped=3)
    remove_source(user=create_user("lea", "Leads"), name="retired")

    check()
    check()

    assert sorted(webhook["title"].split(" of ")[1].split()[0] for webhook in webhooks) == ["lossy", "never", "silent"]


def test_connector_that_does_not_poll_is_never_silent(settings, webhooks):
    settings.DEADLETTERS = {**settings.DEADLETTERS, "CONNECTORS": {"partner": WEBHOOK_CONFIG}}
    create_rule(AlertKind.CONNECTOR_SILENT)
    store_messages(get_connector("partner"), [build_message()])
    assert ConnectorState.objects.update(last_message_at=timezone.now() - timedelta(days=1))

    check()

    assert not webhooks


def test_failed_notification_is_dead_lettered_and_never_reported(webhooks, fail, configure):
    configure(MAX_ATTEMPTS_OVERRIDE=1)
    create_rule(AlertKind.INCIDENT, "broken")
    fail()
    check()
    rollup.roll_up()
    create_rule(AlertKind.SPIKE, threshold=1, message_type="deadletters.")

    check()

    letter = DeadLetter.objects.get(message_type=ALERT_MESSAGE_TYPE)
    assert "channel-secret" not in letter.error_text
    assert (webhooks, OutboxMessage.objects.count()) == ([], 0)


@pytest.mark.parametrize(("channel", "level"), [("hook", messages.SUCCESS), ("broken", messages.ERROR)])
def test_admin_saves_a_rule_and_reports_the_result_of_its_test(client, webhooks, channel, level):
    client.force_login(create_user("lea", "Leads", is_staff=True))
    data = {"name": "On call", "kind": "spike", "channel": channel, "minutes": 5, "threshold": 10, "_test": "1"}

    response = client.post(admin_url(AlertRule, "add"), data, follow=True)

    assert [message.level for message in response.context["messages"]] == [level]
    assert len(webhooks) == (level == messages.SUCCESS)
    actions = {"alert_rule_added", "alert_test", *(["alert_delivered"] if channel == "hook" else [])}
    assert set(OperatorAction.objects.values_list("action", flat=True)) == actions
    assert "channel-secret" not in response.text


def test_operators_cannot_edit_rules(client):
    client.force_login(create_user("ann", "Operators", is_staff=True))

    assert client.post(admin_url(AlertRule, "add"), {"_test": "1"}).status_code == 403


@pytest.mark.parametrize(
    ("kind", "required"), [("incident", set()), ("old_letter", {"minutes"}), ("spike", {"minutes", "threshold"})]
)
def test_admin_requires_only_the_numbers_that_the_condition_uses(admin_client, kind, required):
    data = {"name": "On call", "kind": kind, "channel": "hook", "minutes": "", "threshold": ""}

    response = admin_client.post(admin_url(AlertRule, "add"), data)

    assert AlertRule.objects.exists() == (not required)
    if required:
        assert set(response.context["adminform"].form.errors) == required


@pytest.mark.parametrize("url", ["slak://hunter/two", "slack://hunter"])
def test_system_check_reports_an_invalid_channel_without_its_url(settings, caplog, url):
    settings.DEADLETTERS = {"BASE_URL": BASE_URL, "ALERT_CHANNELS": {"chat": url, "hook": "json://127.0.0.1"}}

    (error,) = (message for message in checks.run_checks() if message.is_serious())

    assert "chat" in error.msg
    assert "hunter" not in f"{error} {caplog.text}"


def fail_in(source, count=1, error="shop.Timeout: slow", age=timedelta(0), roll_up=True):
    for _ in range(count):
        create_letter(source_table=source, error=error, dead_lettered_at=timezone.now() - age)
    if roll_up:
        rollup.roll_up()


def check_sources(webhooks):
    """Check the rules, and return the sources that the new notifications name."""
    webhooks.clear()
    check()
    return sorted(webhook["message"].partition("Source: ")[2].split()[0] for webhook in webhooks)


def create_source_rules(kind, **fields):
    for source in ("billing", "shipping", "mail"):
        create_rule(kind, source=source, **fields)


def test_group_is_new_to_each_source_when_that_source_first_fails_in_it(webhooks):
    create_source_rules(AlertKind.INCIDENT, scope=IncidentScope.NEW, emergency_threshold=100)
    fail_in("shipping")
    assert check_sources(webhooks) == ["shipping"]
    FailureGroup.objects.update(state="ongoing")

    fail_in("shipping")
    fail_in("billing", age=timedelta(days=2))  # Reported late.

    assert check_sources(webhooks) == ["billing"]
    assert f"{BASE_URL}{FailureGroup.objects.get().get_absolute_url()}?source=billing" in webhooks[0]["message"]


def test_regression_is_reported_to_each_source_that_fails_again(webhooks):
    create_source_rules(AlertKind.INCIDENT, scope=IncidentScope.NEW, emergency_threshold=100)
    for source in ("billing", "shipping", "mail"):
        fail_in(source, age=timedelta(minutes=9))
    check()
    FailureGroup.objects.update(state="resolved", state_at=timezone.now() - timedelta(minutes=8))

    fail_in("billing", age=timedelta(minutes=7), roll_up=False)
    fail_in("shipping", age=timedelta(minutes=6))
    assert check_sources(webhooks) == ["billing", "shipping"]

    fail_in("billing", age=timedelta(minutes=5))
    fail_in("mail", age=timedelta(minutes=5))
    assert check_sources(webhooks) == ["mail"]

    FailureGroup.objects.update(state="resolved", state_at=timezone.now() - timedelta(minutes=4))
    fail_in("shipping")
    assert check_sources(webhooks) == ["shipping"]


@pytest.mark.parametrize("kind", [AlertKind.SPIKE, AlertKind.OLD_LETTER])
def test_only_the_letters_of_the_rules_source_count(webhooks, kind):
    create_source_rules(kind, threshold=3, minutes=10)
    fail_in("shipping", 3)
    fail_in("shipping", age=timedelta(minutes=20))
    fail_in("billing", 2)

    assert check_sources(webhooks) == ["shipping"]


def test_rule_without_a_source_names_the_sources_of_the_group(webhooks):
    create_rule(AlertKind.INCIDENT)
    fail_in("billing")
    fail_in("shipping")
    check()

    assert ["billing, shipping" in webhook["message"] for webhook in webhooks] == [True]


def test_stopped_run_is_reported_to_the_sources_of_its_letters(webhooks):
    create_source_rules(AlertKind.RUN_STOPPED)
    create_run(state=RunState.STOPPED, finished_at=timezone.now(), sources=["billing", "mail"])

    assert check_sources(webhooks) == ["billing", "mail"]


@pytest.mark.parametrize("kind", [AlertKind.WORKER_SILENT, AlertKind.CONNECTOR_SILENT])
def test_silence_is_reported_only_to_its_source(webhooks, kind):
    create_source_rules(kind)
    for source, minutes in [("billing", 60), ("shipping", 0)]:
        RemoteSource.objects.create(name=source)
        seen_at = timezone.now() - timedelta(minutes=minutes)
        SourceWorker.objects.create(source=source, worker_id=uuid4(), last_seen_at=seen_at, destinations=["celery"])

    assert check_sources(webhooks) == ["billing"]


@pytest.mark.parametrize(
    ("kind", "source", "is_saved"),
    [
        (AlertKind.INCIDENT, "billing", True),
        (AlertKind.WORKER_SILENT, "wh_inbox", True),
        (AlertKind.CONNECTOR_SILENT, "wh_inbox", False),
        (AlertKind.INCIDENT, "biling", False),
    ],
)
def test_admin_accepts_only_a_source_that_the_condition_can_match(admin_client, kind, source, is_saved):
    RemoteSource.objects.create(name="billing")
    data = {"name": "Team", "kind": kind, "channel": "hook", "source": source, "minutes": 5}

    admin_client.post(reverse("admin:deadletters_alerts_alertrule_add"), data)

    assert AlertRule.objects.filter(source=source).exists() == is_saved
