"""Dramatiq, which keeps a message's actor, retry count and traceback in its JSON body.

A worker publishes each retry as a new message, without the headers of the last one. Only `options` survives, so a
recovery puts its token there. The worker rejects the last attempt unchanged, so the traceback is from the one before.
"""

import json
import time
from base64 import b64decode
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from deadletters.common.text import join_pointer
from deadletters.common.tokens import TOKEN_HEADER
from deadletters.connectors.frameworks.json_objects import join_object, load_object, split_object
from deadletters.connectors.frameworks.reports import Report, get_count, get_text, read_traceback

_ATTEMPT_OPTIONS = ("retries", "traceback", "requeue_timestamp", TOKEN_HEADER)
_MESSAGE_KEYS = {"queue_name", "actor_name", "args"}


class Message(NamedTuple):
    """A Dramatiq message.

    Attributes:
        members: The JSON text of each field, so that the arguments are never encoded again.
        kept_options: The JSON text of each option, except those that describe earlier attempts.
    """

    id: str
    actor: str
    options: dict[str, Any]
    members: dict[str, str]
    kept_options: dict[str, str]

    @property
    def queue(self) -> str:
        return str(json.loads(self.members["queue_name"]))

    @property
    def token(self) -> str | None:
        return get_text(self.options, TOKEN_HEADER) or None

    def without_attempts(self) -> bytes:
        """Return the body to store. Its traceback becomes the letter's error, in which quoted secrets are masked."""
        return join_object(self.members | {"options": join_object(self.kept_options)}).encode()

    def restart(self, token: str, queue: str = "") -> bytes:
        """Return the body of a recovery, which has all its retries again and is new enough for any `max_age`.

        A worker acknowledges and retries a message in the queue that its body names, which `queue` replaces.
        """
        changes = {
            "options": join_object(self.kept_options | {TOKEN_HEADER: json.dumps(token)}),
            "message_timestamp": str(int(time.time() * 1000)),
        }
        if queue:
            changes["queue_name"] = json.dumps(queue)
        return join_object(self.members | changes).encode()


def parse_message(body: bytes) -> Message | None:
    """Return None for any other body, including one from a custom encoder."""
    if b'"actor_name"' not in body:
        return None
    match load_object(body):
        case {"actor_name": str(actor), "queue_name": str(), "args": list(), "options": dict(options)} as fields:
            members = split_object(body.decode())
            option_texts = split_object(members.get("options", ""))
            if members and option_texts.keys() == options.keys():  # Otherwise it is nested too deeply.
                kept_options = {name: text for name, text in option_texts.items() if name not in _ATTEMPT_OPTIONS}
                return Message(get_text(fields, "message_id"), actor, options, members, kept_options)
    return None


def read_report(headers: Mapping[str, Any], body: bytes) -> Report | None:  # noqa: ARG001 - as in every reader
    if not (message := parse_message(body)):
        return None
    return Report(
        failure=read_traceback(get_text(message.options, "traceback").rstrip()),
        type=message.actor,
        attempts=(get_count(message.options, "retries") or 0) + 1,
    )


def is_allowed_edit(before: str, after: str) -> bool:
    """Return True unless the body is or becomes a Dramatiq message, and more than its arguments change.

    The other fields name the actor, its callbacks and the rest of its pipeline, so they could run any actor.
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
    except (ValueError, RecursionError):
        return False


def is_encoded_message(body: str | bytes) -> bool:
    """Return True if dramatiq-sqs would read a message. It skips what is not Base64, such as the quotes of JSON."""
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
    """Return a comparable text of all that must not change."""
    rest = {name: value for name, value in fields.items() if name not in ("args", "kwargs")}
    nested_messages = dict(_find_messages([fields.get("args"), fields.get("kwargs")]))
    return json.dumps([rest, nested_messages], sort_keys=True)


def _find_messages(value: Any, pointer: str = "") -> Iterator[tuple[str, Any]]:
    """Yield the pointer and value of arguments that are messages. A callback gets one, and may enqueue it."""
    if _is_message(value):
        yield pointer, value
    elif isinstance(value, dict | list):
        for key, item in value.items() if isinstance(value, dict) else enumerate(value):
            yield from _find_messages(item, join_pointer(pointer, str(key)))
