"""Refuse the requests of a worker that ignores the pace.

Each web process keeps its own token buckets, so that a refusal writes nothing.
"""

import threading
import time
from collections import Counter, OrderedDict
from typing import NamedTuple
from uuid import UUID

REQUESTS_PER_SECOND = 3
"""This allows a worker to claim after each upload of failures, twice a second."""
BURST = 100
REQUESTS_PER_UPLOAD = 25
"""The claims with which a client slows down again after the outcome of a recovery."""
MAX_BUCKETS = 10_000
"""The least recently used bucket is dropped first, which is never that of a worker that is too frequent."""


class TooFrequent(Exception):
    """A worker has ignored the pace. This says nothing about the load on the dashboard."""


class _Bucket(NamedTuple):
    balance: float
    updated_at: float
    upload_count: int


_lock = threading.Lock()
_buckets: OrderedDict[tuple[str, UUID | str, str], _Bucket] = OrderedDict()
_upload_counts: Counter[str] = Counter()


def charge(source: str, worker: UUID | str, endpoint: str) -> None:
    """Count a request, or raise TooFrequent. Each endpoint has a bucket, so that claims cannot silence heartbeats."""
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
    """Forget the requests of a worker that has a reason to make more."""
    with _lock:
        _buckets.pop((source, worker_id, endpoint), None)


def allow_for_upload(source: str, body: bytes) -> None:
    """Allow the requests that follow an upload. It does not name its worker, so this applies to the whole source.

    A client claims quickly after a record with a recovery's token.
    """
    if b'"dlr_' in body:
        with _lock:
            _upload_counts[source] += 1
