"""Configuring connectors in the stand-alone product."""

import pytest

from deadletters.conf import conf
from deadletters.connectors.registry import get_connector
from deadletters.standalone.config_file import read_config_file

CONFIG = """
[connectors.orders]
backend = "deadletters.contrib.rabbitmq.RabbitMQConnector"
receipts = true
options = { url = "amqp://shop:${TEST_PASSWORD}@broker//", queues = ["orders.dlq"] }

[[subject_rules]]
subject = "order"
id = "body.order_id"
"""


@pytest.fixture
def config_file(tmp_path, monkeypatch):
    monkeypatch.setenv("DEADLETTERS_CONFIG", str(tmp_path / "deadletters.toml"))
    return tmp_path / "deadletters.toml"


def test_file_configures_connectors_and_subject_rules(config_file, monkeypatch, settings):
    config_file.write_text(CONFIG)
    monkeypatch.setenv("TEST_PASSWORD", "hunter2")

    settings.DEADLETTERS = read_config_file()

    connector = get_connector("orders")
    assert (connector.url, connector.sends_receipts) == ("amqp://shop:hunter2@broker//", True)
    assert conf().subject_rules == [{"subject": "order", "id": "body.order_id"}]


@pytest.mark.parametrize(
    ("content", "problem"),
    [
        (None, "No such file"),
        ("[", "cannot read"),
        (CONFIG, "TEST_PASSWORD"),
        ("typo = 1", "typo"),
        ("connectors = 1", "table"),
    ],
)
def test_unusable_file_stops_the_start_with_the_reason(config_file, content, problem):
    if content:
        config_file.write_text(content)

    with pytest.raises(SystemExit, match=problem):
        read_config_file()


def test_file_from_windows_is_read(config_file):
    config_file.write_bytes("observation_seconds = 60\r\n".encode("utf-8-sig"))

    assert read_config_file()["OBSERVATION_SECONDS"] == 60


def test_file_in_another_encoding_is_refused(config_file):
    config_file.write_text("observation_seconds = 60", encoding="utf-16")

    with pytest.raises(SystemExit, match="not UTF-8"):
        read_config_file()
