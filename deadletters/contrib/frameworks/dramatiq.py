"""Read the failure in a Dramatiq message, prepare the message for a recovery, and check edits of its payload.

Dramatiq is a Python task queue. A message's JSON body names the *actor* (the task function) and its arguments. The
body's `options` field holds the retry count and the traceback.

A Dramatiq worker publishes each retry as a new message and drops the broker's headers. Only the body's `options` field
survives, so a recovery puts its token there.

After the last attempt, the worker rejects the message without updating it. The stored traceback is therefore from the
second-to-last attempt.
"""

import json
import time
from base64 import b64decode
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from deadletters.common.text import join_pointer
from deadletters.common.tokens import TOKEN_HEADER
from deadletters.contrib.frameworks.json_objects import join_object, load_object, split_object
from deadletters.contrib.frameworks.reports import Report, get_count, get_text, read_traceback

_ATTEMPT_OPTIONS = ("retries", "traceback", "requeue_timestamp", TOKEN_HEADER)
"""The options that describe earlier attempts. They are removed before a message is stored or recovered."""
_MESSAGE_KEYS = {"queue_name", "actor_name", "args"}


class Message(NamedTuple):
    """A parsed Dramatiq message.

    Attributes:
        actor: The name of the task function.
        options: The decoded `options` field.
        members: The original JSON text of each top-level field, so that the arguments are never re-encoded.
        kept_options: The original JSON text of each option, except those that describe earlier attempts.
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
        """Return the body to store in the letter, without the retry count, traceback and token of earlier attempts.

        The traceback is stored as the letter's error instead, where any secrets that it quotes are masked.
        """
        return join_object(self.members | {"options": join_object(self.kept_options)}).encode()

    def restart(self, token: str, queue: str = "") -> bytes:
        """Return the body to send for a recovery, with the retry count reset and `token` added to the options.

        The timestamp is set to the current time, so that the actor's `max_age` does not discard the message.

        Args:
            token: The recovery token.
            queue: The name of the new queue if the message is sent to another one, or "". A Dramatiq worker
                acknowledges and retries a message in the queue that its body names, so the body must be updated.
        """
        changes = {
            "options": join_object(self.kept_options | {TOKEN_HEADER: json.dumps(token)}),
            "message_timestamp": str(int(time.time() * 1000)),
        }
        if queue:
            changes["queue_name"] = json.dumps(queue)
        return join_object(self.members | changes).encode()


def parse_message(body: bytes) -> Message | None:
    """Parse a Dramatiq message in JSON. Return None for any other body, including one from a custom encoder."""
    if b'"actor_name"' not in body:
        return None
    match load_object(body):
        case {"actor_name": str(actor), "queue_name": str(), "args": list(), "options": dict(options)} as fields:
            members = split_object(body.decode())
            option_texts = split_object(members.get("options", ""))
            # `split_object` returns {} for JSON that is nested too deeply.
            if members and option_texts.keys() == options.keys():
                kept_options = {name: text for name, text in option_texts.items() if name not in _ATTEMPT_OPTIONS}
                return Message(get_text(fields, "message_id"), actor, options, members, kept_options)
    return None


def read_report(headers: Mapping[str, Any], body: bytes) -> Report | None:  # noqa: ARG001 - as in every reader
    """Return the traceback, actor and attempt count in a Dramatiq message, or None for any other body."""
    if not (message := parse_message(body)):
        return None
    return Report(
        failure=read_traceback(get_text(message.options, "traceback").rstrip()),
        type=message.actor,
        attempts=(get_count(message.options, "retries") or 0) + 1,
    )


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
    except (ValueError, RecursionError):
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
