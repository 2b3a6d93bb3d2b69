"""The worker's side of the HTTP protocol. See `docs/reference/protocol.md`."""

import json
import logging
import random
import re
import ssl
import time
from base64 import b64decode
from collections.abc import Sequence
from contextlib import closing, suppress
from functools import cached_property, partial
from http import HTTPStatus
from http.client import HTTPException
from typing import Any
from urllib.error import HTTPError, URLError
from urllib.parse import urlsplit
from urllib.request import HTTPRedirectHandler, HTTPSHandler, OpenerDirector, Request, build_opener
from uuid import UUID, uuid4

from celery import Celery
from kombu.entity import Queue

from deadletters.client import recoveries
from deadletters.client.brokers import connect_for_recovery, describe_broker
from deadletters.client.capture import Capture
from deadletters.client.reporter import MIN_POLL_SECONDS, RETRY_SECONDS, DashboardBusy, DashboardError, Status
from deadletters.client.spool import Record
from deadletters.common import typed_json
from deadletters.common.exceptions import NotReady, PublishUnconfirmed, QueuesError
from deadletters.common.publisher import Publisher
from deadletters.common.redelivery import Redelivery
from deadletters.common.text import excerpt

log = logging.getLogger(__package__)

API_PATH = "/api/v1/"
TIMEOUT_SECONDS = 20
"""For connecting, for sending a request and for each read of the response."""
BROKER_TIMEOUT_SECONDS = 5
MAX_RESPONSE_BYTES = 512 * 2**20
MAX_RESPONSE_SECONDS = 120
MAX_WAIT_SECONDS = 15
"""The longest wait that the dashboard can ask for. After more, the worker would not count as live."""
MAX_UNAVAILABLE = 3
"""How often a batch is repeated after a 503 before it is suspected of being the cause."""
CLAIM_SIZE = 100


class RequestFailed(DashboardError):
    """A request has failed, perhaps because of its content. `status` is None if there was no response."""

    def __init__(self, message: str, status: int | None = None) -> None:
        super().__init__(message)
        self.status = status


class _NoRedirects(HTTPRedirectHandler):
    """A redirect would lose the body, and could take the token to another host."""

    def redirect_request(self, *_: Any, **__: Any) -> None:
        return None


class API:
    """Makes requests with a source's token. It uses the proxies of the environment, and verifies certificates."""

    def __init__(self, url: str, token: str, ca_file: str | None) -> None:
        self.url = url.rstrip("/").removesuffix(API_PATH.rstrip("/")) + API_PATH
        self.token, self.ca_file = token, ca_file

    @cached_property
    def opener(self) -> OpenerDirector:
        """Check the settings. They are checked here so that a wrong one never stops the worker."""
        if not re.fullmatch(r"https?://[^/@?#\s]+/[^?#\s]*", self.url) or not self.url.isascii():
            problem = "DEADLETTERS_URL must be the dashboard's address, such as https://deadletters.example.com."
        elif not re.fullmatch(r"[!-~]+", self.token):
            problem = "DEADLETTERS_TOKEN must be the token that the dashboard's Sources page has shown."
        elif self.url.startswith("http:"):
            if urlsplit(self.url).hostname not in ("localhost", "127.0.0.1", "::1"):
                log.warning("DEADLETTERS_URL does not use HTTPS, so the token and the tasks are sent unencrypted.")
            return build_opener(_NoRedirects)
        else:
            try:
                return build_opener(_NoRedirects, HTTPSHandler(context=ssl.create_default_context(cafile=self.ca_file)))
            except OSError as error:
                problem = f"DEADLETTERS_CA_FILE ({self.ca_file}) has no certificates that can be read: {error}."
        raise DashboardError(problem, is_permanent=True)

    def post(self, path: str, data: dict[str, Any], expected: str) -> dict[str, Any]:
        """Return the JSON object in the response, which must have the key `expected`. Raises DashboardError."""
        opener = self.opener
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": "application/json"}
        headers["User-Agent"] = "deadletters-client"  # Some proxies block Python's default.
        try:
            request = Request(f"{self.url}worker/{path}/", json.dumps(data).encode(), headers)  # noqa: S310 - checked
            with opener.open(request, timeout=TIMEOUT_SECONDS) as response:
                content = _read(response)
        except HTTPError as error:
            with closing(error):
                raise self._explain(error) from None
        except (OSError, HTTPException, ValueError) as error:
            reason = error.reason if isinstance(error, URLError) else error
            if isinstance(reason, ssl.SSLCertVerificationError):
                raise DashboardError(
                    f"The certificate of {self.url} cannot be verified ({reason.verify_message}). Check "
                    "DEADLETTERS_URL, or set DEADLETTERS_CA_FILE to the certificate of your own authority.",
                    is_permanent=True,
                ) from None
            message = f"The dashboard at {self.url} cannot be reached ({reason}). Check DEADLETTERS_URL."
            raise RequestFailed(message) from None
        with suppress(ValueError, RecursionError):
            if isinstance(result := json.loads(content), dict) and expected in result:
                return result
        raise RequestFailed(f"{self.url} does not answer like a Deadletters dashboard. Check DEADLETTERS_URL.")

    def _explain(self, error: HTTPError) -> DashboardError:
        match error.code:
            case HTTPStatus.TOO_MANY_REQUESTS:
                seconds = _get_seconds(error.headers.get("Retry-After"), default=1)
                return DashboardBusy("The dashboard is busy.", retry_seconds=seconds * random.uniform(0.5, 1))  # noqa: S311
            case HTTPStatus.UNAUTHORIZED:
                message = f"The dashboard at {self.url} does not accept DEADLETTERS_TOKEN. It may have been revoked."
                return DashboardError(message, is_permanent=True)
            case code if 300 <= code < 400:
                location = excerpt(error.headers.get("Location", "").partition("?")[0], 200)
                advice = f"It redirects to {location}. Check DEADLETTERS_URL."
            case HTTPStatus.FORBIDDEN | HTTPStatus.NOT_FOUND | HTTPStatus.METHOD_NOT_ALLOWED:
                advice = "Check DEADLETTERS_URL, and that the dashboard's API is installed."
            case HTTPStatus.REQUEST_ENTITY_TOO_LARGE:
                advice = "Raise the limit on request bodies in the dashboard's proxy, or its MAX_PAYLOAD_BYTES."
            case _:
                advice = "See the logs of the dashboard and its proxy."
        return RequestFailed(f"The dashboard at {self.url} answered with the status {error.code}. {advice}", error.code)


