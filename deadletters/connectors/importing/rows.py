"""Build the JSON rows from which SQL creates and updates the letters of imported messages.

Start with `RowBuilder.build`. Each `describe_…` method returns one group of keys. The rows are the arguments of
`deadletters_import`, which creates and reopens letters, and of `deadletters_pair_sightings`, which stores the second
report of a failure that both a worker and a broker have seen (see `sightings.py`). Both are in `importing.sql`.

The inputs come from `matching.py`. An `Arrival` is an imported message with its lookup keys, and a `Candidate` is an
existing letter. A `Match` says which letter the message belongs to. `Match.token` is set if the message is a failed
recovery of that letter. `Match.counterpart` is set if the other side has already reported the same failure.

The messages come from other systems, so texts are truncated, and recovery tokens in errors and warnings are masked.
Each error also gets a fingerprint.
"""

import json
from collections.abc import Callable, Iterator
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from functools import cache
from typing import Any, cast
from uuid import uuid5, uuid7

from deadletters.client.messaging.messages import (
    BY_NAME_HEADER,
    CELERY_FORMAT,
    ERROR_HEADER,
    PARAMETERS_HEADER,
    REASON_HEADER,
    is_sent_by_beat,
    remove_reprs,
)
from deadletters.common import typed_json
from deadletters.common.argument_reprs import REPR_HEADERS, find_hiding_reprs, list_shown_arguments
from deadletters.common.calls import HIDDEN, MAX_HIDDEN_LENGTH, get_parameters
from deadletters.common.failures.failure import DEFAULT_LIMITS, MISSING_SUBJECTS_KEY, Failure, limit_subjects
from deadletters.common.failures.json_safe import SizeLimit, to_json_safe
from deadletters.common.failures.reasons import SourceReason
from deadletters.common.failures.warnings import (
    LOST_DELIVERIES,
    ORIGINAL_MESSAGE,
    REDELIVERED_WARNING,
    LetterWarning,
    WarningCode,
)
from deadletters.common.json_view import ViewLimits, build_view
from deadletters.common.scheduled_runs import RUN_HEADER, RunHeader
from deadletters.common.text import excerpt, excerpt_ends
from deadletters.common.tokens import TOKEN_HEADER
from deadletters.connectors.base import Connector, ImportedMessage, SourceKind
from deadletters.connectors.celery.broker_tasks import get_task_id
from deadletters.connectors.celery.calls import compute_digest, compute_generic_digest
from deadletters.connectors.importing.matching import (
    MAX_CLOCK_SKEW,
    MAX_TYPE_LENGTH,
    NAMESPACE,
    Arrival,
    Candidate,
    Match,
)
from deadletters.connectors.importing.records import MAX_WARNINGS
from deadletters.connectors.importing.sightings import DeliveryCount, Side, Sightings, get_message_key
from deadletters.connectors.receipts import IssuedToken
from deadletters.contents.errors.fingerprints import CUSTOM_KEY, Fingerprint, compute_fingerprint
from deadletters.contents.payloads.letters import is_beyond_search, mask_column
from deadletters.contents.payloads.masked import mask_payload
from deadletters.contents.payloads.secrets import load_letter_secrets
from deadletters.models import Erasure
from deadletters.models.origin import Origin
from queues.conf import conf
from queues.core.exceptions import InvalidMessage
from queues.core.outcomes import Cause
from queues.core.payloads import build_placeholder, encode_bytes
from queues.masking.quoted import UNKNOWN_SECRETS, Secrets
from queues.masking.text import mask_tokens, mentions_secret

MAX_BUILD_LENGTH = 150  # Leaves room for the truncation marker.

_MAX_INTEGER = 2**31 - 1
_MIN_TIME = datetime(1970, 1, 1, tzinfo=UTC)
_MAX_TIME = datetime(9000, 1, 1, tzinfo=UTC)
_MAX_NOTICE_LENGTH = 1_000
_WARNING_CODES = frozenset(WarningCode)
# The limits for `ImportedMessage.decoded`, a worker's decoded copy of a body that is not JSON. They are higher than the
# limits that the client has already applied.
_REPORTED_LIMITS = ViewLimits(values=15_000, characters=200_000, depth=30, items=5_000)


