"""Decide whether an edit changes more of a Celery task than its arguments.

Besides the arguments, a task's body can name other tasks to run, such as callbacks and chains (Celery's "canvas"). A
user who could edit those parts could run any registered task, so only the arguments may change. The message formats
are described in https://docs.celeryq.dev/en/stable/internals/protocol.html
"""

import json
from base64 import b64decode
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any

from deadletters.common.text import join_pointer

PROTOCOL_HEADERS = frozenset(
    {"id", "task", "lang", "origin", "shadow", "eta", "expires", "retries", "timelimit", "ignore_result"}
    | {"root_id", "parent_id", "group", "group_index", "replaced_task_nesting", "stamped_headers", "stamps"}
)
"""The headers that Celery gives to every task of protocol 2."""

_CANVAS_KEYS = {"callbacks", "errbacks", "chain", "chord"}
_SIGNATURE_KEYS = {"args", "kwargs", "options", "subtask_type"}
_PLAIN_TYPES = ("datetime", "date", "time", "decimal", "uuid", "bytes", "base64")
"""kombu's own `__type__` markers. The decoder of any other marker is the application's code."""


def is_allowed_edit(
    before: str, after: str, *, headers: Mapping[str, Any], content_type: object, is_for_celery: bool
) -> bool:
    """Return True if an edit is safe: the message is not a Celery task, or only the task's arguments change.

    Args:
        before: The original body, which need not be JSON.
        after: The edited body.
        headers: The message's headers.
        content_type: The message's content type, or None.
        is_for_celery: The message is known to go to a Celery worker, even if it does not look like a task.
    """
    # Refuse pickles and whole kombu messages (also in Base64), because the task is nested inside them.
    old, new = _parse(before), _parse(after)
    if _is_envelope(old) or _is_envelope(new) or content_type == "application/x-python-serialize":
        return False
    with suppress(ValueError):
        if _is_envelope(_parse(b64decode(before, validate=True))):
            return False
    # Celery reads a task's name and id from the headers (protocol 2), the body (protocol 1) or a mixture.
    # `fields` has the merged headers and body keys twice: before the edit, and after it.
    fields = [{**body, **headers} if isinstance(body, dict) else headers for body in (old, new)]
    if not is_for_celery:
        has_name_and_id = any("task" in names and "id" in names for names in fields)
        # Allow the edit if neither version of the message is a task, or if the message only resembles a task.
        if not has_name_and_id or _is_harmless_body(old, new, headers):
            return True
    # The worker would decompress or unpickle the edited bytes.
    if content_type not in (None, "application/json") or headers.get("compression"):
        return False
    # Built-in tasks such as celery.chord_unlock and celery.starmap run the tasks that their arguments name.
    if any(str(names.get("task")).startswith("celery.") for names in fields):
        return False
    try:
        json.loads(after, object_pairs_hook=_reject_duplicates)
        # The fixed parts must not change. If the old body is damaged and has none, compare with an empty protocol 2
        # body, so that the new body may have only arguments.
        expected = _get_fixed_parts(old) or _get_fixed_parts([[], {}, {}])
        return _get_fixed_parts(new) == expected
    except ValueError, RecursionError:
        return False


def _parse(text: str | bytes) -> Any:
    """Parse a body as a worker does. Return None if it is not JSON."""
    try:
        return json.loads(text)
    except ValueError, RecursionError:
        return None


def _reject_duplicates(pairs: list[tuple[str, Any]]) -> None:
    if len(dict(pairs)) != len(pairs):
        raise ValueError("duplicate key")


def _is_envelope(body: Any) -> bool:
    """Return True for a whole kombu message, with its own headers and body, as Redis and SQS hold it."""
    keys = body.keys() if isinstance(body, dict) else set()
    if "headers" in keys and isinstance(body["headers"], dict) and "task" in body["headers"]:
        return True  # kombu's SQS transport adds the missing keys.
    return {"body", "properties"} <= keys and not keys.isdisjoint({"content-type", "headers"})


def _is_harmless_body(old: Any, new: Any, headers: Mapping[str, Any]) -> bool:
    """Return True if an edit is safe although the body has the keys "task" and "id", like a Celery task.

    The edit cannot make a worker run different code if all of these hold:

    - Neither version of the body has arguments, callbacks, a chain or a chord.
    - The body already had "id", and its "task" is unchanged.
    - The headers do not name a task.
    """
    if "task" in headers or not isinstance(old, dict) or not isinstance(new, dict):
        return False
    has_task_keys = any(key in body for body in (old, new) for key in ("args", "kwargs", *_CANVAS_KEYS))
    return not has_task_keys and "id" in old and old.get("task") == new.get("task")


def _get_fixed_parts(body: Any) -> str | None:
    """Return the parts of a task's body that an edit must not change, as JSON text for comparison.

    Everything outside the arguments is fixed. So is an argument that selects code to run, such as the signature of
    another task. Return None if the body is not valid in either of Celery's protocols.
    """
    match body:
        case [list(args), dict(kwargs), dict() | None as canvas]:  # Protocol 2
            # A canvas key that is null means the same as a missing key.
            rest = {key: value for key, value in (canvas or {}).items() if value is not None or key not in _CANVAS_KEYS}
        case dict():  # Protocol 1
            args, kwargs = body.get("args", []), body.get("kwargs", {})
            rest = {key: value for key, value in body.items() if key not in ("args", "kwargs")}
        case _:
            return None
    if not isinstance(args, list) or not isinstance(kwargs, dict):
        return None
    # Append "=" to each name, so that keyword arguments named "task" and "options" are not mistaken for a signature.
    # If `kwargs` has kombu's `__type__` marker, keep the names, so that `_find_code_selectors` can recognize it.
    if "__type__" not in kwargs:
        kwargs = {f"{name}=": value for name, value in kwargs.items()}
    code_selectors = dict(_find_code_selectors([args, kwargs]))
    # The first item records the protocol, so that an edit cannot switch to the other one.
    return json.dumps([isinstance(body, dict), rest, code_selectors], sort_keys=True)


def _find_code_selectors(value: Any, pointer: str = "") -> Iterator[tuple[str, Any]]:
    """Yield `(JSON Pointer, value)` for each nested value that decides which code a worker runs.

    Such a value is a Celery signature, or an object whose `__type__` selects one of the application's own decoders.
    """
    if isinstance(value, dict):
        is_signature = "task" in value and not _SIGNATURE_KEYS.isdisjoint(value)
        if is_signature or (value.keys() == {"__type__", "__value__"} and value["__type__"] not in _PLAIN_TYPES):
            yield pointer, value
            return
    if isinstance(value, dict | list):
        members = value.items() if isinstance(value, dict) else enumerate(value)
        for key, item in members:
            yield from _find_code_selectors(item, join_pointer(pointer, str(key)))
