"""Run the handler, projection or Celery task of an exported dead letter in this process.

See `docs/how-to/replay.md`. Nothing here reads or changes a stored letter, and nothing is rolled back.
"""

import json
import time
from collections.abc import Callable, Iterator, Mapping
from contextvars import copy_context
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import Any
from uuid import UUID

from celery import Task, current_app, states
from celery import exceptions as celery_exceptions
from celery.app.task import Context
from django.utils.module_loading import autodiscover_modules
from kombu import compression, serialization

from deadletters.common import typed_json
from deadletters.common.calls import get_parameters, read_arguments
from deadletters.common.introspect import class_name
from deadletters.common.json_view import OMITTED
from queues import hooks
from queues.conf import conf
from queues.core import calling
from queues.core.exceptions import CannotReplay, NoHandler, PayloadUnreadable, TimeLimitExceeded
from queues.core.json_text import join_pointer
from queues.core.messages import Message, MessageMeta, as_uuid
from queues.core.payloads import PayloadLimits, decode_payload, parse_members
from queues.core.registry import registry
from queues.core.sources import INBOX, PERSPECTIVES
from queues.drainer.dispatch import get_time_limit
from queues.masking.text import MASK

MAX_FILE_BYTES = 256 * 1024 * 1024
PICKLE = "application/x-python-serialize"

_JSON = "application/json"
_SAFE_CONTENT_TYPES = (_JSON, "application/x-msgpack", "application/x-yaml")
"""Any other serializer may be built on pickle."""
_EXPORT_LIMITS = PayloadLimits(max_depth=300)
_REQUIRED_FIELDS = {"dead_letter_id": str, "message_id": str, "source": str, "type": str, "attempts": int}
_OPTIONAL_FIELDS = {
    **dict.fromkeys(("error", "perspective", "destination", "payload_hidden", "sent_at"), str),
    **dict.fromkeys(("delays", "times_dead_lettered", "event_version"), int),
}
_USE_PAYLOAD = "Download the unmasked payload from the letter's page, and pass it with --payload"


@dataclass(frozen=True, kw_only=True)
class Replay:
    """A call that is ready to run.

    Attributes:
        name: The message type or task name.
        error: The letter's masked error text.
        masked: JSON Pointers to the values in the export that the code receives masked or not at all.
        argument_names: The names of a task's arguments, by the same pointers.
        warnings: Sentences about other differences from the original message.
        is_atomic: In production, the call runs in a transaction.
        time_limit: In seconds. `timeout_error` is the exception for exceeding it.
    """

    name: str
    error: str
    masked: list[str]
    argument_names: Mapping[str, str]
    warnings: list[str]
    function: Callable[[], object]
    is_atomic: bool
    time_limit: float | None
    timeout_error: Callable[[float], Exception]

    def run(self, *, has_time_limit: bool = False) -> object:
        """Make the call once and return its result. Its exceptions propagate. Sync code is never interrupted."""
        if not (has_time_limit and self.time_limit):
            return copy_context().run(self.function)
        context, deadline = copy_context(), time.monotonic() + self.time_limit
        context.run(calling.deadline.set, deadline)
        try:
            result = context.run(self.function)
        except TimeoutError as error:
            if time.monotonic() >= deadline:
                raise self.timeout_error(self.time_limit) from error
            raise
        if time.monotonic() >= deadline:
            raise self.timeout_error(self.time_limit)
        return result

    def describe_differences(self) -> list[str]:
        """Return sentences that say how the replayed message differs from the original."""
        names = self.argument_names
        labels = [f"{pointer} ({names[pointer]})" if names.get(pointer) else pointer for pointer in self.masked]
        masked = f"These values were masked, so the code receives {MASK} in their place: {', '.join(labels)}"
        return [masked, *self.warnings] if self.masked else self.warnings


