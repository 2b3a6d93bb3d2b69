"""Limit the edits of a message of Dramatiq, a Python task queue, to its arguments.

The rule is not in `contrib`, because it must not depend on what is installed: a file or any connector can import such a
message, and its letter outlives the connector.
"""

import json
from base64 import b64decode
from collections.abc import Iterator
from typing import Any

from deadletters.common.text import join_pointer
from deadletters.contents.payloads.json_objects import load_object

_MESSAGE_KEYS = {"queue_name", "actor_name", "args"}


def is_allowed_edit(before: str, after: str) -> bool:
    """Return whether an operator may change a payload from `before` to `after`, as far as Dramatiq is concerned.

    If either text is a Dramatiq message, only `args` and `kwargs` may change. The other fields name the actor, its
    callbacks and its pipeline, so editing them could run any actor. A Base64-encoded message cannot be edited at all.
    """
    if is_encoded_message(before) or is_encoded_message(after):
        return False
    old, new = load_object(before), load_object(after)
    if not _is_message(old) and not _is_message(new):
        return True
    if not isinstance(new.get("args"), list) or not isinstance(new.get("kwargs"), dict):
        return False
    try:
        json.loads(after, object_pairs_hook=_reject_duplicates)
        return _get_fixed_parts(old) == _get_fixed_parts(new)
    except ValueError, RecursionError:
        return False


def is_encoded_message(body: str | bytes) -> bool:
    """Return True if the body is a Base64-encoded Dramatiq message, which is the format of the dramatiq-sqs broker.

    Like that broker, this skips characters that are not Base64. An encoded message is therefore recognised even with
    quotes around it.
    """
    try:
        return _is_message(load_object(b64decode(body)))
    except ValueError:
        return False


def _is_message(value: object) -> bool:
    return isinstance(value, dict) and value.keys() >= _MESSAGE_KEYS


def _reject_duplicates(pairs: list[tuple[str, Any]]) -> None:
    if len(dict(pairs)) != len(pairs):
        raise ValueError("duplicate key")


def _get_fixed_parts(fields: dict[str, Any]) -> str:
    """Return the parts of a message that an edit must not change, as JSON text for comparison.

    These are all fields except `args` and `kwargs`, plus any Dramatiq messages that are nested in the arguments.
    """
    rest = {name: value for name, value in fields.items() if name not in ("args", "kwargs")}
    nested_messages = dict(_find_messages([fields.get("args"), fields.get("kwargs")]))
    return json.dumps([rest, nested_messages], sort_keys=True)


def _find_messages(value: Any, pointer: str = "") -> Iterator[tuple[str, Any]]:
    """Yield (JSON pointer, message) for each Dramatiq message that is nested in `value`.

    Dramatiq passes a whole message as an argument to a callback actor, which may enqueue it.
    """
    if _is_message(value):
        yield pointer, value
    elif isinstance(value, dict | list):
        for key, item in value.items() if isinstance(value, dict) else enumerate(value):
            yield from _find_messages(item, join_pointer(pointer, str(key)))
