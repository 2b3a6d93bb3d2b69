"""The worker's side of the HTTP protocol. See `docs/reference/protocol.md`."""

import time
from base64 import b64decode
from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from http import HTTPStatus
from typing import Any
from urllib.parse import urljoin
from uuid import UUID, uuid4

from celery import Celery
from kombu.entity import Queue

from deadletters.client.logs import log
from deadletters.client.messaging.brokers import connect_for_recovery, describe_broker
from deadletters.client.messaging.messages import SERIALIZER_CHECK
from deadletters.client.sending import recoveries
from deadletters.client.sending.api import API, RequestFailed, read_seconds
from deadletters.client.sending.reporter import RETRY_SECONDS, DashboardBusy, DashboardError, Status
from deadletters.client.storage.capture import Capture
from deadletters.client.storage.spool import Record, describe
from deadletters.common import typed_json
from deadletters.common.exceptions import NotReady, PublishUnconfirmed, QueuesError
from deadletters.common.publisher import Publisher
from deadletters.common.redelivery import Redelivery
from deadletters.common.text import excerpt

BROKER_TIMEOUT_SECONDS = 5
MAX_UNAVAILABLE = 3
"""How often a batch is repeated after a 503 before it is suspected of being the cause."""
ATTEMPTS = 3
"""How often a single record is sent before a server error or a lost connection counts as its refusal."""
CLAIM_SIZE = 100
MIN_POLL_SECONDS = 0.05
POLL_GROWTH = 1.3
"""After a recovery, claims slow down gradually, because a run sends its next batch within moments."""
CLOCK_TOLERANCE = timedelta(seconds=1)


