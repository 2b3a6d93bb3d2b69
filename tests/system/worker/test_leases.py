"""Leases across processes. They are renewed while a handler runs, and only the database's clock decides expiry."""

import signal
from datetime import timedelta

import pytest

from deadletters.models import DeadLetter
from queues import append_event, send
from queues.models import DeliveryLogEntry, InboxMessage
from queues.store.controls import database_now
from tests.support.workers import eventually, expire_leases

pytestmark = pytest.mark.slow


def start_at_gate(shop):
    drainer = shop.drainer("all")
    eventually(shop.starts, "the handler starts")
    return drainer


def test_lease_is_renewed_while_its_handler_runs(shop):
    shop.settings = {"LEASE_SECONDS": 3, "RENEWAL_SECONDS": 0.2}
    send("test.Gate", "gate")
    first = start_at_gate(shop)
    expiry = InboxMessage.objects.get().lease_expiry
    eventually(lambda: database_now() > expiry, "the first lease has expired")

    assert shop.drainer().wait() == 0

    shop.gate.touch()
    assert first.wait() == 0
    assert shop.starts() == shop.effects() == ["gate"]


def test_drainer_with_a_fast_clock_claims_neither_leased_nor_delayed_messages(shop):
    send("test.Gate", "gate")
    start_at_gate(shop)
    send("test.Good", "delayed", delay=timedelta(minutes=5))
    send("test.Good", "due")

    assert shop.drainer(TEST_CLOCK_AHEAD_SECONDS="600").wait() == 0

    assert shop.starts() == ["gate", "due"]


@pytest.mark.parametrize("source", ["inbox", "perspective"])
def test_frozen_drainer_changes_nothing_after_another_has_taken_over(shop, source):
    for payload in ("gate", "next"):
        if source == "inbox":
            send("test.Gate", payload, stream="s")
        else:
            append_event("s", "test.Added", payload)
    frozen = start_at_gate(shop)
    frozen.send_signal(signal.SIGSTOP)
    expire_leases()
    shop.gate.touch()
    assert shop.drainer("all").wait() == 0

    frozen.send_signal(signal.SIGCONT)

    assert frozen.wait() == 0
    assert shop.effects() == ["gate", "next"]
    outcomes = DeliveryLogEntry.objects.order_by("id").values_list("outcome", flat=True)
    assert list(outcomes) == ["worker_lost", "success", "late"]
    assert not DeadLetter.objects.exists()