def load_replay(
    path: str | Path,
    *,
    dead_letter_id: str | UUID | None = None,
    payload_path: str | Path | None = None,
    allow_pickle: bool = False,
) -> Replay:
    """Read an export and find the code that it is for. `queues.testing.replay` describes the arguments.

    Raises:
        CannotReplay: The export or the payload is invalid, or the payload needs `allow_pickle`.
        NoHandler: This project does not have the handler, projection or task.
    """
    letter, body = _read_letter(Path(path), dead_letter_id)
    if letter["source"] == "outbox":
        raise CannotReplay("An outbox letter failed while it was being published, so it has no handler to replay.")
    headers, properties = (_get_object(letter.get("metadata"), name) for name in ("headers", "properties"))
    # These two repeat a task's arguments for Celery's log, and the task does not receive them.
    headers = {name: value for name, value in headers.items() if name not in ("argsrepr", "kwargsrepr")}
    masked = list(_find_masked(headers, "/metadata/headers"))
    warnings = []
    if "metadata" not in letter:
        warnings.append("A list export has no headers, stream name or event version. Export the letter by itself.")
    elif letter["metadata"] is None:
        warnings.append("The headers are missing, because the export could not mask them.")

    content_type = str(properties.get("content_type") or _JSON)
    if payload_path:
        body = _read_file(Path(payload_path))
    elif content_type == PICKLE:
        raise CannotReplay(f"The payload is a pickle, which an export does not contain. {_USE_PAYLOAD} --allow-pickle.")
    elif letter["payload"] is None and (reason := letter.get("payload_hidden") or letter.get("payload_omitted")):
        raise CannotReplay(f"The export has no payload. {reason} {_USE_PAYLOAD}.")
    else:
        masked = [*_find_masked(letter["payload"], "/payload"), *masked]
        warnings += filter(None, [letter.get("payload_hidden")])
        if letter.get("payload_is_decoded"):
            warnings.append(f"The payload is a decoded view, in which types may differ. {_USE_PAYLOAD}.")

    arguments = read_arguments(letter["payload"], get_parameters(_get_object(letter, "metadata"))) or []
    common: dict[str, Any] = {
        "error": letter.get("error") or "",
        "masked": masked,
        "argument_names": {f"/payload{argument.pointer}": argument.name for argument in arguments},
        "warnings": warnings,
    }
    if letter["source"] in ("inbox", "perspectives") or not is_task(headers, letter["payload"]):
        return Replay(**common, **_prepare_handler(letter, body, headers))
    if not payload_path:
        content_type = _JSON
    elif content_type not in _SAFE_CONTENT_TYPES and not allow_pickle:
        raise CannotReplay(f"Decoding {content_type} can run any code. If you trust the payload, pass --allow-pickle.")
    try:
        if payload_path and headers.get("compression"):
            body = compression.decompress(body, headers["compression"])
        encoding = "utf-8" if content_type == _JSON else properties.get("content_encoding") or "binary"
        payload = serialization.loads(body, content_type, encoding, accept=[content_type])
        headers = typed_json.decode(headers)
    except Exception as error:  # Each serializer has its own errors, which can quote the payload.
        cause = error.args[0] if error.args and isinstance(error.args[0], Exception) else error
        hint = "" if payload_path else f" {_USE_PAYLOAD}."
        raise CannotReplay(f"The task cannot be decoded as {content_type} ({class_name(cause)}).{hint}") from error
    return Replay(**common, **_prepare_task(letter, payload, headers))


def is_task(headers: Mapping[str, Any], payload: Any) -> bool:
    """Return True if an imported message is a Celery task of protocol 1 or 2."""
    match payload:
        case {"task": str(), "id": str()} | [list(), dict(), {"callbacks": _}]:
            return True
    return "task" in headers and "id" in headers


def _read_file(path: Path) -> bytes:
    try:
        with path.open("rb") as file:
            data = file.read(MAX_FILE_BYTES + 1)
    except OSError as error:
        raise CannotReplay(f"{path} cannot be read: {error.strerror}.") from error
    if len(data) > MAX_FILE_BYTES:
        raise CannotReplay(f"{path} has more than {MAX_FILE_BYTES:,} bytes.")
    return data


def _read_letter(path: Path, dead_letter_id: str | UUID | None) -> tuple[dict[str, Any], bytes]:
    """Return the fields of a letter in a JSON or JSON Lines export, and the JSON text of its payload."""
    data, invalid = _read_file(path), f"{path} is not a JSON export of a dead letter"
    try:
        data = data.decode(json.detect_encoding(data)).encode()  # A shell or an editor may have changed the encoding.
        lines = [line for line in data.splitlines() if line.strip()]
        is_json_lines = bool(lines) and lines[0].rstrip().endswith(b"}")
        records = [parse_members(text, limits=_EXPORT_LIMITS) for text in (lines if is_json_lines else [data])]
    except (UnicodeError, PayloadUnreadable) as error:
        raise CannotReplay(f"{invalid}: {error}.") from error

    records = [record for record in records if record.keys() not in ({"export"}, {"end"})]
    if dead_letter_id:
        records = [each for each in records if each.get("dead_letter_id", [None])[0] == str(dead_letter_id)]
    if not records:
        raise CannotReplay(f"{path} has no letter{f' with the ID {dead_letter_id}' if dead_letter_id else 's'}.")
    if len(records) > 1:
        raise CannotReplay(f"{path} has {len(records):,} records. Choose a letter with --letter ID.")

    letter = {name: value for name, (value, _) in records[0].items()}
    for name, expected in (_REQUIRED_FIELDS | _OPTIONAL_FIELDS).items():
        if type(letter.get(name)) is not expected and (name in _REQUIRED_FIELDS or letter.get(name) is not None):
            raise CannotReplay(f'{invalid}: "{name}" is missing or has the wrong type.')
    if "payload" not in letter:
        raise CannotReplay(f'{invalid}: "payload" is missing.')
    try:
        letter["message_id"] = UUID(letter["message_id"])
        letter["sent_at"] = datetime.fromisoformat(letter["sent_at"]) if letter.get("sent_at") else None
    except ValueError as error:
        raise CannotReplay(f'{invalid}: "message_id" or "sent_at" is invalid.') from error
    return letter, records[0]["payload"][1]


