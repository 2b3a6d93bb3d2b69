"""Let a worker recognise a letter's error, without putting the error's text into the recovered message.

Two errors are the same if they have one class, and either one message or one failing line in one function. A
fingerprint would be too strict, because a fix that only adds `try` and a logging call can change the frames. Inner
exceptions match only by their line, because unrelated errors wrap the same "Connection refused".
"""

import re
from collections.abc import Sequence
from functools import lru_cache
from hashlib import sha256

from deadletters.common.stack_traces import ParsedException, clean_error_text, find_headline, parse_error_text

_ADDRESS = re.compile(r"0x[0-9a-f]+")
_MESSAGE_LENGTH = 200
"""A traceback truncates the messages of causes."""
_DIGEST_LENGTH = 4
"""Too short to confirm a guessed secret. A collision only holds a letter."""


@lru_cache(maxsize=32)  # The letters of an outage often have one text.
def digest_error(text: str) -> str:
    """Return the digests of a letter's error. Its chain is left out, because it may have errors that were handled."""
    return " ".join(sorted(_list_digests(find_headline(clean_error_text(text)), chain=())))


def contains_error(text: str, digests: str) -> bool:
    """Return True if an error text has the error for which `digest_error` returned `digests`."""
    text = clean_error_text(text)
    return not _list_digests(find_headline(text), parse_error_text(text)).isdisjoint(digests.split())


def _list_digests(headline: ParsedException, chain: Sequence[ParsedException]) -> set[str]:
    keys = [[headline.type, _ADDRESS.sub("", headline.message[:_MESSAGE_LENGTH])]]
    for exception in (headline, *chain):
        if exception.source:
            statement = "".join(exception.source.split()).rstrip("^~")
            keys.append([exception.type, *exception.frames[:1], statement])
    return {sha256(ascii(key).encode()).hexdigest()[:_DIGEST_LENGTH] for key in keys}
