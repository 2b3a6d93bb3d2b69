"""Parse a message in the same way as a Celery worker, to find out which tasks its recovery would run.

`read_task` returns the task's name and arguments, and its linked tasks. Policies decide by task name, so the names come
from the message itself and not from whoever reported it. Where a linked task cannot be determined, the result has
`UNKNOWN_TASK`. Nothing here unpickles a body.

The formats are described in https://docs.celeryq.dev/en/stable/internals/protocol.html
"""

import json
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any, NamedTuple

from deadletters.client.messaging.messages import JSON_TYPE, MSGPACK_TYPE, ORIGINAL_PROPERTY, UNKNOWN_TASK
from deadletters.common.json_view import OMITTED
from deadletters.common.text import excerpt
from deadletters.connectors.celery.broker_tasks import OPAQUE_TYPES, decompress
from deadletters.contents.payloads import decoders
from queues.core.exceptions import PayloadUnreadable

if TYPE_CHECKING:
    from deadletters.models.origin import Origin

MAX_LINKED_TASKS = 50
MAX_NAME_LENGTH = 200
MAX_VALUES = 1_000_000
"""An uncompressed JSON body with more values than this is not parsed, and counts as unreadable."""

_WORKFLOW_KEYS = ("callbacks", "errbacks", "chain", "chord")
_UNKNOWN = (UNKNOWN_TASK, "")


class _RepeatedKeys(dict[str, Any]):
    """A parsed JSON object in which a key occurs more than once. `read_task` treats it as unreadable.

    A worker would use the key's last value, but the dashboard shows the first. The task could therefore run with other
    arguments than an operator has seen.
    """


class TaskMessage(NamedTuple):
    """The Celery task in a message: its name, its arguments and the other tasks that it can start.

    Attributes:
        name: The task's name, or None if the name is only in a body that cannot be read.
        args, kwargs: The task's arguments.
        workflow: The body's "callbacks", "errbacks", "chain" and "chord", without those that are empty.
        linked_tasks: (name, queue) for each other task that this task can start. The queue is "" if the message names
            none, and the name is `UNKNOWN_TASK` if it cannot be read.
        is_checked: Whether the body could be read. If not, `args` and `kwargs` are None, and `workflow` is empty.
    """

    name: str | None
    args: Any
    kwargs: Any
    workflow: dict[str, Any]
    linked_tasks: list[tuple[str, str]]
    is_checked: bool

    def get_facts(self) -> Origin:
        """Return the facts about this task that are stored in its letter's `origin`."""
        facts: Origin = {}
        if self.linked_tasks:
            facts["linked_tasks"] = self.linked_tasks
        if not self.is_checked:
            facts["is_unchecked"] = True
        return facts


def read_task(
    body: bytes,
    headers: Mapping[str, Any],
    properties: Mapping[str, Any],
    *,
    is_for_celery: bool,
    trusted_view: Any = None,
) -> TaskMessage | None:
    """Parse a message as a Celery task, or return None if it is not a task.

    The message can be in Celery's message protocol 1 or 2, or in a mixture of both.

    Args:
        body: The stored bytes.
        headers: The message's headers.
        properties: The message's properties.
        is_for_celery: A recovery may publish this message to Celery, so it counts as a task even without a task ID.
        trusted_view: The body as decoded by a worker that has access to the database. If the body cannot be read here,
            such as a pickle, the linked tasks are taken from this value.
    """
    payload = _decode(body, headers, properties)
    fields = {**payload, **headers} if isinstance(payload, dict) else headers
    if not _is_task(fields, headers, properties, is_decoded=payload is not None, is_for_celery=is_for_celery):
        return None

    name = _as_text(fields.get("task"))
    decoded = trusted_view if payload is None else payload
    match decoded:
        case [args, kwargs, options]:  # Protocol 2.
            pass
        case dict(options):  # Protocol 1.
            args, kwargs = options.get("args", []), options.get("kwargs", {})
        case _:  # Unreadable. The key `OMITTED` marks missing data, so the linked tasks count as unknown.
            args, kwargs, options = None, None, {OMITTED: ""}
    links = _list_linked_tasks(name or "", kwargs, options, headers)
    # Compare exact types, so that `_RepeatedKeys` counts as unreadable.
    if type(payload) not in (list, dict) or type(args) is not list or type(kwargs) is not dict:
        return TaskMessage(name, None, None, {}, links, is_checked=False)
    workflow = {key: options[key] for key in _WORKFLOW_KEYS if isinstance(options, dict) and options.get(key)}
    return TaskMessage(name, args, kwargs, workflow, links, is_checked=True)


