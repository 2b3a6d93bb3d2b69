"""The endpoints for the workers of remote sources. See `docs/reference/protocol.md`.

Workers call them all the time, so the serializers here only describe them, and `read_fields` validates the requests.
"""

import json
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from functools import wraps
from http import HTTPStatus
from typing import Any

from django.contrib.auth.models import AnonymousUser
from django.core.exceptions import RequestDataTooBig, ValidationError
from django.db import InterfaceError, OperationalError, transaction
from django.http import HttpResponse, JsonResponse
from django.utils import timezone
from django.utils.translation import gettext as _
from rest_framework import serializers
from rest_framework.authentication import BaseAuthentication, get_authorization_header
from rest_framework.exceptions import AuthenticationFailed, ParseError
from rest_framework.request import Request
from rest_framework.serializers import (
    BooleanField,
    CharField,
    ChoiceField,
    DictField,
    IntegerField,
    ListField,
    UUIDField,
)

from deadletters.api import bodies
from deadletters.api.base import Endpoint, Operation
from deadletters.api.responses import RETRY_AFTER_SECONDS, retry_response
from deadletters.conf import conf
from deadletters.connectors.celery.task_counts import COUNT_FIELDS
from deadletters.connectors.celery.task_queues import describe_check
from deadletters.connectors.importing.records import ENDED_STATES, read_fields, read_uuid
from deadletters.connectors.remote import batches, claims, tokens
from deadletters.core.requests import check_body
from deadletters.core.timeouts import statement_timeout
from queues.conf import conf as queues_conf
from queues.logs import get_logger

log = get_logger(__name__)

MAX_STATUS_BYTES = 1024 * 1024
"""The limit for claims and heartbeats."""
RECORD_OVERHEAD_BYTES = 16 * 1024 * 1024
DEFAULT_CLAIM_SIZE = 100
MAX_SMALL_BYTES = 100_000
MAX_UPLOADS = 2
"""The most small requests, and the most large ones, that a process reads from one source at once."""
MAX_UPLOAD_SECONDS = 30
"""After this, a request no longer counts. Its sender may be gone for good, which must not lock out the source."""

_upload_starts: dict[tuple[str, bool], list[float]] = {}
_upload_ended = threading.Condition()

_STATUS_FIELDS: Mapping[str, type] = {
    **dict.fromkeys(["name", "build", "spool_id"], str),
    **dict.fromkeys(["destinations", "brokers", "warnings", "checks"], list),
    **dict.fromkeys(["fail_on_logged_error", "ignore_logged_errors"], list),
    **dict.fromkeys(["spooled", "refused", "dropped", "counts_sequence", "counts_age"], int),
    "routes": dict,
    "task_counts": dict,
    "fail_on_logged_exception": bool,
    "is_stopped": bool,
}


class SourceAuthentication(BaseAuthentication):
    """Reads `Authorization: Bearer TOKEN`. The source becomes `request.auth`, and there is no user."""

    def authenticate(self, request: Request) -> Any:
        scheme, _space, token = get_authorization_header(request).decode("latin-1").partition(" ")
        if scheme.lower() == "bearer" and (source := tokens.authenticate(token.strip())):
            return AnonymousUser(), source
        raise AuthenticationFailed(_("This URL needs a valid token of a source, from the Sources page."))


@dataclass(frozen=True, kw_only=True)
class WorkerOperation(Operation):
    """Passes the name of the token's source and the request's body to the method, which opens its own transactions."""

    needs_view: bool = False
    get_max_bytes: Callable[[], int] = lambda: MAX_STATUS_BYTES

    def __call__(self, method: Callable[..., Any]) -> Callable[..., HttpResponse]:
        @wraps(method)
        def wrapper(view: Endpoint, request: Request) -> HttpResponse:
            with _limit_uploads(request.auth.name, request.headers.get("Content-Length", "")):
                body = check_body(view.http_request, ["application/json"], max_bytes=self.get_max_bytes())
            return JsonResponse(method(view, request.auth.name, body))

        wrapper.operation = self  # type: ignore[attr-defined]
        return wrapper


@contextmanager
def _limit_uploads(source: str, content_length: str) -> Iterator[None]:
    """Raise SourceBusy if this process is already reading enough requests of the source. Each one holds a thread."""
    is_small = content_length.isdecimal() and float(content_length) <= MAX_SMALL_BYTES
    starts = _upload_starts.setdefault((source, is_small), [])

    def has_room() -> bool:
        return sum(start > time.monotonic() - MAX_UPLOAD_SECONDS for start in starts) < MAX_UPLOADS

    with _upload_ended:
        if not _upload_ended.wait_for(has_room, 0.1 if is_small else 0):  # Small ones normally end at once.
            raise batches.SourceBusy
        starts.append(started := time.monotonic())
    try:
        yield
    finally:
        with _upload_ended:
            starts.remove(started)
            _upload_ended.notify_all()


