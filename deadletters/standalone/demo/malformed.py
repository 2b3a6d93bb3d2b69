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
"""Payloads by scenario. "exact bytes" is valid JSON that jsonb cannot store exactly."""


def send_bytes(scenario: str, order_id: str) -> None:
    """Insert the scenario's payload into the inbox, bypassing the validation in `send`."""
    raw = RAW_PAYLOADS[scenario] % order_id.encode()
    execute(
        "INSERT INTO wh_inbox (message_id, message_type, event_data, envelope_raw, envelope_bytes)"
        " VALUES (%s, 'shop.ImportOrder', '{}', %s, %s)",
        [uuid4(), raw, len(raw)],
    )
    wake(INBOX)