def _is_task(
    fields: Mapping[str, Any],
    headers: Mapping[str, Any],
    properties: Mapping[str, Any],
    *,
    is_decoded: bool,
    is_for_celery: bool,
) -> bool:
    """Return True if a message is a Celery task.

    Args:
        fields: The headers, merged with the body if the body is a dictionary (Celery's protocol 1).
        headers, properties: The message's headers and properties.
        is_decoded: Whether the body could be parsed.
        is_for_celery: A recovery may publish the message to Celery, so it counts as a task even without a task ID.
    """
    has_name = bool(_as_text(fields.get("task")))
    content_type = _as_text(properties.get("content_type"))
    if not is_decoded:
        if is_for_celery:
            # The name may be inside the unreadable body. So also accept the property that Deadletters' Celery client
            # adds (`ORIGINAL_PROPERTY`), or the content type of one of Celery's serializers.
            return has_name or ORIGINAL_PROPERTY in properties or content_type in (JSON_TYPE, *OPAQUE_TYPES)
        return has_name and "id" in fields
    if not has_name:
        return False
    has_task_keys = "task" in headers or any(key in fields for key in ("args", "kwargs", *_WORKFLOW_KEYS))
    if is_for_celery:
        return has_task_keys or bool(content_type)
    return has_task_keys and "id" in fields


def _decode(body: bytes, headers: Mapping[str, Any], properties: Mapping[str, Any]) -> Any:
    """Decode a JSON or MessagePack body as kombu would. Return None if that cannot be done safely and exactly."""
    data = body
    # Deadletters' Celery client records in this property how the message looked when the worker received it.
    original = properties.get(ORIGINAL_PROPERTY)
    # If `original` names a compression, the worker has already decompressed the body, so ignore the header.
    is_compressed = headers.get("compression") and not (isinstance(original, dict) and original.get("compression"))
    if is_compressed:
        data = decompress(headers, body, decoders.MAX_BYTES)
        if data == body:  # It could not be decompressed.
            return None
    # The AMQP client decodes with any codec that the message names. With UTF-7 or unicode_escape, the worker would see
    # different JSON from what is read here.
    if str(properties.get("content_encoding") or "utf-8").lower() not in ("utf-8", "utf8", "binary"):
        return None
    content_type = properties.get("content_type") or JSON_TYPE
    with suppress(ValueError, RecursionError, PayloadUnreadable):
        if content_type == MSGPACK_TYPE:
            return decoders.read_msgpack(data)
        max_values = decoders.LIMITS.values if is_compressed else MAX_VALUES
        # Counting commas and opening brackets estimates the number of values before parsing.
        if content_type == JSON_TYPE and sum(map(data.count, b",[{")) <= max_values:
            return json.loads(data.decode(), object_pairs_hook=_build_object)
    return None


def _build_object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    members = dict(pairs)
    return members if len(members) == len(pairs) else _RepeatedKeys(members)


def _as_text(value: object) -> str | None:
    """Return `value` as text if it is a string or bytes, and otherwise None."""
    if isinstance(value, bytes):  # A worker receives bytes as text if they pass through an AMQP broker.
        return value.decode(errors="replace")
    if isinstance(value, str):
        return value
    return None


def _list_linked_tasks(name: str, kwargs: Any, options: Any, headers: Mapping[str, Any]) -> list[tuple[str, str]]:
    """Return (name, queue) for each distinct task that the task `name` can start, such as its callbacks.

    Any tasks beyond `MAX_LINKED_TASKS` are replaced by one `UNKNOWN_TASK`.
    """
    # Celery merges the headers and the body into one request, so either can have a workflow.
    request = {key: headers.get(key) for key in (*_WORKFLOW_KEYS, "headers", "stamps")}
    try:
        all_links = [*_find_in_options(options), *_find_in_options(request), *_find_in_built_in(name, kwargs, "")]
    except RecursionError:
        return [_UNKNOWN]
    links = list(dict.fromkeys(all_links))
    if len(links) > MAX_LINKED_TASKS:
        return list(dict.fromkeys([*links[:MAX_LINKED_TASKS], _UNKNOWN]))
    return links