class RowBuilder:
    """Builds the database rows for one batch of imported messages.

    It caches truncated names and fingerprinted errors, because most messages of a batch have the same ones.
    """

    def __init__(self, connector: Connector) -> None:
        self.connector = connector
        self.limits = conf().payload_limits()
        self.excerpt = cache(excerpt)
        self.errors: dict[tuple[object, ...], tuple[Failure, Fingerprint, list[str]]] = {}

    def build(self, arrival: Arrival, match: Match) -> dict[str, Any]:
        """Return the row for one imported message. `match` has the existing letter to update, if there is one."""
        letter = match.letter
        row = self.describe_message(arrival, letter)
        row |= {"source_id": match.source_id, "import_key": arrival.import_key, "is_new": letter is None}
        row |= self.describe_delivery(arrival, match, row["warnings"])
        if sightings := _update_sightings(arrival, match):
            origin: Origin = row["origin"]
            origin["sightings"] = sightings.as_json()
        if letter is None:
            return row | {"dead_letter_id": uuid7()}

        is_from_other_source = letter.source != self.connector.name
        # With `keeps_message`, the letter keeps its own headers and destination instead of taking this report's.
        row |= {"dead_letter_id": letter.id, "keeps_message": bool(match.token) or is_from_other_source}
        if arrival.digest != letter.digest and not letter.has_body(arrival.message.body):
            row["decoded"] = None  # The letter keeps its own body, and `decoded` belongs to a different one.
        if is_from_other_source and arrival.side is Side.BROKER and letter.side:
            # The warnings are about redelivering through this broker, but the letter is recovered by its own source.
            row["warnings"] = None
        if match.counterpart:
            # A row for `deadletters_pair_sightings`, which adds this report to the failure that is already stored.
            number = match.counterpart.occurrence_number
            return row | {"event_data": None, "number": number, "is_from_worker": arrival.side is Side.WORKER}
        return row | self.describe_recovery(arrival.message, letter, match.token)

    def describe_delivery(self, arrival: Arrival, match: Match, reported: list[LetterWarning | str]) -> dict[str, Any]:
        """Return the row's keys for the warnings, and for whether and when the message has left its queue.

        `reported` has the message's warnings. Some of them can be disproved later, such as a warning that the message
        may still be queued. Those are tagged with a `delivery` key, by which `evidence.py` finds and removes them.
        """
        message = arrival.message
        # A broker's time can be that of an earlier failure, so the time of the import replaces it.
        reported_at = None if arrival.side is Side.BROKER else _get_reported_time(message)
        failed_at = reported_at.isoformat() if reported_at else None
        warnings: list[dict[str, Any]] = []
        codes: set[str] = set()
        for code, text in _select_warnings(reported):
            warning: dict[str, Any] = {"code": code, "text": self.excerpt(mask_tokens(text), _MAX_NOTICE_LENGTH)}
            if code == WarningCode.IN_FLIGHT:
                # The message may still be queued. A recovery's message is named by that recovery's number, `cycle`.
                delivery = str(match.token.cycle) if match.token else ORIGINAL_MESSAGE
                warning |= {"delivery": delivery, "failed_at": failed_at}
            elif (code, text) == REDELIVERED_WARNING:
                # Another delivery may have done the work. The key finds this message's `DeliveryCount`.
                warning["delivery"] = get_message_key(message.token, message.headers)
            elif code == WarningCode.MAY_HAVE_RUN and message.is_crash and code not in codes:
                # A crash's first such warning is about the crash itself, which may turn out to be harmless.
                warning["delivery"] = LOST_DELIVERIES
            elif code == WarningCode.MAY_NOT_RETURN:
                # Another failure may go unnoticed. If consumers send receipts, this warning is only a notice.
                warning["has_receipts"] = self.connector.sends_receipts
            warnings.append(warning)
            codes.add(code)
        return {
            "warnings": warnings or None,
            "reported_at": failed_at,
            "is_dequeued": WarningCode.IN_FLIGHT not in codes,
            "token_id": match.token.id if match.token else None,
        }

    def describe_recovery(
        self, message: ImportedMessage, letter: Candidate, token: IssuedToken | None
    ) -> dict[str, Any]:
        """Return the row's keys that tell the SQL function `deadletters_import` which recovery has failed.

        The result is empty if the message has no token and failed before the letter's latest recovery.

        Returns:
            - `ends_recovery`: Whether this failure proves that the recovery has failed.
            - `item_id`: The `RecoveryItem` that tracks the letter in its recovery run.
            - `recovered_number`: Which of the letter's failures was being recovered, counting from 1.
            - `token_cycle`: The number of the recovery. Present only if there is a token.
        """
        if token:
            return {
                "token_cycle": token.cycle,
                "ends_recovery": True,
                "item_id": token.item_id,
                "recovered_number": token.occurrence_number,
            }
        failed_at, recovered_at = message.failed_at, letter.last_recovery_at
        delay = failed_at - recovered_at if failed_at and recovered_at else timedelta(0)
        if delay < -MAX_CLOCK_SKEW:
            return {}  # Another copy of the message, which failed before the recovery.
        # Without a token, this may be another copy of the message, while the recovered copy has succeeded. So the
        # failure does not end the recovery, although the recovery run counts it.
        return {"ends_recovery": False, "item_id": letter.current_item_id, "recovered_number": letter.occurrence_count}

    def compute_call_digest(self, arrival: Arrival, headers: dict[str, Any]) -> str | None:
        """Return a hash of the task and its arguments, by which recovery finds duplicate letters.

        Returns None if the message is not known to be a task call.
        """
        message = arrival.message
        if self.connector.kind is SourceKind.REMOTE_WORKER and message.message_format != CELERY_FORMAT:
            # A worker that reports over HTTP, but does not run Celery.
            return compute_generic_digest(message.type, message.identity, message.body, headers, message.properties)
        return compute_digest(arrival.task, message.body, headers) if arrival.task else None

    def describe_message(self, arrival: Arrival, letter: Candidate | None) -> dict[str, Any]:
        """Return the row's keys for the message itself: its type, body, headers, destination, origin and error."""
        message = arrival.message
        source = self.connector.name
        event_data, worker_view = self.encode_body(message)
        # Leave out the headers that Deadletters adds to each recovery.
        headers = {
            key: value
            for key, value in message.headers.items()
            if key not in (TOKEN_HEADER, PARAMETERS_HEADER, BY_NAME_HEADER, REASON_HEADER, ERROR_HEADER)
        }
        hidden = _list_hidden_parts(arrival)
        # Celery repeats the arguments in its `argsrepr` and `kwargsrepr` headers, which may therefore contain secrets.
        # Keep such a header only if the sender has used it to hide arguments.
        if arrival.task or message.message_format == CELERY_FORMAT:
            headers = remove_reprs(headers, kept=[REPR_HEADERS[part] for part in hidden])
        metadata = {"headers": typed_json.encode(headers), "properties": typed_json.encode(message.properties)}
        if hidden:
            metadata["hidden_arguments"] = _describe_hidden(arrival, hidden)
        if parameters := get_parameters({"parameters": message.parameters}):
            metadata["parameters"] = parameters
        failure_columns = self.describe_failure(arrival, letter, metadata, worker_view)

        destination = message.destination or None
        unrecoverable_reason = message.unrecoverable_reason
        if destination and destination != self.excerpt(destination, _MAX_NOTICE_LENGTH):
            destination, unrecoverable_reason = None, ""  # It cannot be stored exactly, so an operator must choose one.
        warnings = list(message.warnings)
        # `typed_json` marks each value that it could store only as text.
        if f'{{"{typed_json.APPROXIMATE}":' in json.dumps(metadata):
            warnings.append("A header or property could not be stored exactly. Recovery sends it as text.")
        origin = self.describe_origin(arrival, headers, destination, unrecoverable_reason)
        failed_at = _choose_failure_time(message)
        return {
            "message_type": self.get_type(message),
            "generation": self.excerpt(mask_tokens(message.build), MAX_BUILD_LENGTH),
            "destination": destination,
            "stream_id": uuid5(NAMESPACE, json.dumps([source, message.stream])) if message.stream else None,
            "event_data": event_data,
            "decoded": worker_view,
            "metadata": metadata,
            "origin": origin,
            "warnings": warnings,
            "failed_at": failed_at.isoformat() if failed_at else None,
            "attempts": min(max(message.attempts, 0), _MAX_INTEGER),
            **failure_columns,
        }

    def encode_body(self, message: ImportedMessage) -> tuple[str, str | None]:
        """Return the JSON texts to store for a message's body, as (body, decoded view).

        A JSON body needs no view, so the view is None. Any other body, such as a pickle, is replaced by a placeholder.
        Its view is the list or dictionary that the worker has decoded from the body, or None if the worker has reported
        neither.
        """
        try:
            return encode_bytes(message.body, limits=self.limits).json, None
        except InvalidMessage:
            placeholder = build_placeholder(len(message.body))
            if not isinstance(message.decoded, dict | frozendict | list):
                return placeholder, None
            return placeholder, json.dumps(build_view(message.decoded, _REPORTED_LIMITS).value, ensure_ascii=False)

    def describe_failure(
        self, arrival: Arrival, letter: Candidate | None, metadata: dict[str, Any], worker_view: str | None
    ) -> dict[str, Any]:
        """Return the row's keys for the failure's reason, error and fingerprint.

        If the error quotes a secret from the message, the fingerprint is computed again with that secret hidden.
        """
        message = arrival.message
        failure, fingerprint, hashed_texts = self.prepare_failure(message)
        secrets = self.find_secrets(arrival, letter, json.dumps(metadata), worker_view) if hashed_texts else None
        if secrets and any(secrets.hide(text) != text for text in hashed_texts):
            fingerprint = self.compute_fingerprint(message, failure, secrets.hide)
        return {
            "failure_reason": int(message.failure_reason),
            "source_reason": message.reason if isinstance(message.reason, SourceReason) else None,
            "error_text": failure.text if message.failure else None,
            "failure_detail": failure.structure(),
            "diagnostics": message.failure.diagnostics.rewrite(mask_tokens).as_json() if message.failure else None,
            "fingerprint": fingerprint.value,
            "fingerprint_version": fingerprint.version,
            "error_class": fingerprint.error_class,
            "error_code": fingerprint.error_code,
        }

    def describe_origin(
        self, arrival: Arrival, headers: dict[str, Any], destination: str | None, unrecoverable_reason: str
    ) -> Origin:
        """Return the letter's `origin`, without its empty values."""
        message = arrival.message
        origin: Origin = {
            "label": message.label or self.connector.label,
            "message_format": message.message_format or self.connector.message_format,
            "identity": arrival.identity or "",
            "digest": arrival.digest,
            "likeness": message.likeness.digest if message.likeness else "",
            "call": self.compute_call_digest(arrival, headers) or "",
            "imported_from": self.excerpt(message.imported_from, _MAX_NOTICE_LENGTH),
            "unrecoverable_reason": self.excerpt(unrecoverable_reason, _MAX_NOTICE_LENGTH),
            "is_read_only": not self.connector.supports_edits,
            "route": message.route._replace(imported=destination or "").as_json() if message.route else {},
            "side": arrival.side or "",
            "is_rejected": message.is_rejected,
            "is_periodic": _is_periodic(arrival),
            # The beats of other services are not watched, so their tasks must not count for this project's entries.
            "schedules": _list_runs(arrival) if self.connector.kind in (SourceKind.WORKER, SourceKind.BROKER) else [],
        }
        if arrival.task:
            origin.update(arrival.task.get_facts())
        return cast(Origin, {key: value for key, value in origin.items() if value})

    def get_type(self, message: ImportedMessage) -> str:
        return self.excerpt(message.type, MAX_TYPE_LENGTH) or "unknown"

    def find_secrets(
        self, arrival: Arrival, letter: Candidate | None, metadata: str, worker_view: str | None
    ) -> Secrets | None:
        """Return the secrets in a message's payload and metadata, which must not affect its fingerprint.

        Returns None without parsing the payload if a quick text search finds no sign of a secret.
        """
        message = arrival.message
        if letter and letter.digest != arrival.digest:
            # The message may be an edited version of the letter, so use the secrets of the stored letter.
            return load_letter_secrets([letter.id])[letter.id]
        body = message.body
        if is_beyond_search(body, metadata):
            return UNKNOWN_SECRETS
        text = worker_view or body.decode(errors="replace")
        # The quick search works only for JSON. It would also miss the arguments that an `argsrepr` header hides,
        # because their names need not look secret.
        if text.startswith(("{", "[")) and "argsrepr" not in text + metadata and not mentions_secret(text + metadata):
            return None
        hidden = _describe_hidden(arrival, _list_hidden_parts(arrival))
        # `parameters` below is one text: the task's parameter names, the separator `HIDDEN`, and the hidden arguments.
        payload = mask_payload(
            body,
            source=self.connector.name,
            message_type=self.get_type(message),
            metadata=metadata,
            worker_view=worker_view,
            parameters=get_parameters({"parameters": message.parameters}) + HIDDEN + hidden,
        )
        return Secrets(payload, mask_column(metadata))

    def compute_fingerprint(
        self, message: ImportedMessage, failure: Failure, hide: Callable[[str], str]
    ) -> Fingerprint:
        return compute_fingerprint(
            failure.text,
            cause=Cause.IMPORTED,
            reason=message.failure_reason,
            message_type=self.get_type(message),
            custom_key=failure.detail.get(CUSTOM_KEY),
            hide=hide,
        )

    def prepare_failure(self, message: ImportedMessage) -> tuple[Failure, Fingerprint, list[str]]:
        """Escape, truncate and fingerprint a message's failure. The work is cached for identical errors.

        Returns:
            The cleaned failure, its fingerprint, and the texts that were hashed for the fingerprint. If one of those
            texts quotes a secret of the message, the caller must compute the fingerprint again with the secret hidden.
        """
        original = message.failure or Failure(message="")
        limits = DEFAULT_LIMITS
        message_type = self.get_type(message)
        key = (message_type, original.message, original.trace, repr(original.detail), message.failure_reason)
        if key not in self.errors:
            detail_limit = SizeLimit(characters=limits.detail, items=limits.detail_items, depth=limits.detail_depth)
            failure = Failure(
                message=excerpt(mask_tokens(original.message), limits.message),
                trace=excerpt_ends(mask_tokens(original.trace), limits.trace),
                detail=to_json_safe(original.detail, detail_limit),
            )
            # `compute_fingerprint` calls `hide` on each text that it hashes. Passing `collect` records those texts.
            hashed_texts: list[str] = []

            def collect(text: str) -> str:
                hashed_texts.append(text)
                return text

            self.errors[key] = failure, self.compute_fingerprint(message, failure, collect), hashed_texts
        failure, fingerprint, hashed_texts = self.errors[key]
        subjects, remark = limit_subjects(original.subjects, limits)
        if MISSING_SUBJECTS_KEY in original.detail:  # The client's remark must outlast the limits on the detail.
            remark = {MISSING_SUBJECTS_KEY: excerpt(str(original.detail[MISSING_SUBJECTS_KEY]), limits.subject)}
        if subjects:
            failure = replace(failure, subjects=subjects, detail={**failure.detail, **remark})
        return failure, fingerprint, hashed_texts


