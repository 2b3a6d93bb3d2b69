"""Let a worker recognise a letter's error, without putting the error's text into the recovered message.

A recovered task that catches and logs the same error again has not succeeded. To detect that, the message carries short
hashes of the error (`digest_error`), which the worker compares with the errors that the task logs (`contains_error`).

A logged exception matches the letter's error in either of two cases:

- Both have the same class and the same message.
- Both have the same class, and failed on the same line of code in the same function.

The causes of a logged exception are compared too, but only by the second rule, because unrelated errors can wrap the
same "Connection refused".

Comparing fingerprints would be too strict, because a fix that only adds `try` and a logging call can change the frames.
"""

import re
from collections.abc import Sequence
from functools import lru_cache
from hashlib import sha256

from deadletters.common.stack_traces import ParsedException, clean_error_text, find_headline, parse_error_text

_ADDRESS = re.compile(r"0x[0-9a-f]+")
"""Matches a memory address in a message, such as "0x7f3a", which differs between runs."""
_MESSAGE_LENGTH = 200
"""Only this many characters of a message are compared, because a traceback truncates the messages of causes."""
_DIGEST_LENGTH = 4
"""An error's message may contain a secret, and a long hash would let an attacker confirm a guess of that secret.

Short hashes can collide. At worst, an unrelated logged error then matches, and a successful recovery counts as failed.
"""


@lru_cache(maxsize=32)  # The letters of an outage often have the same text.
def digest_error(text: str) -> str:
    """Return the short hashes that identify a letter's error, separated by spaces.

    Only the main exception is hashed. The rest of its chain is left out, because it may have errors that were handled.
    """
    return " ".join(sorted(_list_digests(find_headline(clean_error_text(text)), chain=())))


def contains_error(text: str, digests: str) -> bool:
    """Return True if an error text contains the letter's error. `digests` is the result of `digest_error`."""
    text = clean_error_text(text)
    return not _list_digests(find_headline(text), parse_error_text(text)).isdisjoint(digests.split())


def _list_digests(headline: ParsedException, chain: Sequence[ParsedException]) -> set[str]:
    """Return the short hashes by which an error can be recognised.

    One hash covers the class and message of `headline`, the main exception. Each exception whose failing line is known
    adds a hash of its class, its innermost application frame and that line.
    """
    keys = [[headline.type, _ADDRESS.sub("", headline.message[:_MESSAGE_LENGTH])]]
    for exception in (headline, *chain):
        if exception.source:
            statement = "".join(exception.source.split()).rstrip("^~")  # Without Python's underlining.
            keys.append([exception.type, *exception.frames[:1], statement])
    return {sha256(ascii(key).encode()).hexdigest()[:_DIGEST_LENGTH] for key in keys}
