"""Read the failure in a Dramatiq message, and prepare the message for a recovery.

Dramatiq is a Python task queue. A message's JSON body names the *actor* (the task function) and its arguments. The
body's `options` field holds the retry count and the traceback.

A Dramatiq worker publishes each retry as a new message and drops the broker's headers. Only the body's `options` field
survives, so a recovery puts its token there.

After the last attempt, the worker rejects the message without updating it. The stored traceback is therefore from the
second-to-last attempt.
"""

import json
import time
from collections.abc import Mapping
from typing import Any, NamedTuple

from deadletters.common.tokens import TOKEN_HEADER
from deadletters.contents.payloads.json_objects import get_text, join_object, load_object, split_object
from deadletters.contrib.frameworks.reports import Report, get_count, read_traceback

_ATTEMPT_OPTIONS = ("retries", "traceback", "requeue_timestamp", TOKEN_HEADER)
"""The options that describe earlier attempts. They are removed before a message is stored or recovered."""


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