class RemoteDashboard:
    """Sends a worker's records to a dashboard's API, and publishes the recoveries that it claims there."""

    gather_seconds = MIN_POLL_SECONDS

    def __init__(self, api: API, capture: Capture, app: Celery) -> None:
        self.api, self.capture, self.spool, self.app = api, capture, capture.spool, app
        self.claim_id = uuid4()
        self.clock_offset = timedelta(0)
        self.publisher: Publisher | None = None
        self.poll_seconds = MIN_POLL_SECONDS
        self.unavailable_count = 0
        self.last_refusal = self.broker_problem = ""

    def send_heartbeat(self, status: Status) -> None:
        problems = [self.last_refusal if status["refused"] else "", self.broker_problem]
        status = {**status, "warnings": [*status["warnings"], *filter(None, problems)]}
        if not self.capture.options.allow_pickle:
            status["checks"] = [*status["checks"], SERIALIZER_CHECK]
        sent_at = datetime.now(UTC)
        response = self.api.post("heartbeats", status, "source")
        with suppress(KeyError, TypeError, ValueError):
            offset = datetime.fromisoformat(response["time"]) - sent_at
            # The request's duration is the uncertainty. Small corrections would only reorder this worker's records.
            if abs(offset - self.clock_offset) > datetime.now(UTC) - sent_at + CLOCK_TOLERANCE:
                self.clock_offset = offset

    def send_records(self, status: Status, seconds: float) -> bool:
        deadline = time.monotonic() + seconds
        try:
            for batch in self.spool.read_batches():
                self._send_patiently([self._correct_time(record) for record in batch], status, deadline)
                if time.monotonic() > deadline:
                    return False
        except OSError as error:
            # The records in memory have been sent, so recoveries can go on.
            if self.spool.has_records() and not self.spool.count_unwritten():
                raise DashboardError(f"The spool cannot be used ({error}). Check the option spool_dir.") from error
        return True

    def send_running(self, _status: Status, records: list[Record]) -> None:
        try:
            self.api.post("records", {"records": list(map(self._correct_time, records))}, "results")
        except RequestFailed as error:
            if error.status != HTTPStatus.REQUEST_ENTITY_TOO_LARGE:  # Such a task is only in the journal.
                raise

    def get_check(self, task_id: str) -> dict[str, Any]:
        try:
            check = self.api.post("checks", {"task_id": task_id}, "workers")
        except RequestFailed as error:
            if error.status != HTTPStatus.NOT_FOUND:
                raise
            self.api.post("records", {"records": []}, "results")  # This fails too if the URL is wrong.
            raise DashboardError("The dashboard is too old for this command. Upgrade it.") from None
        return check | {"letter_url": check["letter_url"] and urljoin(self.api.url, check["letter_url"])}

    def _correct_time(self, record: Record) -> Record:
        """Use the dashboard's clock, because it compares the times of failures and successes on different hosts."""
        for name in record.keys() & {"failed_at", "succeeded_at", "due_at"} if self.clock_offset else ():
            with suppress(TypeError, ValueError, OverflowError):
                record[name] = (datetime.fromisoformat(record[name]) + self.clock_offset).isoformat()
        return record

    def _send_patiently(self, batch: list[Record], status: Status, deadline: float) -> None:
        """Wait while the dashboard is busy, instead of reading the spool again."""
        while True:
            try:
                return self._send_batch(batch, status)
            except DashboardBusy as error:
                if time.monotonic() + error.retry_seconds > deadline:
                    raise
                time.sleep(error.retry_seconds)

    def _send_batch(self, batch: list[Record], status: Status, attempts: int = ATTEMPTS) -> None:
        """Remove each record that the dashboard confirms, and set aside each that it refuses."""
        try:
            results = self.api.post("records", {"records": batch}, "results")["results"]
        except RequestFailed as error:
            self.unavailable_count += error.status == HTTPStatus.SERVICE_UNAVAILABLE
            if error.status == HTTPStatus.SERVICE_UNAVAILABLE and self.unavailable_count <= MAX_UNAVAILABLE:
                raise
            # A proxy may refuse a large body by closing the connection. If other requests work, the batch is the cause.
            self.send_heartbeat(status)
            self.api.post("records", {"records": []}, "results")
            if half := len(batch) // 2:
                self._send_batch(batch[:half], status)
                self._send_batch(batch[half:], status)
            elif attempts > 1 and not 400 <= (error.status or 0) < 500:
                self._send_batch(batch, status, attempts - 1)
            elif batch[0].pop("decoded", None):  # It may be what makes the record too large.
                self._send_batch(batch, status, 1)
            else:
                self._set_aside(batch[0], str(error))
            return
        self.unavailable_count = 0
        by_id = {result.get("record_id"): result for result in results}
        for record in batch:
            result = by_id.get(record["record_id"], {})
            # A dashboard that refuses a retry or the end of a running task is too old to have a use for it.
            if result.get("outcome") == "stored" or (result and record.get("kind") in ("ended", "retry")):
                self.spool.remove([record])
            else:
                self._set_aside(record, str(result.get("detail") or "It gave no reason."))
            if record.get("token"):  # A run may now send its next letters.
                self.poll_seconds = MIN_POLL_SECONDS

    def _set_aside(self, record: Record, reason: str) -> None:
        self.last_refusal = excerpt(f"The dashboard refused a record ({describe(record)}): {reason.rstrip('.')}.", 500)
        if self.spool.set_aside(record):
            log.error("%s It is kept in %s as %s.", self.last_refusal, self.spool.directory, record["record_id"])

    def recover(self, status: Status, queues: Sequence[Queue]) -> float:
        is_amqp = describe_broker(self.app).startswith("amqp")
        request = {
            "worker_id": status["worker_id"],
            "claim_id": str(self.claim_id),
            "destinations": list(recoveries.list_own_destinations(queues, is_amqp=is_amqp)),
            "brokers": status["brokers"],
            "limit": CLAIM_SIZE,
        }
        claimed_at = time.monotonic()
        claim = self.api.post("claims", request, "recoveries")
        self.claim_id = uuid4()  # Until here, a lost response is fetched again under the same ID.
        # After the lease, the letters reopen, and an operator may send them again.
        deadline = claimed_at + read_seconds(claim.get("lease_seconds"), default=60, maximum=3600) / 2
        self.broker_problem = ""
        for recovery in claim["recoveries"]:
            if self.broker_problem or time.monotonic() > deadline:
                outcome, error = "released", self.broker_problem or "The worker had no time to publish the task."
            else:
                outcome, error = self._publish(recovery, status["brokers"], queues, is_amqp=is_amqp)
            acknowledgement = {"claim_id": request["claim_id"], "recovery_id": recovery.get("recovery_id")}
            self.spool.add({"kind": "acknowledgement", **acknowledgement, "outcome": outcome, "error": error})

        if claim["recoveries"]:
            self.poll_seconds = MIN_POLL_SECONDS
            return RETRY_SECONDS if self.broker_problem else 0
        self.poll_seconds = min(POLL_GROWTH * self.poll_seconds, read_seconds(claim.get("poll_seconds"), default=2))
        return self.poll_seconds

    def _publish(
        self, recovery: dict[str, Any], brokers: Sequence[str], queues: Sequence[Queue], *, is_amqp: bool
    ) -> tuple[str, str]:
        """Return the outcome and the error for a recovery's acknowledgement."""
        try:
            message = _parse_recovery(recovery)
            recoveries.check_broker(message, brokers)
            if not self.capture.options.allow_pickle:
                recoveries.check_serializer(message)
            routes = recoveries.find_own_routes(message, queues, is_amqp=is_amqp)
            connect = partial(connect_for_recovery, self.app, BROKER_TIMEOUT_SECONDS)
            self.publisher = self.publisher or Publisher(connect, BROKER_TIMEOUT_SECONDS)
            recoveries.publish(message, routes, self.publisher)
        except Exception as error:
            # On a reused connection, a late confirmation would be mistaken for that of the next message.
            if publisher := self.publisher:
                self.publisher = None
                with suppress(Exception):
                    publisher.close()
            text = excerpt(str(error) if isinstance(error, QueuesError) else repr(error), 1_000)
            if isinstance(error, NotReady | PublishUnconfirmed):
                self.broker_problem = text
                return "released" if isinstance(error, NotReady) else "unconfirmed", text
            return "refused", text
        return "published", ""


def _parse_recovery(recovery: dict[str, Any]) -> Redelivery:
    return Redelivery(
        id=UUID(recovery["recovery_id"]),
        token=recovery["token"],
        type=recovery["type"],
        destination=recovery["destination"],
        identity=recovery.get("id"),
        body=b64decode(recovery["body_base64"], validate=True),
        headers=typed_json.decode(recovery.get("headers") or {}),
        properties=typed_json.decode(recovery.get("properties") or {}),
        is_edited=bool(recovery.get("is_edited")),
    )
