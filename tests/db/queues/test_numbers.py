"""A number reaches its handler exactly as it was sent, or the message is dead-lettered as unreadable."""

import json
from decimal import Decimal

import pytest

from deadletters.models import DeadLetter
from queues import handles, send
from queues.conf import conf
from queues.core.payloads import decode_payload
from queues.core.sources import INBOX, OUTBOX, PERSPECTIVES
from queues.models import InboxMessage
from tests.support import roundtrip
from tests.support.draining import drain
from tests.support.editing import edit
from tests.support.factories import create_user
from tests.support.json_values import is_identical
from tests.support.roundtrip import drain_until_dead_lettered, fix_and_recover, register_failing_handler

pytestmark = pytest.mark.django_db

NUMBERS = ["12345678901234567.89", "0.1000000000000000055", "9007199254740993.0", "1e400", "-1e-400", "1e1500", "19.90"]
DOCUMENT = f"[{','.join(NUMBERS)}]"
WRITERS = {
    "sql": (INBOX, roundtrip.insert),
    "bytes": (INBOX, lambda text: roundtrip.insert("{}", raw=text.encode())),
    "command": (INBOX, roundtrip.send_with_command),
    "event": (PERSPECTIVES, roundtrip.insert_event),
    "outbox": (OUTBOX, roundtrip.insert_outgoing),
}


def assert_exact(payload):
    assert [Decimal(str(number)) for number in payload] == [Decimal(number) for number in NUMBERS]


@pytest.mark.parametrize("writer", WRITERS)
def test_numbers_are_exact_on_delivery_and_recovery(writer, settings, monkeypatch, handlers):
    settings.QUEUES = {**settings.QUEUES, "ROUTES": {roundtrip.DESTINATION: "inbox"}}
    source, write = WRITERS[writer]
    handler = roundtrip.register_failing_projection(monkeypatch) if writer == "event" else register_failing_handler()
    write(DOCUMENT)
    if source == OUTBOX:
        drain(OUTBOX)
        source = INBOX

    assert fix_and_recover(drain_until_dead_lettered(source=source), handler)

    assert_exact(handler.payloads[0])
    assert_exact(handler.payloads[1])


def test_edited_numbers_are_exact(handlers):
    handler = register_failing_handler()
    roundtrip.insert("[]")
    letter = drain_until_dead_lettered()

    edit(letter, DOCUMENT, create_user("lea", "Leads"))

    assert fix_and_recover(letter, handler)
    assert_exact(handler.payloads[1])


@pytest.mark.parametrize(
    "number", ["1e99999999999999999999", "1e20001", "-1e-20001", "0." + "1" * 20_000], ids=range(4)
)
def test_number_with_too_many_digits_is_unreadable(number, handlers):
    handler = register_failing_handler()
    roundtrip.insert("{}", raw=number.encode())

    drain(INBOX)

    letter = DeadLetter.objects.get()
    assert (letter.cause, bytes(letter.envelope_raw).decode(), handler.payloads) == ("unreadable", number, [])


@pytest.mark.parametrize("text", ["0.1", "19.90", "1e3", "1E+23", "-0.0", "5e-324", "0.0000001", "0e999"])
def test_ordinary_numbers_are_floats(text):
    assert is_identical(decode_payload(text, None, limits=conf().payload_limits()), json.loads(text))


def test_numeric_header_keeps_its_digits(handlers):
    headers = []
    handles(roundtrip.TYPE)(lambda message: headers.append(message.headers))
    send(roundtrip.TYPE, {})
    InboxMessage.objects.update(metadata=InboxMessage.metadata.field.to_python(f'{{"headers": {{"n": {NUMBERS[0]}}}}}'))

    drain(INBOX)

    assert headers == [{"n": NUMBERS[0]}]
