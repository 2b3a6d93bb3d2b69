"""Compute the fingerprint that decides which failure group a dead letter belongs to.

Fingerprints are computed from the stored error text rather than from the exception, so the same rules apply to
letters written by other languages. A letter's fingerprint has one of these versions:

- 1: A provisional value from the SQL function `deadletters_error_fingerprint`. A periodic job later recomputes it.
- 2: A hash of the cause and reason, which SQL computes for letters without an error text.
- 5: The rules in this package.

After a change to these rules, increase `VERSION`, add its previous value to `RETIRED_VERSIONS` in `models.letters`, and
run `makemigrations`, which rebuilds the index of outdated letters. `groups.refingerprint` then regroups every letter.

Groups also keep their old fingerprints, because the failures recorded before the change still refer to them.
"""

import json
import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from hashlib import sha256

from django.utils.functional import cached_property
from django.utils.text import capfirst

from deadletters.common.stack_traces import ParsedException, clean_error_text, find_headline, parse_error_text, python
from deadletters.common.text import escape_controls
from deadletters.contents.errors.codes import find_codes, find_phrase, remove_identifier
from deadletters.contents.errors.normalize import normalize_message
from deadletters.contents.errors.statements import mask_source, normalize_statement
from deadletters.contents.errors.validation import find_invalid_field
from queues.core.outcomes import FailureReason
from queues.masking.text import mask_text

SQL_VERSION = 1
CAUSE_VERSION = 2
VERSION = 5
VERSIONS_IN_USE = (SQL_VERSION, CAUSE_VERSION, VERSION)

CUSTOM_KEY = "error_fingerprint"
"""The failure detail with which a handler chooses the group: `with attributed(error_fingerprint="bank-down")`."""

MAX_TITLE_LENGTH = 120
MAX_LOCATION_LENGTH = 200
MAX_ERROR_NAME_LENGTH = 200
"""The maximum length of an error class or code. The fields of `RecoveryPolicy` have the same limit."""

_BROKER_KEYS = ("rabbitmq ", "sqs ")
"""Prefixes of the custom keys that connectors give to messages that have no error text.

Such a key names only a queue, so the message type is added to it.
"""
_INTERRUPTION = re.compile(
    r"""(?:[\w.]+\.)? (?: (?:Soft)?TimeLimitExceeded | JobTimeoutException | Worker(?:Shutdown|Terminate) )
    | greenlet\.GreenletExit | (?:gevent|eventlet)\.timeout\.Timeout | billiard\.exceptions\.Terminated
    | dramatiq\.middleware\.shutdown\.Shutdown | java\.lang\.(?:OutOfMemory|StackOverflow)Error
    | System\.OutOfMemoryException | (?:numpy\.[\w.]+Array)?MemoryError
    | SystemExit | KeyboardInterrupt | RecursionError""",
    re.VERBOSE,
)
"""Matches interruptions: exceptions such as a time limit, which are raised at whichever line is running."""
_CANCELLATIONS = ("asyncio.exceptions.CancelledError", "asyncio.CancelledError")
"""asyncio's cancellation, which counts as an interruption only if it is the outermost exception.

asyncio also uses a cancellation to implement the timeout of a single call. It is then the cause of a `TimeoutError`.
"""


@dataclass(frozen=True, kw_only=True)
class Fingerprint:
    """A fingerprint and a description of the error that produced it.

    Attributes:
        value: 16 hexadecimal characters.
        site: A coarser hash, which stays the same when the failing line is edited. Unlike `value`, it ignores that
            line's source code, and the field or constraint that the error names.
        version: The version of the rules that computed `value`.
        title: The exception type and error code, or else the pattern. Never empty.
        default_pattern: Stands in for the pattern if the failure has no error text, as in "no reason recorded".
        message: The first line of the error message, not masked.
        location: The innermost application frame, or "" if there is none.
        error_class: The masked, qualified name of the exception that ended the task (for Java, its root cause), or "".
            Policies match on it.
        error_code: The masked code of that exception, or "".
    """

    value: str
    site: str
    version: int
    title: str
    default_pattern: str = ""
    message: str = ""
    location: str = ""
    error_class: str = ""
    error_code: str = ""

    @cached_property
    def pattern(self) -> str:
        """The error message with placeholders for its variable data, such as "order <number> not found"."""
        return self.default_pattern or normalize_message(self.message).text


