"""Hashes that pages show: to detect a stale form where a row version does not fit, and to break ties in lists."""

import json
from hashlib import md5, sha256
from uuid import UUID

from django.utils.crypto import salted_hmac


def get_digest(*values: object) -> str:
    """Hash the values that a page shows. A form submits the result, and is stale if it no longer matches."""
    return sha256(json.dumps(values, sort_keys=True, default=str).encode()).hexdigest()[:32]


def get_sort_salt() -> str:
    """Return the secret prefix for the hashes that break ties in a list of values that may be masked.

    A cursor shows such a hash. Without the prefix, it would let a user test guesses at the value.
    """
    return salted_hmac("deadletters.sort", "", algorithm="sha256").hexdigest()[:16]


def get_sort_key(value: str) -> UUID:
    """Return the tie-breaker of a value. In SQL, it is `md5(salt || value)::uuid`."""
    return UUID(md5((get_sort_salt() + value).encode(), usedforsecurity=False).hexdigest())