class WorkerEndpoint(Endpoint):
    authentication_classes = (SourceAuthentication,)

    @classmethod
    def as_view(cls, **options: Any) -> Any:
        # With ATOMIC_REQUESTS, a busy source would lose its acknowledgements, and locks would be held out of order.
        return transaction.non_atomic_requests(super().as_view(**options))

    def handle_exception(self, exc: Exception) -> HttpResponse:
        if isinstance(exc, batches.SourceBusy):
            message = _("Other requests of this source are in progress. Send this one again.")
            return retry_response(HTTPStatus.TOO_MANY_REQUESTS, "busy", message, seconds=1)
        if isinstance(exc, OperationalError | InterfaceError):
            log.warning("worker_request_failed", error=type(exc.__cause__ or exc).__name__)
            message = _("The database is unavailable or took too long. Send the request again.")
            return retry_response(HTTPStatus.SERVICE_UNAVAILABLE, "unavailable", message, seconds=RETRY_AFTER_SECONDS)
        return super().handle_exception(exc)


class Record(bodies.Report):
    """One report of a worker. The protocol's reference lists the fields of each kind."""

    record_id = CharField(help_text="Unique among the source's records, and the same whenever the record is sent.")
    kind = ChoiceField(["failure", "receipt", "retry", "refusal", "success", "running", "ended", "acknowledgement"])
    id = CharField(required=False, allow_null=True, help_text="The sender's id for the message.")
    type = CharField(required=False)
    destination = CharField(required=False, allow_null=True, help_text="The queue for which it can be claimed.")
    stream = None
    reason = IntegerField(required=False)
    source_reason = CharField(required=False, help_text="The reason in the source's terms, such as `worker_lost`.")
    message_format = CharField(required=False, help_text="`celery` for a Celery task.")
    warnings = ListField(child=CharField(), required=False)
    warning_codes = ListField(child=CharField(), required=False, help_text="The code of each of the `warnings`.")
    digest = CharField(required=False, allow_null=True, help_text="The hash of a success's type, queue and body.")
    has_logged_problem = BooleanField(required=False)
    worker = CharField(required=False)
    is_rejected = BooleanField(required=False)
    logged_warning = CharField(required=False, help_text="In a receipt, the first warning that the consumer logged.")
    parameters = CharField(required=False, help_text="The names of a task's positional arguments: `user, *rest`.")
    succeeded_at = serializers.DateTimeField(required=False)
    worker_id = UUIDField(required=False)
    code = CharField(required=False)
    text = CharField(required=False, help_text="Why a recovery was refused, and what to do.")
    fits_by_name = BooleanField(required=False, help_text="The refused call could be recovered by name.")
    due_at = serializers.DateTimeField(required=False, help_text="When a recovered message is tried again.")
    running_id = CharField(required=False)
    state = ChoiceField(ENDED_STATES, required=False)
    claim_id = UUIDField(required=False)
    recovery_id = UUIDField(required=False)
    outcome = ChoiceField(claims.OUTCOMES, required=False)


class RecordBatch(serializers.Serializer):
    records = ListField(child=Record(), max_length=batches.MAX_RECORDS)


class RecordResult(serializers.Serializer):
    record_id = CharField(allow_null=True)
    outcome = ChoiceField(["stored", "refused"])
    detail = CharField(allow_blank=True, help_text="Why the record was refused.")


class RecordResults(serializers.Serializer):
    results = RecordResult(many=True)


class Claim(serializers.Serializer):
    worker_id = UUIDField()
    claim_id = UUIDField(help_text="Repeat it until a response arrives, and then choose a new one.")
    destinations = ListField(child=CharField())
    brokers = ListField(child=CharField(), required=False)
    limit = IntegerField(min_value=1, default=DEFAULT_CLAIM_SIZE)


class ClaimedRecovery(serializers.Serializer):
    recovery_id = UUIDField()
    token = CharField()
    type = CharField()
    id = CharField(allow_null=True)
    destination = CharField()
    body_base64 = CharField(allow_blank=True)
    headers = DictField()
    properties = DictField()
    is_edited = BooleanField()
    parameters = CharField(allow_blank=True, help_text="As reported. Empty in a recovery by position.")


class ClaimResult(serializers.Serializer):
    recoveries = ClaimedRecovery(many=True)
    lease_seconds = serializers.FloatField()
    poll_seconds = serializers.FloatField()


class Heartbeat(serializers.Serializer):
    worker_id = UUIDField()
    name = CharField(required=False)
    build = CharField(required=False, allow_blank=True)
    destinations = ListField(child=CharField(), required=False)
    brokers = ListField(child=CharField(), required=False)
    routes = DictField(child=CharField(), required=False, help_text="The queue to which each task is routed.")
    spool_id = CharField(required=False, allow_blank=True)
    spooled = IntegerField(required=False)
    refused = IntegerField(required=False)
    dropped = IntegerField(required=False)
    warnings = ListField(child=CharField(), required=False)
    task_counts = DictField(child=DictField(child=IntegerField()), required=False, help_text="New outcomes by task.")
    counts_sequence = IntegerField(required=False, help_text="The counts are added only if this number has grown.")
    counts_age = IntegerField(required=False, help_text="The seconds since the oldest outcome in the counts.")
    fail_on_logged_exception = BooleanField(required=False)
    fail_on_logged_error = ListField(child=CharField(), required=False)
    ignore_logged_errors = ListField(child=CharField(), required=False)
    checks = ListField(child=CharField(), required=False, help_text="The checks that the worker supports.")
    is_stopped = BooleanField(required=False)