def _list_hidden_parts(arrival: Arrival) -> list[str]:
    """Return which of "args" and "kwargs" the task's sender has hidden from logs.

    A sender hides them by setting Celery's `argsrepr` or `kwargsrepr` header to a text that omits their values.
    """
    message, task = arrival.message, arrival.task
    if task is None:
        return []
    # If only the worker could decode the body (`is_checked` is False), the headers cannot be compared with the
    # arguments here. The worker has already compared them, so any header that is present counts as hiding arguments.
    is_compared = not task.is_checked and message.decoded is not None
    reprs = REPR_HEADERS.values() if is_compared else find_hiding_reprs(message.headers, task.args, task.kwargs)
    headers = remove_reprs(message.headers, kept=reprs)
    return [part for part, name in REPR_HEADERS.items() if headers.get(name) is not None]


def _describe_hidden(arrival: Arrival, parts: list[str]) -> str:
    """Return the `hidden_arguments` metadata, which tells masking which of a task's arguments to hide.

    `parts` has "args", "kwargs" or both: the parts that the task's sender has hidden from logs with Celery's `argsrepr`
    and `kwargsrepr` headers. Those headers may still show some arguments, which are then listed as exceptions. For
    example, "args kwargs args:0 kwargs:order_id" hides everything except the first argument and `order_id`.
    """
    text = " ".join(parts)
    for part in parts:
        for key in list_shown_arguments(arrival.message.headers[REPR_HEADERS[part]], getattr(arrival.task, part)):
            word = f" {part}:{key}"
            if (isinstance(key, int) or key.isidentifier()) and len(text + word) <= MAX_HIDDEN_LENGTH:
                text += word
    return text


