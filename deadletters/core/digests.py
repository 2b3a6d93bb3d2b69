"""Detect a stale form where a row version does not fit: for several rows, some columns or unversioned data."""

import json
from hashlib import sha256


def get_digest(*values: object) -> str:
    """Hash the values that a page shows. A form submits the result, and is stale if it no longer matches."""
    return sha256(json.dumps(values, sort_keys=True, default=str).encode()).hexdigest()[:32]
