"""Hash a message, so that workers and the dashboard can recognise two deliveries of the same message."""

import json
from hashlib import sha256


def compute_message_digest(message_type: str, queue: str | None, body: bytes, variant: str = "") -> str:
    """Return the hexadecimal SHA-256 of a message's type, queue and body.

    `variant` is anything else that tells two messages apart, such as a routing key. The algorithm must not change,
    because letters store the result and `docs/reference/protocol.md` specifies it.
    """
    names = [message_type, queue or None]
    if variant:
        names.append(variant)
    return sha256(json.dumps(names).encode() + body).hexdigest()