def _find_task_id(arrival: Arrival) -> str | None:
    message = arrival.message
    if arrival.side is Side.WORKER:
        return message.identity
    # The identity may be the broker's message ID instead of the task's ID.
    return get_task_id(message.headers, message.body, message.properties) if arrival.task else None


def _is_periodic(arrival: Arrival) -> bool:
    """Return True if the message is a Celery task that Celery beat has sent."""
    message = arrival.message
    return bool(arrival.task) and is_sent_by_beat(message.headers, message.properties, _find_task_id(arrival))


def _list_runs(arrival: Arrival) -> list[dict[str, str]]:
    header = RunHeader.decode(arrival.message.headers.get(RUN_HEADER))
    run = header.get_run(arrival.message.type, _find_task_id(arrival)) if header else None
    return [run.as_json()] if run else []


def _select_warnings(reported: list[LetterWarning | str]) -> Iterator[tuple[str, str]]:
    """Yield (code, text) for the warnings to store.

    After the first `MAX_WARNINGS`, a warning is kept only if no earlier warning has its code.
    """
    codes: set[str] = set()
    for index, warning in enumerate(reported):
        code, text = ("", warning) if isinstance(warning, str) else warning
        if code not in _WARNING_CODES:
            code = WarningCode.OTHER
        if index < MAX_WARNINGS or code not in codes:
            codes.add(code)
            yield code, text


