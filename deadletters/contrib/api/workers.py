"""The API endpoints that the workers of other services (remote sources) call. See `docs/reference/protocol.md`.

- `Records` receives a worker's records.
- `Claims` leases recoveries to a worker, which sends them to its own broker. The worker then reports in an
  acknowledgement record whether it has sent each one. A receipt follows when the message has been processed.
- `Heartbeats` receives a worker's status, and tells the worker whether to claim.
- `Checks` lets a service test its connection to the dashboard.

Three mechanisms protect the dashboard from overload:

- `admission` limits the concurrent requests of each source, and raises `SourceBusy`.
- `throttle` limits the request rate of each worker. `throttle.charge()` counts a request, and may raise `TooFrequent`.
- `pace` and `upload_pace` calculate how long a worker is asked to wait before its next request.

If Deadletters runs as the stand-alone product, its own web server (`deadletters.standalone`) queues and limits these
requests before Django sees them. That server reports to the views through two keys of `request.META`. `WAS_QUEUED`
means that it has applied its limits to this request, and `WAS_REFUSED` that it may have refused earlier requests.

Workers call these endpoints constantly, so the requests skip REST framework's serializers. The serializers in this
module only describe the protocol in the OpenAPI schema. `_parse` and `batches` validate the requests.
"""

import json
from collections.abc import Callable, Mapping
from contextlib import nullcontext
from dataclasses import dataclass
from functools import wraps
from http import HTTPStatus
from typing import Any
from urllib.parse import urljoin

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

from deadletters.base.requests import SENDER, WAS_QUEUED, WAS_REFUSED, check_body
from deadletters.base.timeouts import is_timeout, statement_timeout
from deadletters.conf import conf
from deadletters.connectors.celery import reception
from deadletters.connectors.celery.heartbeats import TooManyWorkers, save_heartbeat
from deadletters.connectors.celery.queue_probes import exchange_samples
from deadletters.connectors.celery.task_counts import COUNT_FIELDS
from deadletters.connectors.celery.task_queues import describe_check
from deadletters.connectors.importing.records import ENDED_STATES, read_fields, read_uuid
from deadletters.connectors.remote import claims, pace, tokens
from deadletters.contrib.api import bodies, throttle
from deadletters.contrib.api.base import Endpoint, Operation
from deadletters.contrib.api.responses import RETRY_AFTER_SECONDS, retry_response
from deadletters.contrib.api.uploads import admission, batches, upload_pace
from queues import upgrading
from queues.conf import conf as queues_conf
from queues.logs import get_logger

log = get_logger(__name__)

MAX_STATUS_BYTES = 1024 * 1024
"""The maximum size of a request body, except for an upload of records."""
RECORD_OVERHEAD_BYTES = 16 * 1024 * 1024
"""An upload of records may be this much larger than twice the maximum size of a payload."""
DEFAULT_CLAIM_SIZE = 100

# The type of each optional field of a heartbeat.
_STATUS_FIELDS: Mapping[str, type] = {
    **dict.fromkeys(["name", "build", "spool_id", "description_id"], str),
    **dict.fromkeys(["destinations", "brokers", "warnings", "checks"], list),
    **dict.fromkeys(["spooled", "refused", "dropped", "counts_sequence", "counts_age", "visibility_timeout"], int),
    "routes": dict,
    "logged_errors": dict,
    "task_counts": dict,
    "queue_lengths": dict,
    "follows_pace": bool,
    "is_stopped": bool,
    "has_broker": bool,
}


class SourceAuthentication(BaseAuthentication):
    """Authenticates by `Authorization: Bearer TOKEN`. `request.auth` is the source, and the user is anonymous."""

    def authenticate(self, request: Request) -> Any:
        scheme, _space, token = get_authorization_header(request).decode("latin-1").partition(" ")
        if scheme.lower() == "bearer" and (source := tokens.authenticate(token.strip())):
            # Tell the stand-alone web server who has sent the request.
            request.META[SENDER] = f"source {source.name}"
            return AnonymousUser(), source
        # The request with which the dashboard tests its own URL has an invalid token. It must see an outage, or the
        # workers that this server refuses would be taken for lost.
        upgrading.check_schema()
        request.META[SENDER] = ""
        raise AuthenticationFailed(_("This URL needs a valid token of a source, from the Sources page."))


