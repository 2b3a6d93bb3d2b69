"""The worker's side of the HTTP protocol. See `docs/reference/protocol.md`.

The dashboard does not use a service's broker. So besides sending heartbeats and records, a worker claims recoveries,
publishes them to its broker, and reports the result of each in an "acknowledgement" record. The dashboard asks only the
pollers to claim regularly. The other workers claim when the response to a heartbeat tells them to.
"""

import math
import time
from base64 import b64decode
from collections.abc import Callable, Iterator, Sequence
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
from deadletters.client.messaging.brokers import describe_broker
from deadletters.client.messaging.messages import SERIALIZER_CHECK
from deadletters.client.sending import recoveries
from deadletters.client.sending.api import API, read_seconds
from deadletters.client.sending.dashboard import HEARTBEAT_SECONDS, MAX_HEARTBEAT_SECONDS, DashboardError, Status
from deadletters.client.sending.reporter import POLL_SECONDS, RETRY_SECONDS
from deadletters.client.sending.uploads import Uploader
from deadletters.client.storage.capture import Capture
from deadletters.client.storage.spool import URGENT_KINDS, Record, describe, group_records
from deadletters.common import typed_json
from deadletters.common.exceptions import NotReady, PublishUnconfirmed, QueuesError
from deadletters.common.heartbeats import DESCRIPTION_FIELDS
from deadletters.common.publisher import Publisher, create_connection
from deadletters.common.redelivery import Redelivery
from deadletters.common.text import excerpt

if TYPE_CHECKING:
    from deadletters.client.storage.deliveries import Deliveries

BROKER_TIMEOUT_SECONDS = 5
CLAIM_SIZE = 100
MIN_POLL_SECONDS = 0.05
POLL_GROWTH = 1.3
"""The factor by which the interval between claims grows after each empty claim.

It grows gradually, because a recovery run usually sends its next batch of letters within moments.
"""
HELP_SECONDS = 60
"""How long a worker that is not a poller keeps claiming after it has received a recovery."""
CLOCK_TOLERANCE = timedelta(seconds=1)