class HeartbeatResult(serializers.Serializer):
    source = CharField()
    time = serializers.DateTimeField(help_text="The dashboard's clock.")


class Check(serializers.Serializer):
    task_id = UUIDField()


class CheckResult(serializers.Serializer):
    source = CharField()
    workers = ListField(child=DictField(), help_text="Some fields of the last heartbeat of each live worker.")
    letter_url = CharField(allow_null=True, help_text="The page of the test task's letter. It may be relative.")


class Records(WorkerEndpoint):
    @WorkerOperation(
        id="send_records",
        body=RecordBatch,
        response=RecordResults,
        get_max_bytes=lambda: 2 * queues_conf().max_payload_bytes + RECORD_OVERHEAD_BYTES,
    )
    def post(self, source: str, body: bytes) -> dict[str, Any]:
        """Store failures, receipts and acknowledgements. A bad record is refused alone, and repeating is safe."""
        batches.check_busy(source, body)
        try:
            texts = batches.split_records(body)
        except OverflowError as error:
            raise RequestDataTooBig from error
        except json.JSONDecodeError as error:
            raise ParseError(_("The body must be a JSON object: %(error)s") % {"error": error.msg}) from error
        except ValueError as error:
            raise ValidationError(str(error)) from error
        return {"results": batches.store_batch(source, texts, self.request.build_absolute_uri(self.request.path))}


class Claims(WorkerEndpoint):
    @WorkerOperation(id="claim_recoveries", body=Claim, response=ClaimResult)
    def post(self, source: str, body: bytes) -> dict[str, Any]:
        """Lease the source's recoveries for some destinations. The response does not wait for new ones."""
        types = {"destinations": list, "brokers": list, "limit": int}
        data = _parse(body, ("worker_id", "claim_id"), types, required=("destinations",))
        data = {"brokers": [], "limit": DEFAULT_CLAIM_SIZE, **data}
        if data["limit"] < 1:
            raise ValidationError(_('"limit" must be at least 1'))
        with statement_timeout(conf().page_timeout_seconds):
            recoveries = claims.claim(source, **data)
        lease_seconds = queues_conf().lease_seconds
        return {"recoveries": recoveries, "lease_seconds": lease_seconds, "poll_seconds": claims.get_poll_seconds()}


class Heartbeats(WorkerEndpoint):
    @WorkerOperation(id="send_heartbeat", body=Heartbeat, response=HeartbeatResult)
    def post(self, source: str, body: bytes) -> dict[str, Any]:
        """Report that a worker is running. A field that is left out keeps its value."""
        status = _parse(body, ("worker_id",), _STATUS_FIELDS)
        with statement_timeout(conf().page_timeout_seconds):
            claims.record_contact(source, **status)
        return {"source": source, "time": timezone.now().isoformat()}


class Checks(WorkerEndpoint):
    @WorkerOperation(id="get_check", body=Check, response=CheckResult)
    def post(self, source: str, body: bytes) -> dict[str, Any]:
        """List the source's live workers, and look for the letter of a test task. This changes nothing."""
        with statement_timeout(conf().page_timeout_seconds):
            return describe_check(source, **_parse(body, ("task_id",), {}))


def _parse(
    body: bytes, ids: tuple[str, ...], types: Mapping[str, type], required: tuple[str, ...] = ()
) -> dict[str, Any]:
    """Return the known fields of a JSON object. `ids` are required UUIDs, and each list holds strings."""
    try:
        values = json.loads(body)
    except (ValueError, RecursionError):
        values = None
    if not isinstance(values, dict):
        raise ParseError(_("The body must be a JSON object."))
    try:
        fields = read_fields(values, types, required) | {name: read_uuid(values, name) for name in ids}
        if not all(isinstance(queue, str) for queue in fields.get("routes", {}).values()):
            raise ValidationError(_('"routes" must have a string for each task'))
        if fields.get("task_counts"):
            fields["task_counts"] = _read_counts(fields)
    except ValueError as error:
        raise ValidationError(str(error)) from error
    for name, value in fields.items():
        if isinstance(value, list) and not all(isinstance(item, str) for item in value):
            raise ValidationError(_('"%(name)s" must be an array of strings') % {"name": name})
    return fields


def _read_counts(status: Mapping[str, Any]) -> dict[str, dict[str, int]]:
    counts, types = status["task_counts"], dict.fromkeys(COUNT_FIELDS, int)
    if "counts_sequence" not in status or not all(isinstance(values, dict) for values in counts.values()):
        raise ValueError('"task_counts" needs "counts_sequence", and an object for each task')
    return {name: read_fields(values, types) for name, values in counts.items()}
