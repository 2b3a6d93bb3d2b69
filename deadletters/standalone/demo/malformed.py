"""Malformed payloads, inserted with SQL as an external program might insert them."""

from uuid import uuid4

from queues.core.sources import INBOX
from queues.db import execute
from queues.workers.wakeups import wake

RAW_PAYLOADS = {
    "not a number": b'{"order_id": "%s", "cents": NaN}',
    "not text": b'{"order_id": "%s", "city": "Z\xfcrich"}',
    "too deep": b'{"order_id": "%s", "tree": ' + b"[" * 400 + b"]" * 400 + b"}",
    "exact bytes": b'{"order_id": "%s", "note": "nul \\u0000 and half \\ud83d", "cents": 1e3, "cents": 1999}',
}
"""The malformed payloads, by the name of the demo scenario. `%s` stands for the order ID.

The payload of "exact bytes" is valid JSON, but PostgreSQL's jsonb type cannot store it unchanged.
"""


def send_bytes(scenario: str, order_id: str) -> None:
    """Insert a scenario's malformed payload into the inbox table, bypassing the validation in `queues.send`."""
    raw = RAW_PAYLOADS[scenario] % order_id.encode()
    # `envelope_raw` holds a payload that jsonb cannot represent, so the jsonb column `event_data` gets an empty object.
    execute(
        "INSERT INTO wh_inbox (message_id, message_type, event_data, envelope_raw, envelope_bytes)"
        " VALUES (%s, 'shop.ImportOrder', '{}', %s, %s)",
        [uuid4(), raw, len(raw)],
    )
    wake(INBOX)  # Tell a worker that the inbox has a new message.