def _find_in_options(options: Any) -> Iterator[tuple[str, str]]:
    """Yield (name, queue) for each callback or other task that `options` refers to.

    `options` is any Celery dictionary that can name further tasks: a task request, a signature, or a signature's
    options.
    """
    if not options:
        return
    if not isinstance(options, Mapping) or OMITTED in options:
        yield _UNKNOWN
        return
    for key in (*_WORKFLOW_KEYS, "link", "link_error"):
        yield from _find_in_signatures(options.get(key), "")
    for key in ("headers", "stamps", "options"):  # They become the headers and options of the next message.
        yield from _find_in_options(options.get(key))
    if isinstance(headers := options.get("headers"), dict) and "task" in headers:  # This header overrides the task.
        yield from _find_in_signatures({"task": headers["task"]}, "")


def _find_in_signatures(value: Any, queue: str) -> Iterator[tuple[str, str]]:
    """Yield (name, queue) for each task in a Celery signature, or in a list of signatures.

    `queue` is the queue of the enclosing chain or group. It applies to signatures that name no queue themselves.
    """
    match value:
        case list() | tuple():
            for item in value:
                yield from _find_in_signatures(item, queue)
        # The guard requires a name that can be stored unchanged.
        case {"task": str(name)} if name == excerpt(name, MAX_NAME_LENGTH):
            kind, kwargs = value.get("subtask_type"), value.get("kwargs")
            queue = _describe_route(value.get("options")) or queue
            if kind in ("chain", "group", "chord") and name == f"celery.{kind}" and isinstance(kwargs, dict):
                # A container of other signatures. The key `OMITTED` marks truncated data, and yields `_UNKNOWN`.
                yield from _find_in_signatures([kwargs.get(key) for key in ("tasks", "header", "body", OMITTED)], queue)
            elif kind and (kind, name) != ("chunks", "celery.chunks"):
                # An unknown or malformed container. Valid chunks are handled as a built-in task, in the next branch.
                yield _UNKNOWN
            elif name.startswith("celery."):
                # A built-in task's arguments name the tasks that it runs. Trust those arguments only if the signature
                # is immutable, because a chord can replace the arguments of a mutable one.
                fixed_kwargs = kwargs if value.get("immutable") is True else None
                yield from _find_in_built_in(name, fixed_kwargs, queue)
            else:
                yield name, queue
            yield from _find_in_options(value)  # A chord also takes its other keys as options.
        case _ if value:  # Celery also accepts other values as signatures, such as a bare name.
            yield _UNKNOWN


def _describe_route(options: Any) -> str:
    """Return the queue, exchange and routing key that a signature's options name, or ""."""
    if not isinstance(options, dict):
        return ""
    names = (_as_text(options.get(key)) for key in ("queue", "exchange", "routing_key"))
    return excerpt(" / ".join(dict.fromkeys(filter(None, names))), MAX_NAME_LENGTH)


def _find_in_built_in(name: str, kwargs: Any, queue: str) -> Iterator[tuple[str, str]]:
    """Yield (name, queue) for each task that a built-in Celery task, such as `celery.map`, takes as an argument.

    Yields nothing if `name` is not a built-in task, and `_UNKNOWN` if the tasks that it starts cannot be determined.
    """
    if name in ("celery.map", "celery.starmap", "celery.chunks") and isinstance(kwargs, dict) and "task" in kwargs:
        signature = kwargs["task"]
        if isinstance(signature, dict) and str(signature.get("task")).startswith("celery."):
            yield _UNKNOWN  # The inner built-in task would take its tasks from the mapped items.
        yield from _find_in_signatures(signature, queue)
    elif name.startswith("celery.") and name not in ("celery.accumulate", "celery.backend_cleanup"):
        # Apart from these two, assume that any built-in task can start other tasks.
        yield _UNKNOWN
