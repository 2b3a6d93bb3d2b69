"""The Kafka part in a project that lacks either the part or the dashboard."""

import sys

import pytest
from django.core.exceptions import ImproperlyConfigured

from deadletters.connectors.registry import get_connectors
from queues.conf import conf
from queues.core.exceptions import InvalidSetting
from tests.system.host.conftest import new_host as new_host

ROUTES = {"orders": {"transport": "kafka", "servers": "127.0.0.1:9092"}}


@pytest.mark.parametrize("missing", ["deadletters.contrib", "deadletters.contrib.kafka"])
def test_route_names_the_missing_part(settings, monkeypatch, missing):
    monkeypatch.setitem(sys.modules, missing, None)
    settings.QUEUES = {**settings.QUEUES, "ROUTES": ROUTES}

    with pytest.raises(InvalidSetting, match=r"deadletters\.contrib\.kafka"):
        conf()


def test_connector_names_the_missing_part(settings, monkeypatch):
    monkeypatch.delitem(sys.modules, "deadletters.contrib.kafka", raising=False)
    monkeypatch.setitem(sys.modules, "deadletters.contrib", None)
    settings.DEADLETTERS = {"CONNECTORS": {"orders": {"BACKEND": "deadletters.contrib.kafka.KafkaConnector"}}}

    with pytest.raises(ImproperlyConfigured, match=r"deadletters\.contrib\.kafka\.KafkaConnector"):
        get_connectors()


@pytest.mark.slow
def test_route_works_without_the_dashboard(new_host):
    new_host.append("mysite/settings.py", f"INSTALLED_APPS.remove('deadletters')\nQUEUES['ROUTES'] = {ROUTES!r}")

    transport = new_host.evaluate("""
        from queues.transports.routes import get_transport
        result = type(get_transport("orders")).__name__
    """)

    assert transport == "KafkaTransport"
