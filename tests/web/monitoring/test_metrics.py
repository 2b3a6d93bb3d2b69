"""The Prometheus endpoint: access, values and documentation."""

import re
from datetime import timedelta
from pathlib import Path
from secrets import token_hex

import pytest
from django.urls import reverse
from django.utils import timezone
from prometheus_client.parser import text_string_to_metric_families

from deadletters.common.scheduled_runs import Step
from deadletters.models import ConnectorState, Disposition, RecoveryStatus
from queues import handles, send
from tests.support.celery_queues import add_samples, add_worker
from tests.support.clock import advance
from tests.support.connectors import WEBHOOK_CONFIG
from tests.support.factories import create_letter
from tests.support.projecting import create_perspectives_in_many_states
from tests.support.queued import block_stream, create_message
from tests.support.schedules import create_row, record_step, sends, start_beat

pytestmark = pytest.mark.django_db

ROOT = Path(__file__).parents[3]
URL = reverse("deadletters:metrics")
TOKEN = "a-token-for-prometheus"


@pytest.fixture(autouse=True)
def token(settings):
    connectors = {"billing": {"BACKEND": "tests.support.connectors.MemoryConnector"}, "partner": WEBHOOK_CONFIG}
    settings.DEADLETTERS = {"METRICS_TOKEN": TOKEN, "CONNECTORS": connectors}


def scrape(client):
    """Return the samples as {(name, *label values in alphabetical order of the labels): value}."""
    response = client.get(URL, headers={"Authorization": f"Bearer {TOKEN}"})
    assert response.status_code == 200
    families = text_string_to_metric_families(response.text)
    samples = [sample for family in families for sample in family.samples]
    return {(sample.name, *(value for _, value in sorted(sample.labels.items()))): sample.value for sample in samples}


@pytest.mark.parametrize("authorization", ["", "Bearer ", "Bearer wrong", TOKEN, "Bearer é"])
def test_wrong_token_is_rejected(client, authorization):
    response = client.get(URL, headers={"Authorization": authorization})

    assert (response.status_code, response.content) == (401, b"")


def test_without_a_token_only_viewers_have_access(settings, client, signed_in, viewer, stranger):
    settings.DEADLETTERS = {}

    assert client.get(URL, headers={"Authorization": "Bearer "}).status_code == 401
    assert signed_in(stranger).get(URL).status_code == 401
    assert signed_in(viewer).get(URL).status_code == 200


def test_values_reflect_letters_queues_and_connectors(client):
    create_letter(dead_lettered_at=timezone.now() - timedelta(hours=2))
    create_letter(status=RecoveryStatus.HELD, dead_lettered_at=timezone.now() - timedelta(days=2))
    send("shop.Pay", {})
    ConnectorState.objects.create(name="billing", imported_count=7, last_error_at=timezone.now())

    samples = scrape(client)

    assert samples["deadletters_letters", "inbox", "open"] == samples["deadletters_letters", "inbox", "held"] == 1
    assert samples["deadletters_oldest_open_letter_age_seconds",] // 3600 in (1, 2)
    assert samples["deadletters_queue_depth", "inbox"] == 1
    assert samples["deadletters_queue_messages_total", "sent", "inbox"] == 1
    assert samples["deadletters_workers",] == 0
    assert samples["deadletters_connector_imports_total", "billing"] == 7
    assert samples["deadletters_connector_failing", "billing"] == 1


@pytest.mark.parametrize(
    ("status", "disposition", "days"),
    [
        (RecoveryStatus.HELD, Disposition.NONE, 4),
        (RecoveryStatus.HELD, Disposition.HOLD_INDEFINITELY, 0),
        (RecoveryStatus.PERMANENTLY_FAILED, Disposition.NONE, 0),
    ],
)
def test_letter_held_for_inspection_is_old_until_an_operator_decides(client, status, disposition, days):
    failed_at = timezone.now() - timedelta(days=4, hours=1)
    create_letter(status=status, hold_reason="inspect", operator_disposition=disposition, dead_lettered_at=failed_at)

    assert scrape(client)["deadletters_oldest_open_letter_age_seconds",] // 86_400 == days


