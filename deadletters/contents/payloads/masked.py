"""Turn the bytes of a payload into masked JSON. For a stored letter, use `payloads.letters`.

Most payloads are JSON, and are masked directly. Any other payload, such as MessagePack or a compressed body, is first
*decoded*: `payloads.decoders` converts it to JSON.
"""

import codecs
from collections.abc import Set
from contextlib import suppress
from dataclasses import replace
from functools import partial

from deadletters.common.json_view import LIMIT_NOTICE
from deadletters.contents.payloads.compression import TooLargeToUnpack
from deadletters.contents.payloads.decoders import DecodedTooLarge, DecoderError, decode_body
from queues.core.exceptions import PayloadUnreadable
from queues.masking.documents import MaskedJSON, mask_json

MAX_PAYLOAD_BYTES = 4 * 1024 * 1024
"""How much of a payload is parsed. The rest is hidden."""
MAX_SEARCHED_BYTES = 64 * 1024 * 1024
"""How much of a payload is searched for the words of its errors. The errors of a larger payload are hidden."""


def mask_payload(
    data: bytes,
    *,
    source: str,
    message_type: str,
    metadata: str,
    worker_view: str | None = None,
    parameters: str = "",
    only: Set[str] | None = None,
    is_shown: bool = True,
) -> MaskedJSON:
    """Return a payload as masked JSON.

    A payload in another format is converted to JSON first. If that fails, the result has only a `hidden_reason`.

    Args:
        data: The stored bytes. They may be truncated after `MAX_PAYLOAD_BYTES` + 1, unless the caller needs the
            payload's `Secrets`.
        source: The message's source, which helps to select a decoder.
        message_type: The message type or task name, which helps to select a decoder.
        metadata: The metadata as JSON text. It declares the content type and the compression.
        worker_view: The JSON form of the payload that the consuming worker has reported, if any.
        parameters: The names of a task's positional arguments. See `common.calls`.
        only: The JSON keys that the caller will read. Other members may be left out.
        is_shown: See `mask_json`.
    """
    data = bytes(data)
    start = data[: MAX_PAYLOAD_BYTES + 1]
    mask = partial(mask_json, parameters=parameters, is_shown=is_shown)
    decode = partial(decode_body, source=source, message_type=message_type, metadata=metadata, worker_view=worker_view)
    is_complete = len(data) <= MAX_PAYLOAD_BYTES
    unread = "" if is_complete else data.decode(errors="replace")
    # First try to read the payload as JSON.
    with suppress(UnicodeDecodeError):
        document = mask(_read_utf8(start, is_complete=is_complete), is_complete=is_complete, only=only)
        if not document.is_hidden:
            return replace(document, unexamined=unread) if unread else document
    # The payload could not be shown as JSON, so it needs a decoder. A decoder cannot read truncated bytes. In that
    # case, pass no bytes, so that `decode_body` falls back to `worker_view`.
    if worker_view and not is_complete:
        start = b""
    try:
        text = decode(start)
    except DecodedTooLarge as error:
        return MaskedJSON(None, error.reason, unexamined=error.text, parameters=parameters)
    except TooLargeToUnpack as error:
        return MaskedJSON(None, error.reason, is_searchable=False)
    except PayloadUnreadable as error:
        is_decoder_error = isinstance(error, DecoderError)
        return MaskedJSON(
            None, error.reason, has_decoder_error=is_decoder_error, unexamined=unread, parameters=parameters
        )
    document = replace(mask(text), is_decoded=True)
    # In `worker_view`, a notice replaces each value that was too large. Report such a document as incomplete.
    if not document.hidden_reason and LIMIT_NOTICE.search(document.text):
        reason = "Values that exceed the worker's size limit are omitted."
        return replace(document, hidden_reason=reason, unexamined=f"{text} {data.decode(errors='replace')}")
    return document


def _read_utf8(data: bytes, *, is_complete: bool) -> str:
    """Return UTF-8 bytes as text. Truncated bytes may end in the middle of a character, which is then dropped."""
    return codecs.getincrementaldecoder("utf-8")().decode(data, final=is_complete)
