"""Rate-limit a remote worker that sends requests far more often than the dashboard has told it to.

This is a token bucket for each worker and endpoint. A request costs one unit of the bucket's balance, which refills at
`REQUESTS_PER_SECOND` up to `BURST`. The buckets are in the memory of each web process, so refusing a request needs no
database write.

After a worker has uploaded the result of a recovery, it briefly asks for further recoveries more often. That is
intended, so `allow_for_upload` raises the balance.
"""

import threading
import time
from collections import Counter, OrderedDict
from typing import NamedTuple
from uuid import UUID

REQUESTS_PER_SECOND = 3
"""Enough for a worker that uploads failures twice a second, and asks for recoveries after each upload."""
BURST = 100
REQUESTS_PER_UPLOAD = 25
"""The extra requests allowed after an upload of a recovery's result, while the client returns to its normal rate."""
MAX_BUCKETS = 10_000
"""Beyond this number, the least recently used bucket is dropped, so the most active workers stay limited."""


class TooFrequent(Exception):
    """One worker has exceeded its rate limit. This does not mean that the dashboard is overloaded."""


class _Bucket(NamedTuple):
    """The rate limit state of one worker at one endpoint.

    Attributes:
        balance: The number of requests that the worker had left at `updated_at`.
        updated_at: The `time.monotonic()` of the worker's last request.
        upload_count: The source's entry in `_upload_counts` at `updated_at`. Each upload that is counted after that
            adds `REQUESTS_PER_UPLOAD` to the balance.
    """

    balance: float
    updated_at: float
    upload_count: int


_lock = threading.Lock()
_buckets: OrderedDict[tuple[str, UUID | str, str], _Bucket] = OrderedDict()
# The number of uploads with a recovery's result, by source.
_upload_counts: Counter[str] = Counter()


def charge(source: str, worker: UUID | str, endpoint: str) -> None:
    """Count a request against a worker's rate limit, and raise `TooFrequent` if the limit is exceeded.

    Each endpoint has its own limit, so that a worker that claims too often can still send heartbeats.
    """
    key = (source, worker, endpoint)
    with _lock:
        now = time.monotonic()
        upload_count = _upload_counts[source]
        bucket = _buckets.pop(key, _Bucket(BURST, now, upload_count))
        earned = (now - bucket.updated_at) * REQUESTS_PER_SECOND
        earned += (upload_count - bucket.upload_count) * REQUESTS_PER_UPLOAD
        balance = min(bucket.balance + earned, BURST)
        remaining = balance - 1 if balance >= 1 else balance
        _buckets[key] = _Bucket(remaining, now, upload_count)
        if len(_buckets) > MAX_BUCKETS:
            _buckets.popitem(last=False)
    if balance < 1:
        raise TooFrequent


def reset(source: str, worker_id: UUID, endpoint: str) -> None:
    """Restore a worker's full allowance at an endpoint, for example because its last claim returned recoveries."""
    with _lock:
        _buckets.pop((source, worker_id, endpoint), None)


def allow_for_upload(source: str, body: bytes) -> None:
    """Allow a source's workers `REQUESTS_PER_UPLOAD` extra requests if the upload `body` has a recovery's result.

    After reporting the result of a recovery, a client asks for further recoveries more often for a while. An upload
    need not name its worker, so every worker of the source gets the allowance.
    """
    # A result is recognized by the prefix of its recovery token.
    if b'"dlr_' in body:
        with _lock:
            _upload_counts[source] += 1