def compute_fingerprint(
    error_text: str | None,
    *,
    cause: str,
    reason: int,
    message_type: str = "",
    custom_key: object = None,
    hide: Callable[[str], str] = str,
) -> Fingerprint:
    """Fingerprint a failure. Never raises.

    The value depends on exception types, error codes, application frames and the failing line. It ignores line numbers,
    library frames and installation paths. The message pattern counts only if there is no application frame.
    An interruption, such as a time limit, can strike anywhere, so only its type and `message_type` count.

    Args:
        error_text: The stored message and stack trace. If it is blank, `cause`, `reason` and `message_type` count.
        cause: Why the message was dead-lettered, a `Cause` value.
        reason: A `FailureReason` value.
        message_type: The task name or message type. It counts for errors without application frames, and for
            interruptions.
        custom_key: The handler's `CUSTOM_KEY` detail, a string or a list. If given, it alone determines the value.
        hide: Hides the payload's secrets in a text. It is called only for a text on which the value depends.
    """
    text = clean_error_text(error_text or "")
    custom_value = _hash_custom_key(custom_key, text, message_type, hide)

    if not text.strip():
        value = custom_value or _hash(f"cause:{cause}:{reason}:{mask_text(message_type)}")
        return Fingerprint(
            value=value,
            site=value,
            version=VERSION,
            title=_describe_cause(cause, reason),
            default_pattern="no reason recorded" if error_text is None else "an empty reason",
        )

    text, chain = _parse_chain(text, hide)
    location = next((frame for exception in chain for frame in exception.frames), "")
    codes = [find_codes(exception, hide) for exception in chain]
    # `site_parts` are hashed into `Fingerprint.site`, and `value_parts` into `Fingerprint.value`.
    site_parts = _list_site_parts(chain, codes, hide)
    # Without an application frame, nothing says where the error occurred. Use its message and message type instead.
    if not location:
        message_pattern = normalize_message(remove_identifier(chain[0]).message)
        site_parts += [message_pattern.key, mask_source(message_type)]
    invalid_fields = [find_invalid_field(exception, hide) for exception in chain]
    value_parts = site_parts + _list_line_parts(chain, invalid_fields)

    # Choose `shown`, the exception that the title and message describe. The built-in queues start their text with the
    # outermost exception, so use that. For other texts, `find_headline` chooses. For Java, it picks the root cause.
    shown, shown_codes = chain[0], codes[0]
    if not python.starts_with_summary(text) and (headline := find_headline(text)) != shown:
        shown, shown_codes = headline, find_codes(headline, hide)
    code = _choose_code(shown, shown_codes)
    title = _build_title(shown, code, shown_codes, invalid_fields[0]) or _describe_cause(cause, reason)
    message = shown.message
    if interruption := _find_interruption(chain):
        site_parts = value_parts = _list_interruption_parts(interruption, message_type, hide)
        title = interruption.type.rpartition(".")[2]
        message = interruption.message
        location = ""
    return Fingerprint(
        value=custom_value or _hash("\n".join(value_parts)),
        site=custom_value or _hash("\n".join(site_parts)),
        version=VERSION,
        title=title[:MAX_TITLE_LENGTH],
        message=message,
        location=location[:MAX_LOCATION_LENGTH],
        error_class=mask_source(shown.type)[:MAX_ERROR_NAME_LENGTH],
        error_code=mask_source(hide(code)).strip()[:MAX_ERROR_NAME_LENGTH] if code else "",
    )


def _hash_custom_key(custom_key: object, text: str, message_type: str, hide: Callable[[str], str]) -> str | None:
    """Return the fingerprint for the key with which a handler has chosen the group, or None if there is no key."""
    if custom_key is None:
        return None
    # This is the text that PostgreSQL's ->> operator returns.
    key = custom_key if isinstance(custom_key, str) else json.dumps(custom_key, ensure_ascii=False)
    if not key:
        return None
    # A connector's key names only a queue, so add the message type. A text with a Python traceback shows that the key
    # came from a handler instead, and a handler's key is used unchanged.
    if key.startswith(_BROKER_KEYS) and not python.HEADER.search(text):
        key += f"\n{message_type}"
    return _hash(f"custom:{mask_text(hide(key))}")


