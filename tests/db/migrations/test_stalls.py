"""The upgrade announces no history."""

from importlib import import_module

import pytest
from django.db import connection

from deadletters.models import DeadLetter
from queues import handles, send
from tests.db.alerts.conftest import timeline as timeline
from tests.db.migrations.old_incidents import create_old_incidents, old_incident_tables
from tests.support.waiting import create_policy

migration = import_module("deadletters.migrations.0064_stalls")


@pytest.mark.slow
def test_messages_that_waited_for_the_upgrade_get_five_minutes(timeline):
    handles("shop.Notify")(lambda _message: None)
    send("shop.Notify", {})
    timeline.wait(30)

    with old_incident_tables():
        migration.forwards(None, connection.schema_editor())
    for _ in range(2):
        timeline.check()
        timeline.wait(5)

    assert timeline.get_pages() == [(35, "trigger")]


@pytest.mark.slow
def test_earlier_letters_that_lose_their_retry_get_an_hour_and_are_then_announced(timeline):
    policy = create_policy(message_type="shop.*", first_delay_seconds=6 * 3600)
    handles("shop.Notify", max_attempts=1)(lambda _message: 1 / 0)
    for _ in range(100):
        send("shop.Notify", {})
    timeline.run(120, step=120)
    timeline.sent.clear()
    policy.delete()
    DeadLetter.objects.update(next_recovery_at=None)

    with old_incident_tables() as apps:
        create_old_incidents(apps, DeadLetter.objects.all())
        migration.forwards(None, connection.schema_editor())
    timeline.run(90, step=30)

    assert timeline.get_pages() == [(180, "trigger")]
    assert [minute for minute, _notification in timeline.sent["default"]] == [180]
