"""A bad deploy and its rollback, with a real Celery worker, beat and a webhook as the pager."""

import pytest

from tests.support.notifications import receive_webhooks
from tests.support.workers import eventually
from tests.system.worker.cluster import start_cluster, unique_payloads

pytestmark = [pytest.mark.slow, pytest.mark.essential]

MESSAGE_TYPE = "test.FailUntilGate"
"""Its handler has two attempts, and raises LookupError unless the file `cluster.gate` exists."""


@pytest.fixture
def pager(monkeypatch):
    """Give new processes a channel named `pager`, and yield the notifications that it has received."""
    with receive_webhooks() as (url, notifications):
        monkeypatch.setenv("DEADLETTERS_ALERT_CHANNELS", f"pager={url}")
        monkeypatch.setenv("DEADLETTERS_BASE_URL", "https://shop.example")
        monkeypatch.setenv("DEADLETTERS_INCIDENT_QUIET_SECONDS", "3")  # This also shortens the time between checks.
        yield notifications


@pytest.fixture
def cluster(pager, tmp_path):
    with start_cluster(tmp_path) as cluster:
        yield cluster


def deploy(cluster, build):
    """Replace the worker, without waiting for the heartbeats of the old worker to expire."""
    cluster.worker.terminate()
    eventually(lambda: cluster.worker.poll() is not None, "the old worker stops")
    cluster.execute("UPDATE wh_service_instances SET last_heartbeat_at = last_heartbeat_at - interval '2 minutes'")
    cluster.settings["GENERATION"] = build
    cluster.start_worker()


def test_bad_deploy_pages_and_its_rollback_resolves_the_page(cluster, pager):
    payloads = unique_payloads(3)

    deploy(cluster, "1.1")
    cluster.send(MESSAGE_TYPE, *payloads)
    for payload in payloads:
        cluster.wait_for_dead_letter(payload)

    (page,) = eventually(lambda: pager, "the page opens")
    assert page["type"] == "failure"
    assert "FailUntilGate" in page["title"] + page["message"]
    assert "LookupError" in page["title"] + page["message"]

    cluster.gate.touch()
    deploy(cluster, "1.0")

    cluster.assert_handled_once(payloads)
    eventually(lambda: pager[-1]["type"] == "success", "the page is resolved")
    assert [notification["type"] for notification in pager] == ["failure", "success"]