@dataclass(frozen=True, kw_only=True)
class WorkerOperation(Operation):
    """The `Operation` decorator for a worker endpoint. It calls the method with the source's name and the raw body.

    Unlike `Operation`, it checks no permissions, does not validate the body's fields, and opens no transaction.

    Attributes:
        get_max_bytes: Returns the maximum size of the request body.
    """

    needs_view: bool = False
    get_max_bytes: Callable[[], int] = lambda: MAX_STATUS_BYTES

    def __call__(self, method: Callable[..., Any]) -> Callable[..., HttpResponse]:
        @wraps(method)
        def wrapper(view: Endpoint, request: Request) -> HttpResponse:
            source = request.auth.name
            length = request.headers.get("Content-Length", "")
            # Limit the threads that read one source's requests, so that the source cannot occupy them all. Skip this
            # if the stand-alone web server has already applied its own limit.
            read_limit = nullcontext() if WAS_QUEUED in request.META else admission.limit_reads(source, length)
            with read_limit:
                body = check_body(view.http_request, ["application/json"], max_bytes=self.get_max_bytes())
            return JsonResponse(method(view, source, body))

        wrapper.operation = self  # type: ignore[attr-defined]
        return wrapper


class WorkerEndpoint(Endpoint):
    """The base class of the workers' endpoints. It needs a source's token, and tells a worker when to retry."""

    authentication_classes = (SourceAuthentication,)
    source = ""

    @classmethod
    def as_view(cls, **options: Any) -> Any:
        # Opt out of ATOMIC_REQUESTS, because a request must commit in several steps. For example, an upload first
        # commits its acknowledgements, and may then be refused as "busy". A single transaction would roll those
        # acknowledgements back. It would also hold each step's locks during the next step, which breaks the lock order.
        return transaction.non_atomic_requests(super().as_view(**options))

    def perform_authentication(self, request: Request) -> None:
        self.source = request.auth.name  # `SourceAuthentication` also checks the schema.
        # A silent worker must not count as dead if the dashboard itself was unreachable or overloaded. To detect that
        # it is unreachable, the dashboard later requests the URL that is stored here.
        self.probe_url = request.build_absolute_uri(urljoin(request.path, "../heartbeats/"))
        reception.record_url(self.source, self.probe_url)
        # Record an overload if the stand-alone web server may have refused earlier requests from this source.
        if request.META.get(WAS_REFUSED):
            reception.record_overload(self.source)

    def handle_exception(self, exc: Exception) -> HttpResponse:
        if self.source and (isinstance(exc, admission.SourceBusy) or is_timeout(exc)):
            reception.record_overload(self.source)
        if isinstance(exc, admission.SourceBusy):
            message = _("The dashboard is busy with other requests. Send this one again.")
            return retry_response(HTTPStatus.TOO_MANY_REQUESTS, "busy", message, seconds=1)
        if isinstance(exc, OperationalError | InterfaceError):
            log.warning("worker_request_failed", error=type(exc.__cause__ or exc).__name__)
            message = _("The database is unavailable or took too long. Send the request again.")
            return retry_response(HTTPStatus.SERVICE_UNAVAILABLE, "unavailable", message, seconds=RETRY_AFTER_SECONDS)
        if isinstance(exc, throttle.TooFrequent):
            message = _("This worker makes requests too often. Send this one again later.")
            return retry_response(HTTPStatus.TOO_MANY_REQUESTS, "too_frequent", message, seconds=1)
        if isinstance(exc, TooManyWorkers):
            message = _("This source has too many workers, or they have too many queues. Divide it into several.")
            return retry_response(HTTPStatus.TOO_MANY_REQUESTS, "too_many_workers", message, seconds=20)
        return super().handle_exception(exc)


