"""Upload the spool's records in batches, and isolate any record that makes requests fail.

One bad record, such as one that is too large for a proxy, must not block the others. But requests also fail when the
dashboard is overloaded, and then no record is to blame. `Uploader` tells these two cases apart.
"""

import json
import time
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from http import HTTPStatus

from deadletters.client.sending.api import ConnectionLost, RequestFailed
from deadletters.client.storage.spool import BATCH_BYTES, BATCH_SIZE, Record, Spool

ATTEMPTS = 3
"""How many requests in a row must fail ambiguously, such as by a timeout, before their records are suspected."""
SHRINK_FACTOR = 8
"""The divisor by which a batch shrinks after each further ambiguous error.

Each such error is followed by a back-off, so merely halving the batch would delay the other records for minutes.
"""
MAX_SUSPECTS = 10_000


@dataclass
class Suspect:
    """The state of a record that has failed in a request of its own, and so may be the cause of the failures.

    Attributes:
        stored_count: The value of `Uploader.stored_counts` for the record's kind when the record became a suspect. If
            that count has grown since, the dashboard works, so a further failure is this record's fault.
        is_refused: The record has already been found to be the cause, so any further failure is blamed on it at once.
    """

    stored_count: int
    is_refused: bool = False


class Uploader:
    """Sends records in batches, and shrinks the batches to find a record that makes requests fail.

    Before blaming any record, it sends an empty request. If that fails too, the dashboard or the network is at fault.
    (If the dashboard has asked for a wait, the empty request is sent only after that wait.) If the empty request
    succeeds, the next step depends on the error:

    - A status such as 413 or 500 points to the request's content. The batch is halved and resent until a single record
      is left. That record counts as refused.
    - A timeout, a lost connection or a status such as 503 is ambiguous, because it may mean overload. The error is
      raised, so that the caller backs off. If such errors continue, the batches shrink to a single record. That record
      becomes a `Suspect`, and waits while the others are sent. It counts as refused if it still fails after another
      record of its kind has been stored.

    Args:
        post: Sends a batch in one request, and handles the dashboard's result for each record.
        refuse: Receives a refused record and the reason, and keeps the record out of the next batches.
        spool: Holds the records.
    """

    def __init__(
        self, post: Callable[[list[Record]], None], refuse: Callable[[Record, str], None], spool: Spool
    ) -> None:
        self.post, self.refuse, self.spool = post, refuse, spool
        self.limit = BATCH_SIZE
        """The current maximum number of records in a request."""
        self.failure_count = 0
        """The number of requests in a row that have failed."""
        self.is_empty_request_due = False
        """Whether to send an empty request before the next batch, to test that the dashboard works at all."""
        self.stored_counts = Counter[str]()
        """The number of records in successful requests, by kind."""
        self.suspects: dict[str, Suspect] = {}
        self.skipped: set[str] = set()
        """The IDs of the suspects that are held back until all other records have been tried."""

    def send(self, read_batches: Callable[[], Iterable[list[Record]]], seconds: float) -> bool:
        """Send the batches that `read_batches` yields, for about `seconds` at most.

        Return False if the time ran out, and otherwise True. Raises DashboardError if the caller should back off.
        """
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
        """Return True if a record can be sent now.

        A record must wait in two cases:

        - It has made a request fail, and is skipped until the other records have had their turn.
        - It must follow a failure record that is still in the spool.
        """
        # Only an "ended" record has "after": the ID of its task's failure record. "ended" cancels the dashboard's copy
        # of the running task. If both records were in one request, the dashboard could refuse the failure and still
        # cancel the copy. The task would then get no letter.
        failure_id = record.get("after")
        is_early = isinstance(failure_id, str) and self.spool.contains(failure_id)
        return not is_early and record["record_id"] not in self.skipped

    def _postpone_ended_records(self, unsent: Iterable[Record]) -> None:
        """Postpone each "ended" record in `unsent` that is blocked because its task's failure record was refused.

        The spool counts a postponed record as refused. If the record stayed among the waiting ones, heartbeats would
        keep announcing it, and the dashboard would keep waiting for it.
        """
        for record in unsent:
            # A skipped record will still get its turn, and so will a record that follows a skipped failure. All other
            # unsent records are blocked by a refused failure.
            if record["record_id"] not in self.skipped and record.get("after") not in self.skipped:
                self.spool.postpone(record)

    def _choose_size(self, records: list[Record]) -> int:
        """Return how many of `records` go into the next request. A record in `suspects` is always sent alone."""
        for index, record in enumerate(records[: self.limit]):
            if record["record_id"] in self.suspects:
                return index or 1  # End the batch before the suspect. If the suspect is first, send only that.
        return self.limit

    def _send_batch(self, batch: list[Record]) -> bool:
        """Send one batch, and return True if its records have been stored or refused.

        Return False if they must be sent again at once, usually in a smaller request. Raises DashboardError if the
        caller should back off.
        """
        if self.is_empty_request_due:
            self._check_empty_request()
        try:
            self.post(batch)
        except RequestFailed as error:
            if not self._is_caused_by(batch, error):
                raise
            if self._prepare_retry(batch, error):
                return False
            self.refuse(batch[0], str(error))  # At this point, the batch has only one record.
            if error.retry_after:  # The response has asked for a wait, so back off before the next batch.
                raise
        else:
            # The request has worked, so let the batches grow back to their full size.
            self.limit = min(self.limit + len(batch), BATCH_SIZE)
            for record in batch:
                self.stored_counts[str(record.get("kind"))] += 1
                self.suspects.pop(record["record_id"], None)
        self.failure_count = 0
        return True

    def _is_caused_by(self, batch: list[Record], error: RequestFailed) -> bool:
        """Return True if the records in `batch` are to blame for `error`, rather than the dashboard or the network.

        Return False while that is unclear. After `ATTEMPTS` ambiguous errors in a row, this method also narrows down
        the cause, by making the next batch smaller or by adding a single record to `skipped`.

        Raises RequestFailed if an empty request fails too.
        """
        record = batch[0]
        suspect = self.suspects.get(record["record_id"])
        is_content_to_blame = _blames_content(error) or (suspect is not None and suspect.is_refused)
        self.failure_count += 1
        if not is_content_to_blame and self.failure_count < ATTEMPTS:
            return False
        if error.retry_after:  # The dashboard has asked for a wait, so the empty request must wait too.
            self.is_empty_request_due = True
        else:
            self._check_empty_request()
        if is_content_to_blame:
            return True
        # The error is ambiguous, but keeps occurring. Narrow it down to one record.
        if len(batch) > 1:
            self.limit = len(batch) // SHRINK_FACTOR or 1
            return False
        if isinstance(error, ConnectionLost) and _is_large(record):
            return True  # A proxy may refuse a large body by closing the connection.
        # Blame the record only if others of its kind have been stored since it became a suspect. If none have, hold it
        # back, so that the others are tried first.
        suspect = self._mark_suspect(record)
        were_others_stored = suspect.stored_count < self.stored_counts[str(record.get("kind"))]
        if were_others_stored:
            return True
        self.skipped.add(record["record_id"])
        return False

    def _prepare_retry(self, batch: list[Record], error: RequestFailed) -> bool:
        """Prepare to resend a batch whose content has caused `error`, and return True if another try could help.

        - A batch of several records is halved.
        - After the status 500, a single record is tried up to `ATTEMPTS` times.
        - A single record that may be too large is tried once more without its optional field "decoded", which is a
          readable view of the task's arguments.

        False means that the batch has a single record, which must be treated as refused.
        """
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
        """Post an empty batch, to test whether requests fail whatever their content.

        If it fails, no record is to blame, so restore the full batch size and raise the error.
        """
        self.is_empty_request_due = False
        try:
            self.post([])
        except RequestFailed:
            self.limit, self.failure_count = BATCH_SIZE, 0
            raise

    def _mark_suspect(self, record: Record) -> Suspect:
        """Return the record's entry in `suspects`, adding one if it has none."""
        if len(self.suspects) >= MAX_SUSPECTS:  # Start again, to bound the memory.
            self.suspects, self.skipped = {}, set()
        return self.suspects.setdefault(record["record_id"], Suspect(self.stored_counts[str(record.get("kind"))]))


def _blames_content(error: RequestFailed) -> bool:
    """Return True if the status points to the request's content: 500, or any 4xx status except 408 (timeout)."""
    return 400 <= (error.status or 0) <= 500 and error.status != HTTPStatus.REQUEST_TIMEOUT


def _is_large(record: Record) -> bool:
    return len(json.dumps(record)) > BATCH_BYTES
