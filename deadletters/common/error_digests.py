"""Let a worker recognise a letter's error, without putting the error's text into the recovered message.

Two errors are the same if they have one class, and either one message or one failing line. A fingerprint would be too
strict, because a fix that only adds `try` and a logging call can change the frames.
"""

from functools import lru_cache
from hashlib import sha256

from deadletters.common.stack_traces import ParsedException, clean_error_text, find_headline, parse_error_text

_MESSAGE_LENGTH = 200
"""A traceback truncates the messages of causes."""
_DIGEST_LENGTH = 4
"""Too short to confirm a guessed secret. A collision only holds a letter."""


@lru_cache(maxsize=32)  # The letters of an outage often have one text.
def digest_error(text: str) -> str:
    """Return the digests of a letter's error. Its chain is left out, because it may have errors that were handled."""
    return " ".join(_list_digests(find_headline(clean_error_text(text))))


def contains_error(text: str, digests: str) -> bool:
    """Return True if any exception in an error text is the one for which `digest_error` returned `digests`."""
    chain = parse_error_text(clean_error_text(text))
    return any(digest in digests.split() for exception in chain for digest in _list_digests(exception))


def _list_digests(exception: ParsedException) -> list[str]:
    parts = [exception.message[:_MESSAGE_LENGTH]]
    if exception.source:
        parts.append("".join(exception.source.split()).rstrip("^~"))
    return [sha256(ascii((exception.type, part)).encode()).hexdigest()[:_DIGEST_LENGTH] for part in parts]
