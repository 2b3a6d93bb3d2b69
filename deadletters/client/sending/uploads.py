"""Upload batches of records, and tell a record that makes requests fail from a dashboard that is overloaded."""

import json
import time
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from http import HTTPStatus

from deadletters.client.sending.api import ConnectionLost, RequestFailed
from deadletters.client.storage.spool import BATCH_BYTES, BATCH_SIZE, Record, Spool

ATTEMPTS = 3
"""How many requests in a row must fail, without a clear refusal, before their content is suspected."""
SHRINK_FACTOR = 8
"""Each step of that search costs a wait, so halving would hold up the other records for minutes."""
MAX_SUSPECTS = 10_000


@dataclass
class Suspect:
    """A record that has failed in a request of its own, when `stored_count` records of its kind had been stored."""

    stored_count: int
    is_refused: bool = False


class Uploader:
    """Sends one sequence of records.

    A status such as 413 or 500 blames the content, so the batch is halved at once. A timeout, a lost connection or a
    status such as 503 may mean overload, so each one is raised and the caller waits. If they go on while empty requests
    work, the batches shrink, and a record that fails alone lets the others pass. It counts as refused only if it still
    fails after another has been stored.

    Args:
        post: Makes one request, and deals with the result for each record.
        refuse: Takes a record out of the sequence. It is also given the reason.
        spool: Holds the records.
    """

    def __init__(
        self, post: Callable[[list[Record]], None], refuse: Callable[[Record, str], None], spool: Spool
    ) -> None:
        self.post, self.refuse, self.spool = post, refuse, spool
        self.limit = BATCH_SIZE
        self.failure_count = 0
        self.is_check_due = False
        self.stored_counts = Counter[str]()
        self.suspects: dict[str, Suspect] = {}
        self.skipped: set[str] = set()
        """The IDs of the records that wait until the others have had their turn."""

    def send(self, read_batches: Callable[[], Iterable[list[Record]]], seconds: float) -> bool:
        """Send until `seconds` have passed. Return False if the time ran out. Raises DashboardError."""
        deadline = time.monotonic() + seconds
        passes = 2 if self.skipped else 1  # The skipped records have their turn in the second pass.
        for _ in range(passes):
            for records in read_batches():
                if not self._send_due_records(records, deadline):
                    return False
            self.skipped.clear()
        self.limit, self.failure_count = BATCH_SIZE, 0
        return True

    def _send_due_records(self, records: list[Record], deadline: float) -> bool:
        """Send records in as many requests as they need. Return False if the time ran out."""
        remaining = {record["record_id"]: record for record in records}
        while due := list(filter(self._is_due, remaining.values())):
            batch = due[: self._choose_size(due)]
            if self._send_batch(batch):
                for record in batch:
                    del remaining[record["record_id"]]
            if time.monotonic() > deadline:
                return False
        self._postpone_ended_records(remaining.values())
        return True

    def _is_due(self, record: Record) -> bool:
        # An ending waits for its failure. In one request, the dashboard could refuse the failure and store the ending.
        failure_id = record.get("after")
        is_early = isinstance(failure_id, str) and self.spool.contains(failure_id)
        return not is_early and record["record_id"] not in self.skipped

    def _postpone_ended_records(self, unsent: Iterable[Record]) -> None:
        """Set aside the endings of refused failures. While records are waiting, the dashboard waits for them too."""
        for record in unsent:
            if record["record_id"] not in self.skipped and record.get("after") not in self.skipped:
                self.spool.postpone(record)

    def _choose_size(self, records: list[Record]) -> int:
        """Return how many records the next request takes. A suspect is sent alone."""
        for index, record in enumerate(records[: self.limit]):
            if record["record_id"] in self.suspects:
                return index or 1
        return self.limit

    def _send_batch(self, batch: list[Record]) -> bool:
        """Return False if the records are to be sent again at once, in a smaller request."""
        if self.is_check_due:
            self._check_empty_request()
        try:
            self.post(batch)
        except RequestFailed as error:
            if not self._is_caused_by(batch, error):
                raise
            if self._prepare_retry(batch, error):
                return False
            self.refuse(batch[0], str(error))
            if error.retry_after:
                raise
        else:
            self.limit = min(self.limit + len(batch), BATCH_SIZE)
            for record in batch:
                self.stored_counts[str(record.get("kind"))] += 1
                self.suspects.pop(record["record_id"], None)
        self.failure_count = 0
        return True

    def _is_caused_by(self, batch: list[Record], error: RequestFailed) -> bool:
        """Return True if the content is to blame for an error. If that is unclear, narrow down the next attempt."""
        record = batch[0]
        suspect = self.suspects.get(record["record_id"])
        is_refusal = _blames_content(error) or (suspect is not None and suspect.is_refused)
        self.failure_count += 1
        if not is_refusal and self.failure_count < ATTEMPTS:
            return False
        if error.retry_after:
            self.is_check_due = True
        else:
            self._check_empty_request()
        if is_refusal:
            return True
        if len(batch) > 1:
            self.limit = len(batch) // SHRINK_FACTOR or 1
            return False
        if isinstance(error, ConnectionLost) and _is_large(record):
            return True  # A proxy may refuse a large body by closing the connection.
        were_others_stored = self._mark_suspect(record).stored_count < self.stored_counts[str(record.get("kind"))]
        if were_others_stored:
            return True
        self.skipped.add(record["record_id"])
        return False

    def _prepare_retry(self, batch: list[Record], error: RequestFailed) -> bool:
        """Make the next attempt smaller, by records or by a record's decoded view. Return False if it cannot be."""
        if len(batch) > 1:
            self.limit, self.failure_count = len(batch) // 2, 0
            return True
        if error.status == HTTPStatus.INTERNAL_SERVER_ERROR and self.failure_count < ATTEMPTS:
            return True
        record = batch[0]
        self._mark_suspect(record).is_refused = True
        may_be_too_large = _blames_content(error) or _is_large(record)
        if may_be_too_large and not error.retry_after:
            decoded = record.pop("decoded", None)  # The record may fit without it.
            return bool(decoded)
        return False

    def _check_empty_request(self) -> None:
        """Raise an error, and end the search, if requests fail whatever their content."""
        self.is_check_due = False
        try:
            self.post([])
        except RequestFailed:
            self.limit, self.failure_count = BATCH_SIZE, 0
            raise

    def _mark_suspect(self, record: Record) -> Suspect:
        if len(self.suspects) >= MAX_SUSPECTS:
            self.suspects, self.skipped = {}, set()
        return self.suspects.setdefault(record["record_id"], Suspect(self.stored_counts[str(record.get("kind"))]))


def _blames_content(error: RequestFailed) -> bool:
    return 400 <= (error.status or 0) <= 500 and error.status != HTTPStatus.REQUEST_TIMEOUT


def _is_large(record: Record) -> bool:
    return len(json.dumps(record)) > BATCH_BYTES