class Record(bodies.Report):
    """One report from a worker, such as a failure. The protocol reference lists the fields of each `kind`."""

    record_id = CharField(help_text="Unique among the source's records, and the same whenever the record is sent.")
    # Besides failures, receipts and acknowledgements, there are these kinds:
    # - retry: A recovered message has failed, and the consumer will try it again at `due_at`.
    # - refusal: The consumer has discarded a recovered message without running it.
    # - success: A message that may already have a letter has succeeded without a recovery.
    # - running: A message is being processed. It becomes a letter if its worker dies.
    # - ended: Cancels the running record that `running_id` names. `state` says how the message ended.
    kind = ChoiceField(["failure", "receipt", "retry", "refusal", "success", "running", "ended", "acknowledgement"])
    id = CharField(required=False, allow_null=True, help_text="The sender's id for the message.")
    type = CharField(required=False)
    destination = CharField(required=False, allow_null=True, help_text="The queue for which it can be claimed.")
    stream = None  # Removes the inherited field.
    reason = IntegerField(required=False)
    source_reason = CharField(required=False, help_text="The reason in the source's terms, such as `worker_lost`.")
    message_format = CharField(required=False, help_text="`celery` for a Celery task.")
    warnings = ListField(child=CharField(), required=False)
    warning_codes = ListField(child=CharField(), required=False, help_text="The code of each of the `warnings`.")
    diagnostics = serializers.JSONField(required=False, help_text="The `log` and the `frames` of the failed attempt.")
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
    # The fields of an acknowledgement.
    claim_id = UUIDField(required=False)
    recovery_id = UUIDField(required=False)
    outcome = ChoiceField(claims.OUTCOMES, required=False)


class RecordBatch(serializers.Serializer):
    worker_id = UUIDField(required=False, help_text="The sender.")
    records = ListField(child=Record(), max_length=batches.MAX_RECORDS)


class RecordResult(serializers.Serializer):
    record_id = CharField(allow_null=True)
    outcome = ChoiceField(["stored", "refused"])
    detail = CharField(allow_blank=True, help_text="Why the record was refused.")


class RecordResults(serializers.Serializer):
    results = RecordResult(many=True)
    upload_seconds = serializers.FloatField(help_text="The minimum time before the worker's next upload of failures.")


class Claim(serializers.Serializer):
    worker_id = UUIDField()
    claim_id = UUIDField(help_text="Repeat it until a response arrives, and then choose a new one.")
    destinations = ListField(child=CharField())
    brokers = ListField(child=CharField(), required=False)
    limit = IntegerField(min_value=1, default=DEFAULT_CLAIM_SIZE)
    has_broker = BooleanField(default=True, help_text="If false, another worker polls in its place.")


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
    is_poller = BooleanField(help_text="If false, the worker can wait until a heartbeat tells it to claim.")


class QueueToMeasure(serializers.Serializer):
    name = CharField()
    is_consumed = BooleanField(help_text="A live worker consumes the queue, so it exists.")