def _get_reported_time(message: ImportedMessage) -> datetime | None:
    """Return a message's `failed_at` in UTC, or None if it is missing or out of range."""
    if message.failed_at and _MIN_TIME < message.failed_at < _MAX_TIME:
        return message.failed_at.astimezone(UTC)  # Python allows larger offsets than PostgreSQL.
    return None


def _choose_failure_time(message: ImportedMessage) -> datetime | None:
    """Return the time to store for a failure, or None for the time of the import."""
    failed_at = _get_reported_time(message)
    if failed_at is None or not message.is_crash:
        return failed_at
    # A crash's `failed_at` is when its task started. Keep that time if a later event must still count as later: the
    # receipt of a recovery (the message has a token), or an erasure of personal data.
    if message.token or Erasure.objects.filter(started_at__gte=failed_at).exists():
        return failed_at
    return None  # The task may have started too long ago for alerts to notice the failure.


def _update_sightings(arrival: Arrival, match: Match) -> Sightings | None:
    """Return the letter's `origin["sightings"]` with this report added, or None if nothing needs to be stored.

    That value records which failures of a task the worker and the broker have each reported.
    """
    letter, token = match.letter, arrival.message.token
    if arrival.side is None:
        return None
    delivery_count = _count_deliveries(arrival.message, arrival.side)
    if letter is None:
        # A first report without a token or a count need not be stored, because `Sightings.load` defaults to it.
        if not token and not delivery_count:
            return None
        # A new letter's message can have a token, for example if that token's own letter has been purged.
        sightings = Sightings().add(arrival.side, token, 1)
    elif match.counterpart:
        sightings = letter.sightings.pair(match.counterpart, arrival.import_key)
    else:
        sightings = letter.sightings.add(arrival.side, token, letter.occurrence_count + 1)
    return sightings.add_delivery_count(delivery_count) if delivery_count else sightings


def _count_deliveries(message: ImportedMessage, side: Side) -> DeliveryCount | None:
    """Return the numbers that this report adds to its message's `DeliveryCount`, or None if it adds nothing.

    A broker's report adds the number of times that the message was delivered. A worker's report adds one failure if the
    worker left the message in the queue. A crash adds nothing, because the task may have finished its work.
    """
    if side is Side.BROKER and message.reason is SourceReason.MAX_RECEIVES_EXCEEDED:
        return DeliveryCount(get_message_key(message.token, message.headers), deliveries=message.attempts)
    is_queued = any(code == WarningCode.IN_FLIGHT for code, _ in _select_warnings(list(message.warnings)))
    if side is Side.WORKER and is_queued and not message.is_crash:
        return DeliveryCount(get_message_key(message.token, message.headers), failures=1)
    return None
