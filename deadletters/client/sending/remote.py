"""The worker's side of the HTTP protocol. See `docs/reference/protocol.md`."""

import time
from base64 import b64decode
from collections.abc import Iterator, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from itertools import chain
from typing import TYPE_CHECKING, Any
from urllib.parse import urljoin
from uuid import UUID, uuid4

from celery import Celery
from kombu.entity import Queue

from deadletters.client.logs import log
from deadletters.client.messaging.brokers import connect_for_recovery, describe_broker
from deadletters.client.messaging.messages import SERIALIZER_CHECK
from deadletters.client.sending import recoveries
from deadletters.client.sending.api import API, read_seconds
from deadletters.client.sending.reporter import (
    HEARTBEAT_SECONDS,
    MAX_HEARTBEAT_SECONDS,
    POLL_SECONDS,
    RETRY_SECONDS,
    DashboardError,
    Status,
)
from deadletters.client.sending.uploads import Uploader
from deadletters.client.storage.capture import Capture
from deadletters.client.storage.spool import URGENT_KINDS, Record, describe, group_records
from deadletters.common import typed_json
from deadletters.common.exceptions import NotReady, PublishUnconfirmed, QueuesError
from deadletters.common.heartbeats import DESCRIPTION_FIELDS
from deadletters.common.publisher import Publisher
from deadletters.common.redelivery import Redelivery
from deadletters.common.text import excerpt

if TYPE_CHECKING:
    from deadletters.client.storage.deliveries import Deliveries

BROKER_TIMEOUT_SECONDS = 5
CLAIM_SIZE = 100
MIN_POLL_SECONDS = 0.05
POLL_GROWTH = 1.3
"""After a recovery, claims slow down gradually, because a run sends its next batch within moments."""
HELP_SECONDS = 60
"""How long a worker keeps claiming after a recovery, although it is not one of the dashboard's pollers."""
CLOCK_TOLERANCE = timedelta(seconds=1)