class Heartbeat(serializers.Serializer):
    worker_id = UUIDField()
    name = CharField(required=False)
    build = CharField(required=False, allow_blank=True)
    destinations = ListField(child=CharField(), required=False)
    brokers = ListField(child=CharField(), required=False)
    visibility_timeout = IntegerField(required=False, help_text="Seconds until the broker redelivers a lost message.")
    routes = DictField(child=CharField(), required=False, help_text="The queue to which each task is routed.")
    spool_id = CharField(required=False, allow_blank=True)
    spooled = IntegerField(required=False)
    refused = IntegerField(required=False)
    dropped = IntegerField(required=False)
    warnings = ListField(child=CharField(), required=False)
    task_counts = DictField(child=DictField(child=IntegerField()), required=False, help_text="New outcomes by task.")
    counts_sequence = IntegerField(required=False, help_text="The counts are added only if this number has grown.")
    counts_age = IntegerField(required=False, help_text="The seconds since the oldest outcome in the counts.")
    logged_errors = DictField(child=CharField(), required=False, help_text="The worker's option of that name.")
    checks = ListField(child=CharField(), required=False, help_text="The checks that the worker supports.")
    queue_lengths = DictField(child=DictField(), required=False, help_text="The sample of each of `measure_queues`.")
    follows_pace = BooleanField(required=False, help_text="The worker reads `heartbeat_seconds`.")
    is_stopped = BooleanField(required=False)
    has_broker = BooleanField(default=True, help_text="If false, the worker is not told to claim.")
    # The dashboard returns a hash of the fields that rarely change. Later heartbeats can send that hash instead.
    description_id = CharField(required=False, help_text="From the last response, in place of the unchanged fields.")


class HeartbeatResult(serializers.Serializer):
    source = CharField()
    time = serializers.DateTimeField(help_text="The dashboard's clock.")
    should_claim = BooleanField()
    heartbeat_seconds = IntegerField(help_text="The longest time until the next heartbeat.")
    description_id = CharField(allow_null=True, help_text="If it is not the one that was sent, send all fields again.")
    measure_queues = QueueToMeasure(many=True, required=False, help_text="Only for the worker that should measure.")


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
        """Store a batch of failures, receipts and acknowledgements.

        An invalid record is refused without affecting the others. It is safe to send the same records again.
        """
        # A worker claims more often after it has reported a recovery's result, so such an upload raises the rate limit.
        throttle.allow_for_upload(source, body)
        # While a source uploads very often, its workers are asked to wait `upload_seconds` between uploads, so that
        # their batches grow. This *pacing* applies only to small uploads that are not urgent, such as a few failures.
        is_paced = batches.is_paced(body)
        if is_paced:
            # If the workers are being asked to wait, enforce the rate limit of the worker that the upload names.
            if upload_pace.get_upload_seconds(source) and (worker := batches.find_worker(body)):
                throttle.charge(source, worker, "records")
            upload_pace.count_upload(source)
        was_queued = WAS_QUEUED in self.request.META
        if not was_queued and batches.can_wait(body):
            # This empty block raises `SourceBusy` if the source has too many imports in progress. That refuses a
            # non-urgent upload before it is parsed. Parsing uploads only to refuse them could use a whole CPU.
            with admission.limit_imports(source):
                pass
        try:
            texts = batches.split_records(body)
        except OverflowError as error:  # The upload has too many records or values.
            raise RequestDataTooBig from error
        except json.JSONDecodeError as error:
            raise ParseError(_("The body must be a JSON object: %(error)s") % {"error": error.msg}) from error
        except ValueError as error:
            raise ValidationError(str(error)) from error
        upload_seconds = upload_pace.get_upload_seconds(source)
        # Under load, commit this upload together with the small uploads of other requests.
        gather = is_paced and upload_seconds > 0
        results = batches.store_batch(source, texts, self.probe_url, was_queued=was_queued, gather=gather)
        return {"results": results, "upload_seconds": upload_seconds}