class RemoteDashboard:
    """Implements `Dashboard` over HTTP: sends a worker's records, and publishes the recoveries that it claims.

    Attributes:
        should_claim: Whether the next call of `recover` makes a claim. Only the response to a claim clears this, so a
            claim whose response was lost is always repeated.
        claim_id: The ID of the next claim. Repeating a claim with the same ID returns the same recoveries.
        claimed_queues: The worker's queues at its last claim. If its queues change, the worker claims again.
        helps_until: The monotonic time when this worker stops helping the pollers. A worker that has received
            recoveries keeps claiming for `HELP_SECONDS`, even if it is not a poller.
        poll_seconds: The current interval between claims.
        urgent_uploader: Sends the urgent records. `uploader` sends all others.
        deliveries: The tasks in the worker's pool, which supply the "running" records. None until `send_urgent` runs.
        description: The heartbeat fields that rarely change, as they were last sent in full.
        description_id: The dashboard's ID for `description`, which later heartbeats send in its place.
        clock_offset: How far the dashboard's clock is ahead of this host's.
        last_refusal: A sentence about the last record that the dashboard refused, or "".
        broker_problem: The broker error that stopped the publishing of the last claim's recoveries, or "".
    """

    gather_seconds = MIN_POLL_SECONDS

    def __init__(self, api: API, capture: Capture, app: Celery) -> None:
        self.api = api
        self.capture = capture
        self.spool = capture.spool
        self.app = app
        self.claim_id = uuid4()
        self.should_claim = True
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

    def send_heartbeat(self, status: Status) -> object:
        # Mention the last refusal only while the spool still has refused records.
        problems = [self.last_refusal if status["refused"] else "", self.broker_problem]
        # "follows_pace" tells the dashboard that this worker obeys "heartbeat_seconds" in the response.
        status = {**status, "warnings": [*status["warnings"], *filter(None, problems)], "follows_pace": True}
        if not self.capture.options.allow_pickle:
            # Tell the dashboard that this worker refuses to publish a pickle.
            status["checks"] = [*status["checks"], SERIALIZER_CHECK]
        sent_at = datetime.now(UTC)
        response = self._post_heartbeat(status)
        seconds = read_seconds(response.get("heartbeat_seconds"), default=0, maximum=MAX_HEARTBEAT_SECONDS)
        self.heartbeat_seconds = max(seconds, HEARTBEAT_SECONDS)
        if response.get("should_claim") is not False:  # A missing field counts as True.
            self.should_claim = True
        with suppress(KeyError, TypeError, ValueError):
            offset = datetime.fromisoformat(response["time"]) - sent_at
            # The measurement can be wrong by as much as the request's duration. Ignore a change within that margin,
            # which would only reorder this worker's records.
            if abs(offset - self.clock_offset) > datetime.now(UTC) - sent_at + CLOCK_TOLERANCE:
                self.clock_offset = offset
        return response.get("measure_queues")

    def _post_heartbeat(self, status: Status) -> dict[str, Any]:
        """Post a heartbeat, and return the response.

        The fields that rarely change are sent in full once, and the dashboard answers with an ID for them. While these
        fields stay the same, later heartbeats send only the ID. If the dashboard does not confirm the ID, the heartbeat
        is repeated in full.
        """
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
                self.next_upload = 0  # The pause only serves to fill batches, and a backlog fills them already.
                return False
        except OSError as error:
            # The spool's directory is unusable, so the spool keeps new records in memory. Those have just been sent,
            # and an error would stop recoveries. So raise one only if all waiting records are stuck on the disk.
            if self.spool.has_records() and not self.spool.count_unwritten():
                raise DashboardError(f"The spool cannot be used ({error}). Check the option spool_dir.") from error
        return True

    def send_urgent(self, status: Status, deliveries: Deliveries, seconds: float) -> bool:
        def read_batches() -> Iterator[list[Record]]:
            # A task normally gets its "running" record once it has run for a while. If urgent records need a request
            # anyway, `early` adds the tasks that have only just started but are likely to run long. In a busy pool,
            # where a task starts whenever another ends, that saves a second request.
            running = deliveries.read_running(status["worker_id"], early=self.spool.has_awaited(*URGENT_KINDS))
            return group_records(chain(self.spool.read_urgent(), running))

        self.deliveries = deliveries
        return self.urgent_uploader.send(read_batches, seconds)

    def send_parked(self, records: list[Record], on_stored: Callable[[Record], None]) -> None:
        def post(batch: list[Record]) -> None:
            results = self.api.post("records", {"records": batch}, "results")["results"]
            stored_ids = {result.get("record_id") for result in results if result.get("outcome") == "stored"}
            for record in batch:
                if record["record_id"] in stored_ids:
                    on_stored(record)

        # The uploader may remove "decoded" from a record, which must stay whole if it is refused anyway.
        copies = [record.copy() for record in records]
        Uploader(post, lambda _record, _reason: None, self.spool).send(lambda: [copies], math.inf)

    def get_check(self, task_id: str) -> dict[str, Any]:
        check = self.api.post("checks", {"task_id": task_id}, "workers")
        return check | {"letter_url": check["letter_url"] and urljoin(self.api.url, check["letter_url"])}

    def correct_time(self, record: Record) -> Record:
        """Return a copy of a record, with its times converted to the dashboard's clock.

        The dashboard compares the times of failures and successes from different hosts, whose clocks may differ.
        """
        record = record.copy()  # The original may be sent again.
        if not self.clock_offset:
            return record
        for name in record.keys() & {"failed_at", "succeeded_at", "due_at"}:
            with suppress(TypeError, ValueError, OverflowError):
                record[name] = (datetime.fromisoformat(record[name]) + self.clock_offset).isoformat()
        return record

    def _post(self, batch: list[Record]) -> None:
        """Post a batch of records, and remove those that the dashboard has stored from the spool.

        A record that the dashboard refuses stays in the spool, and is offered again later.
        """
        has_failures = any(record.get("kind") == "failure" for record in batch)
        # The dashboard needs the worker's ID to tell each worker how long to wait before it sends more failures.
        sender = {"worker_id": self.worker_id} if has_failures else {}
        response = self.api.post("records", {**sender, "records": list(map(self.correct_time, batch))}, "results")
        if has_failures:
            self.next_upload = time.monotonic() + read_seconds(response.get("upload_seconds"), default=0)
        by_id = {result.get("record_id"): result for result in response["results"]}
        for record in batch:
            result = by_id.get(record["record_id"], {})
            if self._stop_sending_if_copy(record):
                continue
            # Remove a stored record. Also remove a refused "ended" or "retry" record, which would be out of date when
            # it is offered again. An empty `result` means that the response does not mention the record.
            if result.get("outcome") == "stored" or (result and record.get("kind") in ("ended", "retry")):
                self.spool.remove([record])
            else:
                self._refuse(record, str(result.get("detail") or "It gave no reason."))
            if record.get("token"):  # This is a recovery's outcome, so its run may now send more letters.
                self.poll_seconds = MIN_POLL_SECONDS

    def _stop_sending_if_copy(self, record: Record) -> bool:
        """If `record` is a "running" record that is not in the spool, stop sending it and return True.

        Such a record is a copy of a running task. `deliveries` builds it again for every request, until it learns here
        that the dashboard has answered. Return False for any other record.
        """
        if record.get("kind") != "running" or not self.deliveries or self.spool.contains(record["record_id"]):
            return False
        self.deliveries.mark_answered([record])
        return True

    def _refuse(self, record: Record, reason: str) -> None:
        """Log a record that the dashboard has refused, and keep it in the spool to be offered again later."""
        if self._stop_sending_if_copy(record):  # Nothing needs to be kept, because the journal still has the task.
            return
        self.last_refusal = excerpt(f"The dashboard refused a record ({describe(record)}): {reason.rstrip('.')}.", 500)
        if self.spool.postpone(record):
            log.error("%s It is kept in %s as %s.", self.last_refusal, self.spool.directory, record["record_id"])

    def recover(self, status: Status, queues: Sequence[Queue]) -> float:
        """Claim recoveries, publish them, and add an acknowledgement for each to the spool.

        Return the seconds until the next call is due.
        """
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
        # Stop publishing after half of the claim's lease. Once the lease expires, the letters reopen, and an operator
        # may send them again.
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
        # The claim was empty. Decide whether to keep claiming, and lengthen the interval.
        is_poller = claim.get("is_poller") is not False
        self.should_claim = is_poller or time.monotonic() < self.helps_until
        # Only a poller obeys the response's "poll_seconds". The value that other workers receive is meant for simpler
        # clients, which keep polling because they ignore "should_claim" in the response to a heartbeat.
        interval = read_seconds(claim.get("poll_seconds") if is_poller else None, default=2)
        self.poll_seconds = min(POLL_GROWTH * self.poll_seconds, interval)
        return self.poll_seconds if self.should_claim else POLL_SECONDS

    def _publish(
        self, recovery: dict[str, Any], brokers: Sequence[str], queues: Sequence[Queue], *, is_amqp: bool
    ) -> tuple[str, str]:
        """Publish one claimed recovery to the broker, and return the `(outcome, error)` for its acknowledgement.

        The outcome is "published", "released" (certainly not sent), "unconfirmed" (perhaps sent) or "refused" (cannot
        be sent). The error is "" after a success.
        """
        try:
            message = _parse_recovery(recovery)
            recoveries.check_broker(message, brokers)
            if not self.capture.options.allow_pickle:
                recoveries.check_serializer(message)
            routes = recoveries.find_own_routes(message, queues, is_amqp=is_amqp)
            connect = partial(create_connection, self.app, BROKER_TIMEOUT_SECONDS)
            self.publisher = self.publisher or Publisher(connect, BROKER_TIMEOUT_SECONDS)
            recoveries.publish(message, routes, self.publisher)
        except Exception as error:
            # Close the connection. If it were reused, a late confirmation would be credited to the next message.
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
