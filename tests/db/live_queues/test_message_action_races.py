"""Operator actions racing with drainers never lose or duplicate a message."""

import random
import threading

import pytest
from django.core.exceptions import ObjectDoesNotExist
from django.db import connection, transaction

from deadletters.live_queues import services
from deadletters.models import DeadLetter
from queues import handles, send
from queues.core.exceptions import LeaseLost
from queues.core.sources import Queue
from queues.models import InboxMessage, Stream
from queues.store import controls
from queues.workers import wakeups
from tests.support.claims import claim_messages
from tests.support.draining import drain
from tests.support.locking import run_concurrently, wait_for_lock_waiter

pytestmark = pytest.mark.django_db(transaction=True)

MESSAGES, STREAMS = 60, 4


@pytest.fixture(autouse=True)
def _no_broker(monkeypatch):
    monkeypatch.setattr(wakeups, "send", lambda wakeup: None)


@pytest.fixture
def effects(sql):
    sql("CREATE TABLE test_handler_writes (n int)")
    yield lambda: [row["n"] for row in sql("SELECT n FROM test_handler_writes ORDER BY n")]
    sql("DROP TABLE test_handler_writes")


def run_random_actions(user, ids, seed):
    """Stop, run and dead-letter messages in a random order."""
    rng = random.Random(seed)
    for _ in range(MESSAGES):
        params = {"source": "wh_inbox", "message_id": rng.choice(ids), "user": user}
        try:
            match rng.randrange(5):
                case 0:
                    services.dead_letter(**params, reason="by chance")
                case 1 | 2:
                    services.stop(**params)
                case _:
                    services.run_now(**params)
        except ObjectDoesNotExist:
            pass


def drain_repeatedly():
    for _ in range(6):
        drain()


def test_start_racing_with_stop_counts_no_attempt(operator, sql, inbox_row):
    """The stop cannot see the uncommitted start, so the start must notice that its lease was revoked."""
    head = send("t.Race", 1, stream="s").message_id
    follower = send("t.Race", 2, stream="s").message_id
    _, lease = claim_messages(Queue(source="wh_inbox"))
    stopping = threading.Event()

    def stop():
        with transaction.atomic():
            stopped = controls.stop("wh_inbox", follower)
            stopping.set()
            wait_for_lock_waiter()
        return stopped

    def start():
        assert stopping.wait(20)
        with pytest.raises(LeaseLost):
            lease.record_start(head)

    assert run_concurrently(stop, start) == [controls.StopResult.REVOKED, None]
    assert (inbox_row(head)["attempts"], inbox_row(head)["started_at"]) == (0, None)


@pytest.mark.sweep
@pytest.mark.parametrize("seed", [1, 2, 3])
def test_each_message_is_handled_once_or_dead_lettered(operator, handlers, effects, seed):
    @handles("t.Race", max_attempts=1 + seed % 2, after_death="continue")
    def write(message):
        with connection.cursor() as cursor:
            cursor.execute("INSERT INTO test_handler_writes VALUES (%s)", [message.payload])

    streams = [None, *(f"s{n}" for n in range(STREAMS))]
    ids = [send("t.Race", n, stream=streams[n % len(streams)]).message_id for n in range(MESSAGES)]
    run_concurrently(
        drain_repeatedly,
        drain_repeatedly,
        lambda: run_random_actions(operator, ids, seed),
        lambda: run_random_actions(operator, ids, seed + 100),
    )

    for message_id in InboxMessage.objects.values_list("message_id", flat=True):
        services.run_now(source="wh_inbox", message_id=message_id, user=operator)
    drain()
    drain()
    dead = set(DeadLetter.objects.values_list("source_id", flat=True))
    assert effects() == [n for n, message_id in enumerate(ids) if message_id not in dead]
    assert not InboxMessage.objects.exists()
    assert not Stream.objects.exclude(lease_token=None).exists()
    others = DeadLetter.objects.exclude(cause="operator")
    assert list(others.values_list("cause", "error_text")) == []
