"""Compute a hash that is the same for identical calls of a task, so that `recovery.duplicates` can find them.

Two calls are identical if they have the same task name, arguments, workflow and application headers. Values that differ
each time that a call is sent, such as task IDs and tracing headers, are left out.

The digest covers unmasked values, so it could be used to confirm a guessed secret. Never show or export it.
"""

import json
from collections.abc import Mapping
from hashlib import sha256
from typing import Any

from deadletters.client.messaging.messages import ARGUMENT_HEADERS
from deadletters.common import typed_json
from deadletters.connectors.celery.task_messages import TaskMessage
from deadletters.contents.payloads.celery_tasks import PROTOCOL_HEADERS

# Headers of Celery, brokers, schedulers and tracing libraries. Any other header belongs to the application, and may
# change what the task does.
_IGNORED_HEADERS = (
    (PROTOCOL_HEADERS - {"stamps"})
    | {*ARGUMENT_HEADERS, "compression", "redelivered", "x-death", "x-delivery-count", "x-acquired-count"}
    | {"periodic_task_name", "celery_beat_task"}
    | {"traceparent", "tracestate", "b3", "uber-trace-id", "newrelic", "x-amzn-trace-id"}
    | {"elastic-apm-traceparent", "x-cloud-trace-context", "correlation_id", "__django_structlog__"}
)
_IGNORED_PREFIXES = (
    *("deadletters-", "redbeat", "x-first-death-", "x-last-death-"),
    *("sentry-", "x-datadog-", "dd-pathway-", "x-b3-", "ot-tracer-"),
)
_IGNORED_OPTIONS = {"task_id", "root_id", "parent_id", "group_id", "group_index", "reply_to", "eta", "expires"}


def compute_digest(task: TaskMessage, body: bytes, headers: Mapping[str, Any]) -> str | None:
    """Return a hash of a task's name, arguments, workflow and application headers, for finding duplicate calls.

    If the body cannot be parsed, as with a pickle, its bytes are hashed in place of the arguments.

    None means that the task must never count as a duplicate. It is returned if the task cannot be hashed. It is also
    returned if the task may belong to a chord, because a chord waits for each of its own tasks.
    """
    # `is_checked` is False if the body could not be parsed. The workflow is then unknown, so any member of a group may
    # belong to a chord.
    if "chord" in task.workflow or (not task.is_checked and headers.get("group")):
        return None
    try:
        call = [task.args, task.kwargs] if task.is_checked else sha256(body).hexdigest()
        workflow = {key: _remove_ids(signatures) for key, signatures in task.workflow.items()}
        parts = [task.name, call, workflow, typed_json.encode(_get_application_headers(headers))]
        return sha256(json.dumps(parts, sort_keys=True, default=repr).encode()).hexdigest()[:32]
    except RecursionError, TypeError, ValueError:  # For example, MessagePack keys that cannot be sorted.
        return None


def compute_generic_digest(
    name: str, identity: str | None, body: bytes, headers: Mapping[str, Any], properties: Mapping[str, Any]
) -> str | None:
    """Return a hash for finding duplicates of a message that is not a Celery task.

    The hash ignores tracing headers and the "timestamp" property. It also ignores the "message_id" property if that
    equals `identity`, the source's ID for the message.

    Returns None for an empty body, because two empty messages can stand for different work.
    """
    if body in (b"", b"{}", b"[]", b"null"):
        return None
    # `_get_application_headers` removes Celery's headers, such as "lang". Add them back, because in another format
    # these names can mean anything. A header that repeats the message's ID also stays in the hash, because the ID may
    # identify the work.
    kept = _get_application_headers(headers) | {key: headers[key] for key in PROTOCOL_HEADERS & headers.keys()}
    ignored = {"timestamp", "message_id"} if properties.get("message_id") == identity else {"timestamp"}
    properties = {key: value for key, value in properties.items() if key not in ignored}
    parts = [name, typed_json.encode(kept), typed_json.encode(properties)]
    return sha256(json.dumps(parts, sort_keys=True).encode() + body).hexdigest()[:32]


def _get_application_headers(headers: Mapping[str, Any]) -> dict[str, Any]:
    """Return the headers without those that Celery, brokers and tracing libraries have added."""
    kept = {
        name: value
        for name, value in headers.items()
        if str(name).lower() not in _IGNORED_HEADERS and not str(name).lower().startswith(_IGNORED_PREFIXES)
    }
    if isinstance(kept.get("headers"), Mapping):  # Sentry and Datadog repeat their headers here.
        kept["headers"] = _get_application_headers(kept["headers"])
    if isinstance(kept.get("baggage"), str):  # Sentry shares this header with the application's own context.
        members = map(str.strip, kept["baggage"].split(","))
        kept["baggage"] = sorted({member for member in members if member and not member.startswith("sentry-")})
    # These three headers only hold other values, so an empty one is treated like a missing one.
    return {name: value for name, value in kept.items() if value or name not in ("headers", "stamps", "baggage")}


def _remove_ids(signature: Any, *, is_in_later_chord: bool = False) -> Any:
    """Return a Celery signature, or a list of them, without the options that differ each time a workflow is sent.

    For the members of a chord, which Celery calls its "header", there are two cases:

    - The chord has already started. Its members keep their IDs, because the chord waits for those particular tasks.
    - The chord starts later in the workflow (`is_in_later_chord`). Its members lose their IDs, like any other task.
    """
    if isinstance(signature, list):
        return [_remove_ids(item, is_in_later_chord=is_in_later_chord) for item in signature]
    if not isinstance(signature, dict) or not isinstance(signature.get("options"), dict):
        return signature
    if signature["options"].get("chord") and not is_in_later_chord:
        return signature  # The chain is a member of a chord that has started.
    options = {name: value for name, value in signature["options"].items() if name not in _IGNORED_OPTIONS}
    for name in options.keys() & {"link", "link_error", "chord"}:
        options[name] = _remove_ids(options[name], is_in_later_chord=is_in_later_chord)
    if isinstance(options.get("headers"), dict):
        options["headers"] = _get_application_headers(options["headers"])
    kwargs, kind = signature.get("kwargs"), signature.get("subtask_type")
    if kind and isinstance(kwargs, dict):  # The arguments of a chain, group or chord are its tasks.
        kwargs = {
            name: _remove_ids(value, is_in_later_chord=is_in_later_chord or name == "header")
            for name, value in kwargs.items()
        }
    return {**signature, "options": options, "kwargs": kwargs}
