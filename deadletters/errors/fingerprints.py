"""Compute the fingerprint that decides which failure group a dead letter belongs to.

Fingerprints are computed from the stored error text rather than from the exception, so the same rules apply to
letters written by other languages. A stored fingerprint has one of these versions:

1. The SQL function `deadletters_error_fingerprint`. `groups.refingerprint` later replaces it with `VERSION`.
2. A hash of the cause and reason, which SQL computes for letters without an error text.
3. The rules of release 0.1.0.
4. The rules in this package. Changing them requires a new `VERSION`.
"""

import json
from dataclasses import dataclass
from hashlib import sha256

from django.utils.text import capfirst

from deadletters.common.text import escape_controls
from deadletters.errors.normalize import normalize_message
from deadletters.errors.stack_traces import ParsedException, clean_error_text, find_headline, parse_error_text, python
from deadletters.errors.statements import normalize_statement
from queues.core.outcomes import FailureReason
from queues.masking.text import mask_text

SQL_VERSION = 1
CAUSE_VERSION = 2
VERSION = 4

CUSTOM_KEY = "error_fingerprint"
"""The failure detail with which a handler chooses the group: `with attributed(error_fingerprint="bank-down")`."""

MAX_TITLE_LENGTH = 120
MAX_LOCATION_LENGTH = 200


@dataclass(frozen=True, kw_only=True)
class Fingerprint:
    """A fingerprint and a description of the error that produced it.

    Attributes:
        value: 16 hexadecimal characters.
        site: Like `value`, but without the text of the failing line, so that it survives an edit of that line.
        title: The exception type and error code, or else the pattern. Never empty.
        pattern: The message with placeholders for its variable data.
        message: The first line of the message, not masked.
        location: The innermost application frame, or "" if there is none.
    """

    value: str
    site: str
    version: int
    title: str
    pattern: str
    message: str = ""
    location: str = ""


def compute_fingerprint(
    error_text: str | None, *, cause: str, reason: int, message_type: str = "", custom_key: object = None
) -> Fingerprint:
    """Fingerprint a failure. Never raises.

    The value depends on exception types, error codes, application frames and the failing line. It ignores line numbers,
    library frames and installation paths. The message pattern counts only if there is no application frame.

    Args:
        error_text: The stored message and stack trace. If it is blank, `cause` and `reason` are used instead.
        cause: Why the message was dead-lettered, a `Cause` value.
        reason: A `FailureReason` value.
        message_type: The task name or message type, which counts only if there is no application frame.
        custom_key: The handler's `CUSTOM_KEY` detail, a string or a list. If given, it alone determines the value.
    """
    text = clean_error_text(error_text or "")

    if custom_key is not None and not isinstance(custom_key, str):
        custom_key = json.dumps(custom_key, ensure_ascii=False)  # The text that PostgreSQL's ->> operator returns.
    custom_value = _hash(f"custom:{mask_text(custom_key)}") if custom_key else None

    if not text.strip():
        value = custom_value or _hash(f"cause:{cause}:{reason}:{mask_text(message_type)}")
        return Fingerprint(
            value=value,
            site=value,
            version=VERSION,
            title=_describe_cause(cause, reason),
            pattern="no reason recorded" if error_text is None else "an empty reason",
        )

    # The value is shown to viewers, who could use it to test guesses at a secret that it depends on. Masking a whole
    # stack trace would slow down every move, so it is done only if the message counts.
    chain = parse_error_text(text)
    if not any(exception.frames for exception in chain) and (masked := mask_text(text)) != text:
        text, chain = masked, parse_error_text(masked)
    primary = chain[0]
    pattern = normalize_message(primary.message)
    location = next((frame for exception in chain for frame in exception.frames), "")
    # A sorted set, because the members of an exception group vary in order and number.
    parts = [*_get_signature(primary), *sorted({" ".join(_get_signature(exception)) for exception in chain})]
    if not location:
        parts += pattern.key, mask_text(message_type)
    statements = sorted({normalize_statement(exception.source) for exception in chain if exception.source})
    if not python.starts_with_summary(text) and (headline := find_headline(text)) != primary:
        primary, pattern = headline, normalize_message(headline.message)
    title = primary.type.rpartition(".")[2] + (f" [{primary.code}]" if primary.code else "")
    return Fingerprint(
        value=custom_value or _hash("\n".join([*parts, *statements])),
        site=custom_value or _hash("\n".join(parts)),
        version=VERSION,
        title=(title or pattern.text or _describe_cause(cause, reason))[:MAX_TITLE_LENGTH],
        pattern=pattern.text,
        message=primary.message,
        location=location[:MAX_LOCATION_LENGTH],
    )


def cause_fingerprint(cause: str, reason: int) -> str:
    """Return the version 2 fingerprint of a letter without an error text. Must match `sql/fingerprints.sql`."""
    return _hash(f"cause:{cause}:{reason}")


def _get_signature(exception: ParsedException) -> list[str]:
    name = mask_text(exception.type.replace("<locals>.", ""))
    return [f"{name} [{mask_text(exception.code)}]", *map(mask_text, exception.frames)]


def _hash(text: str) -> str:
    return sha256(text.encode("utf-8", "backslashreplace")).hexdigest()[:16]


def _describe_cause(cause: str, reason: int) -> str:
    try:
        reason_label = FailureReason(reason).name.replace("_", " ").lower()
    except ValueError:
        reason_label = f"reason {reason}"
    cause_label = " ".join(escape_controls(cause).replace("_", " ").split()) or "no cause"
    return f"{capfirst(cause_label)}, {reason_label}"[:MAX_TITLE_LENGTH]