def _parse_chain(text: str, hide: Callable[[str], str]) -> tuple[str, Sequence[ParsedException]]:
    """Parse an error text, and return `(text, exceptions)`, with the outermost exception first.

    For an error without application frames, both results are masked.
    """
    # Without application frames, the message is hashed into the fingerprint. Viewers can see that hash, and could use
    # it to test guesses at a secret, so mask the text first. Masking every text would slow down each new dead letter.
    chain = parse_error_text(text)
    if not any(exception.frames for exception in chain):
        masked = mask_text(hide(text))
        if masked != text:
            text, chain = masked, parse_error_text(masked)
    chain = python.remove_retry_wrappers(chain)
    for index, exception in enumerate(chain):
        # A cancellation that caused another exception is an asyncio timeout. Drop its frames and its causes: they show
        # only where the call happened to be, and the outer frames already identify the call.
        if index and exception.type in _CANCELLATIONS:
            return text, [*chain[:index], replace(exception, frames=(), source="")]
    return text, chain


def _find_interruption(chain: Sequence[ParsedException]) -> ParsedException | None:
    """Return the outermost exception in `chain` that is an interruption, such as a time limit, or None."""
    if chain[0].type in _CANCELLATIONS:
        return chain[0]
    return next((exception for exception in chain if _INTERRUPTION.fullmatch(exception.type)), None)


def _list_interruption_parts(interruption: ParsedException, message_type: str, hide: Callable[[str], str]) -> list[str]:
    """Return the texts to hash for an interruption, such as a time limit.

    Its frames are left out, because it is raised at whichever line happens to be running.
    """
    parts = ["interruption", mask_source(interruption.type), mask_source(message_type)]
    if interruption.type == "SystemExit" and interruption.message[:1].isalpha():  # The task has given a reason.
        parts.append(normalize_message(mask_text(hide(interruption.message))).key)
    return parts


def _list_site_parts(
    chain: Sequence[ParsedException], codes: Sequence[Sequence[str]], hide: Callable[[str], str]
) -> list[str]:
    """Return the texts to hash for the types, frames and `codes` of the exceptions in a chain."""
    # Use sorted sets, because the members of an exception group vary in order and number. The "HTTP " prefix is removed
    # so that the stored code "503" and "HTTP 503" in a message count as the same code.
    signatures = [f"{_get_signature(exception)} {find_phrase(exception, hide)}" for exception in chain]
    distinct_codes = {code.removeprefix("HTTP ") for exception_codes in codes for code in exception_codes}
    # The outermost exception is also listed first, so that its place in the chain counts despite the sorting.
    return [signatures[0], *sorted(set(signatures)), *sorted(distinct_codes)]


def _list_line_parts(chain: Sequence[ParsedException], invalid_fields: Sequence[str]) -> list[str]:
    """Return the texts to hash for the failing source lines, and for the fields that failed validation."""
    statements = {normalize_statement(exception.source) for exception in chain if exception.source}
    fields = {f"field {field}" for field in invalid_fields if field}
    return [*sorted(statements), *sorted(fields)]


def _choose_code(exception: ParsedException, codes: Sequence[str]) -> str:
    """Return the error code to display: the exception's own code, or else the first of `codes`, or ""."""
    if not codes:
        return ""
    return remove_identifier(exception).code or codes[0]


def _build_title(exception: ParsedException, code: str, codes: Sequence[str], invalid_field: str) -> str:
    """Return a title such as "HTTPError [HTTP 503]" or "ValidationError (age)".

    If the exception has no type, return the pattern of its message, which may be empty.
    """
    title = exception.type.rpartition(".")[2]
    # Omit a code that only repeats the class name.
    if title and code and codes[0] != title:
        title += f" [{code}]"
    if exception.type and invalid_field:
        title += f" ({invalid_field})"
    return title or normalize_message(exception.message).text


def _get_signature(exception: ParsedException) -> str:
    """Return an exception's type and its application frames as one masked text."""
    names = [exception.type.replace("<locals>.", ""), *exception.frames]
    return " ".join(map(mask_source, names))


def _hash(text: str) -> str:
    return sha256(text.encode("utf-8", "backslashreplace")).hexdigest()[:16]


def _describe_cause(cause: str, reason: int) -> str:
    """Return a title made of the cause and the failure reason, for a failure whose error provides no title."""
    try:
        reason_label = FailureReason(reason).name.replace("_", " ").lower()
    except ValueError:
        reason_label = f"reason {reason}"
    cause_label = " ".join(escape_controls(cause).replace("_", " ").split()) or "no cause"
    return f"{capfirst(cause_label)}, {reason_label}"[:MAX_TITLE_LENGTH]
