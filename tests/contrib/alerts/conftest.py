"""The default rules, and a pager."""

import pytest

from deadletters.contrib.alerts.defaults import create_default_alert_rules
from tests.db.conftest import configure as configure
from tests.db.conftest import operator as operator
from tests.db.conftest import shop as shop
from tests.db.conftest import sql as sql
from tests.support.notifications import PAGERDUTY
from tests.support.projecting import delete_subscriptions
from tests.support.timeline import Timeline


@pytest.fixture
def timeline(db, handlers, settings):
    """An installation with the default rules on the channels `default` and `pager`."""
    channels = {"default": "json://127.0.0.1:9", "pager": PAGERDUTY}
    settings.DEADLETTERS = {"BASE_URL": "https://shop.example", "ALERT_CHANNELS": channels}
    settings.QUEUES = {"GENERATION": "1.0", "ROUTES": {"here": "inbox"}}
    delete_subscriptions()
    create_default_alert_rules()
    return Timeline()
