"""A real Prometheus accepts the documented configuration and scrapes the metrics."""

import json
import re
import subprocess
from contextlib import suppress
from pathlib import Path
from urllib.parse import urlsplit

import pytest
import requests

from tests.support.factories import create_letter
from tests.support.launcher import get_free_port, wait_until

ROOT = Path(__file__).parents[2]
RULES = ROOT / "deploy" / "prometheus-rules.yml"

pytestmark = pytest.mark.needs("promtool", package="prometheus")


def test_promtool_accepts_the_example_rules():
    result = subprocess.run(["promtool", "check", "rules", RULES], capture_output=True, text=True)

    assert result.returncode == 0, result.stderr


@pytest.mark.parametrize(
    ("scrapes", "fires"),
    [("1x20", False), ("0x20", False), ("1x9 stale", True), ("_x20", True), ("1x9 stale _ 1x9", False)],
    ids=["up", "no workers", "goes down", "never up", "restarts"],
)
def test_rule_fires_while_the_metrics_cannot_be_scraped(tmp_path, scrapes, fires):
    check_rule(tmp_path, "DeadlettersDown", {'deadletters_workers{job="any"}': scrapes}, at="16m", fires=fires)


@pytest.mark.parametrize(
    ("stuck", "moving", "fires"),
    [
        ("500x30", "_x30", True),
        ("_x30", "500x30", False),
        ("500x9 stale", "_x10 20x20", False),
        ("500x9 stale", "_x30", True),
        ("500x9 stale", "_x10 0x3 stale", False),
    ],
    ids=["no worker", "busy", "worker returns", "no longer measured", "not measured after its end"],
)
def test_rule_fires_while_a_celery_queue_was_last_seen_stuck(tmp_path, stuck, moving, fires):
    series = {
        'deadletters_celery_queue_length{source="shop", queue="mail", fault="no_worker"}': stuck,
        'deadletters_celery_queue_length{source="shop", queue="mail"}': moving,
    }

    check_rule(tmp_path, "DeadlettersCeleryQueueStuck", series, at="30m", fires=fires)


@pytest.mark.parametrize(("counts", "fires"), [("9x70", True), ("9x30 0x40", False)])
def test_rule_fires_once_messages_have_been_blocked_for_an_hour(tmp_path, counts, fires):
    series = {'deadletters_queue_blocked_messages{source="inbox"}': counts}

    check_rule(tmp_path, "DeadlettersMessagesBlocked", series, at="65m", fires=fires)


def check_rule(tmp_path, name, series, *, at, fires):
    """Assert whether a rule fires at a time, given each series' values for each minute."""
    check = {"expr": f'count(ALERTS{{alertname="{name}", alertstate="firing"}})', "eval_time": at}
    test = {
        "interval": "1m",
        "input_series": [{"series": selector, "values": values} for selector, values in series.items()],
        "promql_expr_test": [check | {"exp_samples": [{"labels": "{}", "value": 1}] if fires else []}],
    }
    (tmp_path / "test.yml").write_text(json.dumps({"rule_files": [str(RULES)], "tests": [test]}))

    result = subprocess.run(["promtool", "test", "rules", tmp_path / "test.yml"], capture_output=True, text=True)

    assert result.returncode == 0, result.stdout + result.stderr


@pytest.mark.slow
def test_prometheus_scrapes_with_a_token(live_server, settings, tmp_path):
    settings.DEADLETTERS = {"METRICS_TOKEN": "a-token-for-prometheus"}
    create_letter()
    (tmp_path / "token").write_text("a-token-for-prometheus")
    config = re.findall(r"```yaml\n(.*?)```", (ROOT / "docs/how-to/metrics.md").read_text(), re.DOTALL)[0]
    config = config.replace("/etc/prometheus/deadletters-token", str(tmp_path / "token"))
    config = config.replace("127.0.0.1:8300", urlsplit(live_server.url).netloc)
    (tmp_path / "prometheus.yml").write_text(f"{config}global: {{scrape_interval: 1s}}\nrule_files: [{RULES}]\n")
    address = f"127.0.0.1:{get_free_port()}"

    def get_letter_count():
        with suppress(requests.RequestException):
            response = requests.get(f"http://{address}/api/v1/query?query=sum(deadletters_letters)", timeout=10)
            response.raise_for_status()
            return [result["value"][1] for result in response.json()["data"]["result"]]

    command = [
        "prometheus",
        "--config.file=prometheus.yml",
        "--storage.tsdb.path=data",
        f"--web.listen-address={address}",
    ]
    with subprocess.Popen(command, cwd=tmp_path) as prometheus:
        try:
            wait_until(get_letter_count, "Prometheus has scraped the metrics")
            assert get_letter_count() == ["1"]
        finally:
            prometheus.kill()
