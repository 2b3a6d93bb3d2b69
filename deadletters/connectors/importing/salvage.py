"""Keep a message that cannot be stored normally, so that it neither gets lost nor blocks its source's import.

If storing a batch fails because of its contents, the batch is halved repeatedly until the bad message is found. A raw
copy of that message is then stored in one or more letters that cannot be recovered.
"""

import json
from collections.abc import Iterator, Sequence
from dataclasses import fields

from django.db import DataError, Error

from deadletters.common import typed_json
from deadletters.common.failures.failure import Failure
from deadletters.common.failures.reasons import SourceReason
from deadletters.connectors.base import Connector, ImportedMessage
from deadletters.connectors.importing.storage import StoredMessage, store_messages
from queues.logs import get_logger
from queues.masking.text import mask_and_truncate, mask_tokens

log = get_logger(__name__)

MAX_BYTES = 256 * 1024 * 1024
"""The maximum total size of the bodies in one SQL statement.

Encoding doubles their size, and PostgreSQL closes the connection if a statement exceeds 1 GB.
"""
PART_BYTES = 32 * 1024 * 1024

_LIMIT_SQLSTATES = ("54", "XX000")  # "Program limit exceeded", and the failure to allocate more than 1 GB.


def store_or_salvage(connector: Connector, messages: Sequence[ImportedMessage]) -> list[StoredMessage]:
    """Store messages with `store_messages`, and keep a raw copy of any message that is too large or malformed.

    The copy is split into unrecoverable letters of at most `PART_BYTES`, so there can be more results than messages.
    """
    if not messages:
        return []
    try:
        if sum(len(message.body) for message in messages) <= MAX_BYTES:
            return store_messages(connector, messages)
        problem = f"Its body has more than {MAX_BYTES:,} bytes."
    except (Error, ValueError, TypeError, AttributeError, OverflowError, RecursionError) as error:
        sqlstate = getattr(error.__cause__, "sqlstate", None) or ""
        is_data_error = isinstance(error, DataError) or sqlstate.startswith(_LIMIT_SQLSTATES)
        if isinstance(error, Error) and not is_data_error:
            raise  # The message is not the cause, so it stays in its source.
        problem = mask_and_truncate(f"{type(error).__name__}: {error}".partition("\n")[0], 500)
    if half := len(messages) // 2:  # There are several messages, so try each half by itself.
        return store_or_salvage(connector, messages[:half]) + store_or_salvage(connector, messages[half:])
    log.error("message_salvaged", connector=connector.name, error=problem)
    return [stored for part in _split(messages[0], problem) for stored in store_messages(connector, [part])]


def _split(message: ImportedMessage, problem: str) -> Iterator[ImportedMessage]:
    """Yield a raw copy of `message`, as placeholder messages with bodies of at most `PART_BYTES`.

    The copy is a line of JSON with all the fields except the body, followed by the body. `problem` says why the
    original could not be stored.
    """
    values = {field.name: getattr(message, field.name) for field in fields(message)}
    body = values.pop("body")
    values |= {"token": None, "decoded": None, "failure": getattr(message.failure, "text", None)}
    content = mask_tokens(json.dumps(typed_json.encode(values))).encode() + b"\n"
    content += body if isinstance(body, bytes) else ascii(body).encode()
    starts = range(0, len(content), PART_BYTES)
    for number, start in enumerate(starts, 1):
        yield ImportedMessage(
            body=content[start : start + PART_BYTES],
            type="unknown",
            destination=None,
            identity=f"{message.identity!a} part {number}" if message.identity else None,
            failure=Failure(message="The message could not be stored as it was.", trace=problem),
            reason=SourceReason.INVALID_MESSAGE,
            unrecoverable_reason=(
                f"The payload is part {number} of {len(starts)} of a copy of the message: a line of JSON with its "
                "headers and other fields, followed by its body."
            ),
        )
