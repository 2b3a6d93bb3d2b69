"""Hashes that are sent to the browser, for two purposes.

- `get_digest()` detects that a form is stale, for data that has no version column.
- `get_sort_key()` breaks ties in a paginated list. The URL of the next page contains the last row's sort key. Sorting
  by a hash keeps the value itself, which may be secret, out of that URL.
"""

import json
from hashlib import md5, sha256
from uuid import UUID

from django.utils.crypto import salted_hmac


def get_digest(*values: object) -> str:
    """Return a hash of the values, for detecting a stale form.

    A form carries the hash of the data that it displayed. On submission, the current data is hashed again. If the two
    hashes differ, the data has changed in the meantime.
    """
    return sha256(json.dumps(values, sort_keys=True, default=str).encode()).hexdigest()[:32]


def get_sort_salt() -> str:
    """Return the secret salt for the hashes of `get_sort_key()`, derived from SECRET_KEY.

    These hashes appear in pagination URLs. Without a salt, a user could check a guess at a masked value by hashing it.
    """
    return salted_hmac("deadletters.sort", "", algorithm="sha256").hexdigest()[:16]


def get_sort_key(value: str) -> UUID:
    """Return a salted hash of `value`, for ordering rows that would otherwise tie in a paginated list.

    The SQL equivalent is `md5(salt || value)::uuid`.
    """
    return UUID(md5((get_sort_salt() + value).encode(), usedforsecurity=False).hexdigest())