def test_messages_behind_a_held_letter_are_counted(client):
    stream_id = block_stream(status=RecoveryStatus.HELD).stream_id
    create_message(stream_id=stream_id), create_message(stream_id=stream_id), create_message()

    assert scrape(client)["deadletters_queue_blocked_messages", "inbox"] == 2


def test_only_measured_celery_queues_have_a_length(client):
    add_worker("shop", "celery", "idle", "unmeasured")
    add_samples("shop", "mail", [500] * 6)
    add_samples("shop", "celery", range(200, 510, 10))
    add_samples("shop", "idle", [0])

    samples = scrape(client)

    assert {key[1:]: value for key, value in samples.items() if key[0] == "deadletters_celery_queue_length"} == {
        ("no_worker", "mail", "shop"): 500,
        ("falling_behind", "celery", "shop"): 500,
        ("", "idle", "shop"): 0,
    }


def test_celery_queues_whose_masked_names_are_equal_share_a_series(client):
    names = [f"mail?password={token_hex()}" for _ in range(2)]
    add_worker("shop", *names)
    for name in names:
        add_samples("shop", name, [3])

    (key,) = [key for key in scrape(client) if key[0] == "deadletters_celery_queue_length"]

    assert key[2] not in names
    assert scrape(client)[key] == 6


def test_entry_that_beat_keeps_failing_to_send_counts_as_missed(client):
    start_beat({"carts": sends(schedule=600)})
    values = []
    for minutes in (10, 180):
        advance(minutes=minutes)
        record_step(Step.NOT_SENT, error="TypeError: unexpected keyword")
        values.append(scrape(client)["deadletters_schedule_missed", "carts"])

    assert values == [0, 1]


def test_only_polling_connectors_have_a_last_import_time(client):
    ConnectorState.objects.create(name="billing")
    ConnectorState.objects.create(name="partner", imported_count=1)

    samples = scrape(client)

    assert samples["deadletters_connector_last_import_timestamp_seconds", "billing"] == 0
    assert ("deadletters_connector_last_import_timestamp_seconds", "partner") not in samples
    assert samples["deadletters_connector_imports_total", "partner"] == 1


def test_data_adds_no_series(client):
    before = scrape(client)
    create_letter(source_table="some_other_table", message_type="shop.Unusual")
    ConnectorState.objects.create(name="removed")

    after = scrape(client)

    assert after.keys() == before.keys()
    assert after["deadletters_letters", "other", "open"] == 1


def test_documentation_and_example_rules_name_real_metrics(client, handlers):
    ConnectorState.objects.create(name="billing")
    add_worker("shop", "celery")
    add_samples("shop", "celery", [0])
    create_perspectives_in_many_states()
    handles("carts.ClearOld")(print)
    create_row()
    names = {name for name, *_labels in scrape(client)}

    assert set(re.findall(r"^\| `(deadletters_\w+)`", (ROOT / "docs/how-to/metrics.md").read_text(), re.M)) == names
    assert set(re.findall(r"deadletters_\w+", (ROOT / "deploy/prometheus-rules.yml").read_text())) <= names


def test_values_reflect_perspectives(client, handlers):
    create_perspectives_in_many_states()

    samples = scrape(client)

    assert samples["deadletters_perspective_state", "search_index", "rebuilding"] == 1
    assert samples["deadletters_perspective_state", "search_index", "up_to_date"] == 0
    assert samples["deadletters_perspective_progress_done", "search_index", "events"] == 3
    assert samples["deadletters_perspective_lag_events", "revenue"] == 2
    assert samples["deadletters_perspective_blocked_streams", "revenue"] == 1
    assert samples["deadletters_missing_subscriptions",] == 3