class RemoteDashboard:
    """Sends a worker's records to a dashboard's API, and publishes the recoveries that it claims there."""

    gather_seconds = MIN_POLL_SECONDS

    def __init__(self, api: API, capture: Capture, app: Celery) -> None:
        self.api = api
        self.capture = capture
        self.spool = capture.spool
        self.app = app
        self.claim_id = uuid4()
        self.should_claim = True
        """Only the response to a claim clears this, so a claim whose response was lost is always repeated."""
        self.helps_until = 0.0
        self.claimed_queues: list[str] = []
        self.description: Status = {}
        self.description_id: str | None = None
        self.clock_offset = timedelta(0)
        self.publisher: Publisher | None = None
        self.poll_seconds = POLL_SECONDS
        self.heartbeat_seconds: float = HEARTBEAT_SECONDS
        self.worker_id: str | None = None
        self.next_upload = 0.0
        self.uploader = Uploader(self._post, self._refuse, self.spool)
        self.urgent_uploader = Uploader(self._post, self._refuse, self.spool)
        self.deliveries: Deliveries | None = None
        self.last_refusal = self.broker_problem = ""

    def send_heartbeat(self, status: Status) -> None:
        problems = [self.last_refusal if status["refused"] else "", self.broker_problem]
        status = {**status, "warnings": [*status["warnings"], *filter(None, problems)], "follows_pace": True}
        if not self.capture.options.allow_pickle:
            status["checks"] = [*status["checks"], SERIALIZER_CHECK]
        sent_at = datetime.now(UTC)
        response = self._post_heartbeat(status)
        seconds = read_seconds(response.get("heartbeat_seconds"), default=0, maximum=MAX_HEARTBEAT_SECONDS)
        self.heartbeat_seconds = max(seconds, HEARTBEAT_SECONDS)
        if response.get("should_claim") is not False:
            self.should_claim = True
        with suppress(KeyError, TypeError, ValueError):
            offset = datetime.fromisoformat(response["time"]) - sent_at
            # The request's duration is the uncertainty. Small corrections would only reorder this worker's records.
            if abs(offset - self.clock_offset) > datetime.now(UTC) - sent_at + CLOCK_TOLERANCE:
                self.clock_offset = offset

    def _post_heartbeat(self, status: Status) -> dict[str, Any]:
        """Leave out the worker's description while the dashboard confirms that it still has it."""
        description = {name: status[name] for name in DESCRIPTION_FIELDS if name in status}
        if self.description_id and description == self.description:
            state = {name: value for name, value in status.items() if name not in description}
            response = self.api.post("heartbeats", state | {"description_id": self.description_id}, "source")
            if response.get("description_id") == self.description_id:
                return response
        response = self.api.post("heartbeats", status, "source")
        self.description, self.description_id = description, response.get("description_id")
        return response

    def send_records(self, status: Status, seconds: float) -> bool:
        self.worker_id = status.get("worker_id")
        try:
            if not self.uploader.send(partial(self.spool.read_batches, with_urgent=False), seconds):
                self.next_upload = 0  # Waiting would not make the batches of a backlog any larger.
                return False
        except OSError as error:
            # The records in memory have been sent, so recoveries can go on.
            if self.spool.has_records() and not self.spool.count_unwritten():
                raise DashboardError(f"The spool cannot be used ({error}). Check the option spool_dir.") from error
        return True

    def send_urgent(self, status: Status, deliveries: "Deliveries", seconds: float) -> bool:
        def read_batches() -> Iterator[list[Record]]:
            # In a busy pool, a task starts when another ends. One request can report both, and delays neither.
            running = deliveries.read_running(status["worker_id"], early=self.spool.has_awaited(*URGENT_KINDS))
            return group_records(chain(self.spool.read_urgent(), running))

        self.deliveries = deliveries
        return self.urgent_uploader.send(read_batches, seconds)

    def get_check(self, task_id: str) -> dict[str, Any]:
        check = self.api.post("checks", {"task_id": task_id}, "workers")
        return check | {"letter_url": check["letter_url"] and urljoin(self.api.url, check["letter_url"])}

    def _correct_time(self, record: Record) -> Record:
        """Use the dashboard's clock, because it compares the times of failures and successes on different hosts."""
        record = record.copy()  # The original may be sent again.
        if not self.clock_offset:
            return record
        for name in record.keys() & {"failed_at", "succeeded_at", "due_at"}:
            with suppress(TypeError, ValueError, OverflowError):
                record[name] = (datetime.fromisoformat(record[name]) + self.clock_offset).isoformat()
        return record

    def _post(self, batch: list[Record]) -> None:
        """Remove each record that the dashboard confirms, and set aside each that it refuses."""
        has_failures = any(record.get("kind") == "failure" for record in batch)
        # The dashboard paces each worker's failures.
        sender = {"worker_id": self.worker_id} if has_failures else {}
        response = self.api.post("records", {**sender, "records": list(map(self._correct_time, batch))}, "results")
        if has_failures:
            self.next_upload = time.monotonic() + read_seconds(response.get("upload_seconds"), default=0)
        by_id = {result.get("record_id"): result for result in response["results"]}
        for record in batch:
            result = by_id.get(record["record_id"], {})
            if self._end_running(record):
                continue
            # A retry or the end of a running task would be out of date when it is offered again.
            if result.get("outcome") == "stored" or (result and record.get("kind") in ("ended", "retry")):
                self.spool.remove([record])
            else:
                self._refuse(record, str(result.get("detail") or "It gave no reason."))
            if record.get("token"):  # A run may now send its next letters.
                self.poll_seconds = MIN_POLL_SECONDS

    def _end_running(self, record: Record) -> bool:
        """Stop offering the copy of a running task. Return False for any other record, which is in the spool."""
        if record.get("kind") != "running" or not self.deliveries or self.spool.contains(record["record_id"]):
            return False
        self.deliveries.mark_answered([record])
        return True

    def _refuse(self, record: Record, reason: str) -> None:
        if self._end_running(record):  # The journal still has the task.
            return
        self.last_refusal = excerpt(f"The dashboard refused a record ({describe(record)}): {reason.rstrip('.')}.", 500)
        if self.spool.postpone(record):
            log.error("%s It is kept in %s as %s.", self.last_refusal, self.spool.directory, record["record_id"])

    def recover(self, status: Status, queues: Sequence[Queue]) -> float:
        queue_names = [queue.name for queue in queues]
        if not self.should_claim and queue_names == self.claimed_queues:
            return POLL_SECONDS
        self.should_claim, self.claimed_queues = True, queue_names
        is_amqp = describe_broker(self.app).startswith("amqp")
        request = {
            "worker_id": status["worker_id"],
            "claim_id": str(self.claim_id),
            "destinations": list(recoveries.list_own_destinations(queues, is_amqp=is_amqp)),
            "brokers": status["brokers"],
            "limit": CLAIM_SIZE,
            "has_broker": status["has_broker"] and not self.broker_problem,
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
            self.helps_until = time.monotonic() + HELP_SECONDS
            return RETRY_SECONDS if self.broker_problem else 0
        is_poller = claim.get("is_poller") is not False
        self.should_claim = is_poller or time.monotonic() < self.helps_until
        # For other workers, the dashboard's interval is meant for clients that cannot be told to claim by a heartbeat.
        interval = read_seconds(claim.get("poll_seconds") if is_poller else None, default=2)
        self.poll_seconds = min(POLL_GROWTH * self.poll_seconds, interval)
        return self.poll_seconds if self.should_claim else POLL_SECONDS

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
                outcome = "released" if isinstance(error, NotReady) else "unconfirmed"
                return outcome, text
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
