"""The digest by which workers and the dashboard recognise two deliveries of one call."""

import json
from hashlib import sha256


def compute_message_digest(message_type: str, queue: str | None, body: bytes, variant: str = "") -> str:
    """Hash a message. Letters store the result and the protocol describes it, so it must not change."""
    names = [message_type, queue or None]
    if variant:
        names.append(variant)
    return sha256(json.dumps(names).encode() + body).hexdigest()