class Claims(WorkerEndpoint):
    @WorkerOperation(id="claim_recoveries", body=Claim, response=ClaimResult)
    def post(self, source: str, body: bytes) -> dict[str, Any]:
        """Lease pending recoveries to the calling worker, which then sends them to its own broker.

        Only recoveries for the queues in `destinations` are returned. The response is immediate, even if there are
        none.
        """
        types = {"destinations": list, "brokers": list, "limit": int, "has_broker": bool}
        data = _parse(body, ("worker_id", "claim_id"), types, required=("destinations",))
        data = {"brokers": [], "limit": DEFAULT_CLAIM_SIZE, **data}
        if data["limit"] < 1:
            raise ValidationError(_('"limit" must be at least 1'))
        worker_id = data["worker_id"]
        has_broker = data.pop("has_broker", True)  # False while the worker cannot reach its broker.
        throttle.charge(source, worker_id, "claims")
        with statement_timeout(conf().page_timeout_seconds):
            recoveries = claims.claim(source, **data)
            # Only a few workers of a source poll. The others claim when the response to a heartbeat tells them to.
            is_poller = pace.renew_poller(source, worker_id, has_broker=has_broker)
        if recoveries:
            # There is work to do, so let the worker claim again at once.
            throttle.reset(source, worker_id, "claims")
        poll_interval = pace.POLL_INTERVAL if is_poller else pace.HEARTBEAT_INTERVAL
        return {
            "recoveries": recoveries,
            "lease_seconds": queues_conf().lease_seconds,
            "poll_seconds": poll_interval.seconds,
            "is_poller": is_poller,
        }


class Heartbeats(WorkerEndpoint):
    @WorkerOperation(id="send_heartbeat", body=Heartbeat, response=HeartbeatResult)
    def post(self, source: str, body: bytes) -> dict[str, Any]:
        """Report that a worker is running. An omitted field keeps its value from the previous heartbeat."""
        status = _parse(body, ("worker_id",), _STATUS_FIELDS)
        throttle.charge(source, status["worker_id"], "heartbeats")
        with statement_timeout(conf().page_timeout_seconds):
            saved = save_heartbeat(source, max_gap=pace.get_max_gap(), **status)
            should_claim, interval = pace.set_pace(
                source,
                status["worker_id"],
                has_broker=status.get("has_broker", True),
                follows_pace=status.get("follows_pace", False),
            )
        queues = exchange_samples(source, status["worker_id"], status.get("queue_lengths"), is_due=saved.is_probe_due)
        return {
            "source": source,
            "time": timezone.now().isoformat(),
            "should_claim": should_claim,
            "heartbeat_seconds": interval.seconds,
            "description_id": saved.description_id,
            **({"measure_queues": queues} if queues else {}),
        }


class Checks(WorkerEndpoint):
    @WorkerOperation(id="get_check", body=Check, response=CheckResult)
    def post(self, source: str, body: bytes) -> dict[str, Any]:
        """Return the results of a connection test: the source's live workers, and the letter of the test task.

        `task_id` is the ID of the failing task that the service has sent as a test. This request changes nothing.
        """
        with statement_timeout(conf().page_timeout_seconds):
            return describe_check(source, **_parse(body, ("task_id",), {}))


def _parse(
    body: bytes, ids: tuple[str, ...], types: Mapping[str, type], required: tuple[str, ...] = ()
) -> dict[str, Any]:
    """Parse a request body as a JSON object, and return its known fields.

    Args:
        ids: The names of the fields that are required and must be UUIDs.
        types: The type of each other known field. A list may contain only strings.
        required: The names in `types` that must be present.

    Raises:
        ParseError: The body is not a JSON object.
        ValidationError: A field is missing or has the wrong type.
    """
    try:
        document = json.loads(body)
    except ValueError, RecursionError:
        document = None
    if not isinstance(document, dict):
        raise ParseError(_("The body must be a JSON object."))
    try:
        fields = read_fields(document, types, required)
        fields |= {name: read_uuid(document, name) for name in ids}
        # Only a heartbeat has `routes` and `task_counts`. Check the values inside these two objects.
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
    """Validate and return a heartbeat's `task_counts`, which maps each task's name to its counts of outcomes."""
    counts = status["task_counts"]
    types = dict.fromkeys(COUNT_FIELDS, int)
    if "counts_sequence" not in status or not all(isinstance(task_counts, dict) for task_counts in counts.values()):
        raise ValueError('"task_counts" needs "counts_sequence", and an object for each task')
    return {name: read_fields(task_counts, types) for name, task_counts in counts.items()}