def _get_object(parent: Any, name: str) -> dict[str, Any]:
    value = parent.get(name) if isinstance(parent, dict) else None
    return value if isinstance(value, dict) else {}


def _find_masked(value: Any, pointer: str) -> Iterator[str]:
    if (isinstance(value, str) and MASK in value) or (isinstance(value, dict) and OMITTED in value):
        yield pointer
    elif isinstance(value, dict | list):
        for key, child in value.items() if isinstance(value, dict) else enumerate(value):
            child_pointer = join_pointer(pointer, str(key))
            yield from [child_pointer] if MASK in str(key) else _find_masked(child, child_pointer)


def _prepare_handler(letter: Mapping[str, Any], body: bytes, headers: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields of `Replay` for an inbox handler, a hook or a projection, whose cursor is left alone."""
    name, perspective = letter["type"], letter.get("perspective")
    source = PERSPECTIVES if perspective else INBOX
    if perspective:
        projection = registry.projection(perspective)
        if projection is None or name not in projection.event_types:
            raise NoHandler(f"No projection applies {name} to {perspective}.")
        handler = projection.handler
    elif (registered := registry.get(name)) is None:
        raise NoHandler(f"No handler is registered for {name}.")
    else:
        handler = registered
    try:
        payload = decode_payload(None, body, limits=conf().payload_limits())
    except PayloadUnreadable as error:
        raise CannotReplay(f"The payload cannot be read: {error}.") from error

    cycle = letter.get("times_dead_lettered") or 1
    meta = MessageMeta(
        attempts=max(letter["attempts"], 1),
        delays=letter.get("delays") or 0,
        cycle=cycle,
        source=source,
        position=0,
        stream=_get_object(letter, "metadata").get("stream"),
        stream_id=as_uuid(letter.get("stream_id")),
        sent_at=letter["sent_at"],
        max_attempts=conf().get_retry_limits(source, handler).max_attempts,
        dead_letter_id=as_uuid(letter["dead_letter_id"]) if cycle > 1 else None,
        version=(letter.get("event_version") or 1) if perspective else None,
    )
    message_id = as_uuid(letter.get("event_id")) or letter["message_id"]
    message = Message(id=message_id, type=name, payload=payload, headers=headers, meta=meta, raw=body)

    def call_handler() -> object:
        return calling.call(handler.function, hooks.parse_dead_letter(message) if handler.hook_for else message)

    return {
        "name": name,
        "function": call_handler,
        "is_atomic": handler.atomic,
        "time_limit": get_time_limit(handler),
        "timeout_error": TimeLimitExceeded,
    }


def _prepare_task(letter: Mapping[str, Any], payload: Any, headers: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields of `Replay` for a Celery task. The rest of its workflow is left out."""
    if isinstance(payload, dict):  # Protocol 1.
        fields, payload = {**payload, **headers}, [payload.get("args") or [], payload.get("kwargs") or {}, None]
    else:
        fields = dict(headers)
    match payload:
        case [[*args], dict(kwargs), _]:
            pass
        case _:
            raise CannotReplay("The payload does not have the arguments of a Celery task.")

    autodiscover_modules("tasks")
    current_app.loader.import_default_modules()
    name = str(fields.get("task") or letter["type"])
    if (task := current_app.tasks.get(name)) is None:
        raise NoHandler(f"No Celery task is registered as {name}. Is the project's Celery app imported with Django?")
    retries = fields.get("retries")
    options = {
        "task_id": str(fields.get("id") or letter["message_id"]),
        "retries": retries if isinstance(retries, int) else max(letter["attempts"] - 1, 0),
        "headers": Context(headers).headers,  # Only those that are not Celery's own.
        "routing_key": letter.get("destination"),
    }
    soft_limit = task.soft_time_limit or current_app.conf.task_soft_time_limit
    return {
        "name": name,
        "function": partial(_apply_task, task, args, kwargs, options),
        "is_atomic": False,
        "time_limit": soft_limit or task.time_limit or current_app.conf.task_time_limit,
        "timeout_error": celery_exceptions.SoftTimeLimitExceeded if soft_limit else celery_exceptions.TimeLimitExceeded,
    }


def _apply_task(task: Task, args: list[Any], kwargs: dict[str, Any], options: Mapping[str, Any]) -> object:
    """Run a task eagerly, so that `retry()` publishes nothing. A retry counts as the error that caused it."""
    try:
        result = task.apply(args, kwargs, throw=True, ignore_result=True, **options)
    except celery_exceptions.Retry as retry:
        error = retry.exc if isinstance(retry.exc, BaseException) else retry
    else:
        if result.state in (states.SUCCESS, states.IGNORED):
            return result.result if result.state == states.SUCCESS else None
        error = result.result
    raise error