class RemoteDashboard:
    """Sends a worker's records to a dashboard's API, and publishes the recoveries that it claims there."""

    def __init__(self, api: API, capture: Capture, app: Celery) -> None:
        self.api, self.capture, self.spool, self.app = api, capture, capture.spool, app
        self.claim_id = uuid4()
        self.publisher: Publisher | None = None
        self.poll_seconds = MIN_POLL_SECONDS
        self.unavailable_count = 0
        self.last_refusal = self.broker_problem = ""

    def send_heartbeat(self, status: Status) -> None:
        problems = [self.last_refusal if status["refused"] else "", self.broker_problem]
        self.api.post("heartbeats", {**status, "warnings": [*status["warnings"], *filter(None, problems)]}, "source")

    def send_records(self, status: Status, seconds: float) -> bool:
        deadline = time.monotonic() + seconds
        try:
            for batch in self.spool.read_batches():
                if time.monotonic() > deadline:
                    return False
                self._send_batch(batch, status)
        except OSError as error:
            # The records in memory have been sent, so recoveries can go on.
            if self.spool.has_records() and not self.spool.count_unwritten():
                raise DashboardError(f"The spool cannot be used ({error}). Check the option spool_dir.") from error
        return True

    def _send_batch(self, batch: list[Record], status: Status) -> None:
        """Remove each record that the dashboard confirms, and set aside each that it refuses."""
        try:
            results = self.api.post("records", {"records": batch}, "results")["results"]
        except RequestFailed as error:
            self.unavailable_count += error.status == HTTPStatus.SERVICE_UNAVAILABLE
            if error.status == HTTPStatus.SERVICE_UNAVAILABLE and self.unavailable_count <= MAX_UNAVAILABLE:
                raise
            # A proxy may refuse a large body by closing the connection. If a heartbeat works, the batch is the cause.
            self.send_heartbeat(status)
            if half := len(batch) // 2:
                self._send_batch(batch[:half], status)
                self._send_batch(batch[half:], status)
            else:
                self._set_aside(batch[0], str(error))
            return
        self.unavailable_count = 0
        by_id = {result.get("record_id"): result for result in results}
        for record in batch:
            result = by_id.get(record["record_id"], {})
            if result.get("outcome") == "stored":
                self.spool.remove([record])
            else:
                self._set_aside(record, str(result.get("detail") or "It gave no reason."))
            if record.get("token"):  # A run may now send its next letters.
                self.poll_seconds = MIN_POLL_SECONDS

    def _set_aside(self, record: Record, reason: str) -> None:
        self.spool.set_aside(record)
        self.last_refusal = excerpt(f"The {record.get('kind')} of {record.get('type')} was refused: {reason}", 500)
        log.error("%s Its record %s is kept in %s.", self.last_refusal, record["record_id"], self.spool.directory)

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
        # After the lease, another worker may publish the same tasks.
        deadline = claimed_at + _get_seconds(claim.get("lease_seconds"), default=60, maximum=3600) / 2
        self.broker_problem = self.broker_problem if not claim["recoveries"] else ""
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
        self.poll_seconds = min(2 * self.poll_seconds, _get_seconds(claim.get("poll_seconds"), default=2))
        return self.poll_seconds

    def _publish(
        self, recovery: dict[str, Any], brokers: Sequence[str], queues: Sequence[Queue], *, is_amqp: bool
    ) -> tuple[str, str]:
        """Return the outcome and the error for a recovery's acknowledgement."""
        try:
            message = _parse_recovery(recovery)
            recoveries.check_broker(message, brokers)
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


def _read(response: Any) -> bytes:
    """Read a body. The socket's timeout applies to each read, so it would not limit a body that arrives slowly."""
    deadline, content = time.monotonic() + MAX_RESPONSE_SECONDS, bytearray()
    while chunk := response.read1(2**16):
        content += chunk
        if time.monotonic() > deadline or len(content) > MAX_RESPONSE_BYTES:
            raise TimeoutError("the response does not end")
    return bytes(content)


def _get_seconds(value: Any, *, default: float, maximum: float = MAX_WAIT_SECONDS) -> float:
    with suppress(TypeError, ValueError):
        if float(value) > 0:
            return min(float(value), maximum)
    return default
