"""Decide whether an edit changes more of a Celery task than its arguments.

The rest of a task's body names other tasks, so an editor who could change it could run any registered task. The
formats are described in https://docs.celeryq.dev/en/stable/internals/protocol.html
"""

import json
from collections.abc import Iterator, Mapping
from typing import Any

_CANVAS_KEYS = {"callbacks", "errbacks", "chain", "chord"}
_SIGNATURE_KEYS = {"args", "kwargs", "options", "subtask_type"}
_PLAIN_TYPES = ("datetime", "date", "time", "decimal", "uuid", "bytes", "base64")
"""kombu's own `__type__` markers. The decoder of any other marker is the application's code."""


def is_allowed_edit(
    before: str, after: str, *, headers: Mapping[str, Any], content_type: object, is_for_celery: bool
) -> bool:
    """Return True unless the body is or becomes a Celery task, and more than its arguments change.

    Args:
        before: The body, which need not be JSON.
        after: The edited body.
        headers: The message's headers.
        content_type: The message's content type, or None.
        is_for_celery: The message goes to a Celery worker, whatever it looks like.
    """
    old, new = _parse(before), _parse(after)
    if _is_envelope(old) or _is_envelope(new):
        return False
    # Celery reads a task's name and id from the headers (protocol 2), the body (protocol 1) or a mixture.
    fields = [{**body, **headers} if isinstance(body, dict) else headers for body in (old, new)]
    if not is_for_celery and not any("task" in names and "id" in names for names in fields):
        return True
    # The worker would decompress or unpickle the edited bytes.
    if content_type not in (None, "application/json") or headers.get("compression"):
        return False
    # Built-in tasks such as celery.chord_unlock and celery.starmap run the tasks that their arguments name.
    if any(str(names.get("task")).startswith("celery.") for names in fields):
        return False
    try:
        json.loads(after, object_pairs_hook=_reject_duplicates)
        # A damaged protocol 2 body can be replaced by one that has only arguments.
        expected = _get_fixed_parts(old) or _get_fixed_parts([[], {}, {}])
        return _get_fixed_parts(new) == expected
    except (ValueError, RecursionError):
        return False


def _parse(text: str) -> Any:
    """Parse a body as a worker does. Return None if it is not JSON."""
    try:
        return json.loads(text)
    except (ValueError, RecursionError):
        return None


def _reject_duplicates(pairs: list[tuple[str, Any]]) -> None:
    if len(dict(pairs)) != len(pairs):
        raise ValueError("duplicate key")


def _is_envelope(body: Any) -> bool:
    """Return True for a whole kombu message, with its own headers and body, as Redis and SQS hold it."""
    keys = body.keys() if isinstance(body, dict) else set()
    return {"body", "properties"} <= keys and not keys.isdisjoint({"content-type", "headers"})


def _get_fixed_parts(body: Any) -> str | None:
    """Return a comparable text of all that must not change, or None if the body is not valid in either protocol."""
    match body:
        case [list(args), dict(kwargs), dict() | None as canvas]:
            rest = {key: value for key, value in (canvas or {}).items() if value is not None or key not in _CANVAS_KEYS}
        case dict():
            args, kwargs = body.get("args", []), body.get("kwargs", {})
            rest = {key: value for key, value in body.items() if key not in ("args", "kwargs")}
        case _:
            return None
    if not isinstance(args, list) or not isinstance(kwargs, dict):
        return None
    # Keyword arguments named "task" and "options" do not make a signature.
    arguments = [args, kwargs if "__type__" in kwargs else [kwargs[name] for name in sorted(kwargs)]]
    active = sorted(json.dumps(value, sort_keys=True) for value in _find_active_values(arguments))
    return json.dumps([isinstance(body, dict), rest, active], sort_keys=True)


def _find_active_values(value: Any) -> Iterator[Any]:
    """Yield the arguments that select code to run: task signatures, and objects for the application's decoders."""
    if isinstance(value, dict):
        is_signature = "task" in value and not _SIGNATURE_KEYS.isdisjoint(value)
        if is_signature or (value.keys() == {"__type__", "__value__"} and value["__type__"] not in _PLAIN_TYPES):
            yield value
            return
        value = list(value.values())
    if isinstance(value, list):
        for item in value:
            yield from _find_active_values(item)
