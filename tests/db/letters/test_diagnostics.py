"""The log and the variables that the drainers store with a letter."""

import asyncio
import logging
import secrets
import threading
from decimal import Decimal

import pytest

from deadletters.lifecycle.transitions import recover
from deadletters.models import DeadLetter
from queues import Terminal, handles, on_dead_letter, send
from queues.conf import QueueSettings
from queues.core.exceptions import InvalidSetting
from queues.core.sources import OUTBOX
from queues.drainer import journal_results
from queues.models import DeliveryLogEntry, InboxMessage
from tests.support.draining import drain
from tests.support.threads import TIMEOUT, drain_threaded

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("handlers")]
logger = logging.getLogger("shop.prices")


def parse(raw):
    logger.info("Parsing")
    logger.warning("Odd price %s", raw)
    return Decimal(raw)


def get_messages(letter):
    return [line["message"] for line in letter.diagnostics["log"]]


@pytest.mark.parametrize(
    ("level", "messages", "variables"),
    [
        ("off", None, None),
        (QueueSettings.diagnostics, ["Odd price 12,50"], []),
        ("full", ["Parsing", "Odd price 12,50"], [{"raw": "12,50"}]),
    ],
)
def test_letter_has_the_log_and_variables_of_its_level(work, configure, caplog, level, messages, variables):
    configure(DIAGNOSTICS=level)
    caplog.set_level(logging.INFO)
    work.side_effect = lambda call: parse(call.payload)
    work.put("12,50", max_attempts=1)

    work.drain()

    letter = DeadLetter.objects.get()
    assert letter.failure_detail is None
    if level == "off" or work.source == OUTBOX:
        assert letter.diagnostics is None
    else:
        assert get_messages(letter) == messages
        assert [frame["variables"] for frame in letter.diagnostics["frames"][:1]] == variables


def test_only_the_letter_stores_them(configure, monkeypatch, caplog):
    configure(DIAGNOSTICS="full", BACKOFF_BASE_SECONDS=1e-6)
    journaled, received, serialize = [], [], journal_results.serialize
    monkeypatch.setattr(journal_results, "serialize", lambda each: journaled.append(serialize(each)) or journaled[-1])
    marker = secrets.token_hex(6)

    @handles("test.A", max_attempts=2)
    def handle(message):
        local = marker
        logger.warning("Attempt %d with %s", message.meta.attempts, local)
        received.extend(InboxMessage.objects.values())
        raise OSError

    on_dead_letter("test.A")(lambda letter: received.append(vars(letter.failure)))
    send("test.A", 1)
    for _ in range(3):
        drain()

    letter = DeadLetter.objects.get()
    assert get_messages(letter) == [f"Attempt 2 with {marker}"]
    own_log = [record.getMessage() for record in caplog.records if record.name != logger.name]
    assert (len(journaled), len(received)) == (2, 3)
    others = [journaled, received, own_log, *DeliveryLogEntry.objects.values(), *letter.occurrences.values()]
    assert marker not in repr(others)


def test_each_later_failure_replaces_or_clears_them():
    warnings = ["first", "second", ""]

    @handles("test.A")
    def handle(_message):
        if text := warnings.pop(0):
            logger.warning(text)
        raise Terminal

    send("test.A", 1)
    drain()
    letter = DeadLetter.objects.get()
    stored = []
    for _ in range(2):
        recover(letter.pk, "ann")
        drain()
        letter.refresh_from_db()
        stored.append(letter.diagnostics and get_messages(letter))

    assert stored == [["second"], None]


def test_letter_of_a_hook_lacks_the_secrets_of_the_letter_that_called_it(configure):
    configure(DIAGNOSTICS="full")
    password, pin = secrets.token_hex(6), 100_000 + secrets.randbelow(900_000)
    handles("test.A", max_attempts=1)(lambda _message: 1 / 0)

    @on_dead_letter("test.A")
    def notify(letter):
        text, number, city = letter.payload.values()
        logger.warning("Not sent: %s %s %s", text, number, city)
        raise Terminal

    send("test.A", {"pass": password, "pin_code": pin, "shipping_city": "Bern"})
    drain()
    drain()

    stored = DeadLetter.objects.exclude(message_type="test.A").get().diagnostics
    assert stored["frames"][0]["variables"] == {"text": "••••••", "number": "••••••", "city": "Bern"}
    assert stored["log"][0]["message"] == "Not sent: •••••• •••••• Bern"


def test_error_while_reading_the_variables_changes_nothing_else(configure, monkeypatch):
    def run_out_of_memory(*_args):
        raise MemoryError

    configure(DIAGNOSTICS="full")
    monkeypatch.setattr("deadletters.common.diagnostics.variables.convert", run_out_of_memory)
    handles("test.A", max_attempts=1)(lambda message: parse(message.payload))
    send("test.A", "12,50")

    drain()

    letter = DeadLetter.objects.get()
    assert "InvalidOperation" in letter.error_text
    assert (get_messages(letter)[-1], letter.diagnostics["frames"]) == ("Odd price 12,50", [])


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("is_async", [False, True])
def test_concurrent_attempts_keep_their_own_log(is_async):
    barrier = threading.Barrier(3, timeout=TIMEOUT)

    def handle(message):
        for _ in range(2):
            logger.warning(message.payload)
            barrier.wait()
        raise Terminal

    async def handle_async(message):
        await asyncio.to_thread(handle, message)

    handles("test.A", concurrency=3)(handle_async if is_async else handle)
    for name in "abc":
        send("test.A", name)

    drain_threaded()

    assert sorted(map(get_messages, DeadLetter.objects.all())) == [["a", "a"], ["b", "b"], ["c", "c"]]


def test_unknown_level_is_refused():
    with pytest.raises(InvalidSetting, match="off, warnings, full"):
        QueueSettings(diagnostics="all")
