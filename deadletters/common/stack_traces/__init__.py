"""Extract exception types and application frames from stack traces, for fingerprints, titles and error lines.

Start with `parse_error_text`. Each language has a module with a `parse` function, which returns an empty list for other
formats.

Terms:
- Application frame: A stack frame in the user's own code, as opposed to a library.
- Outermost exception: The exception that was raised last. The *root cause*, or innermost exception, was raised first.
- Headline: The one exception of a chain that represents the error on the dashboard.
"""

import re
from collections.abc import Sequence
from functools import lru_cache

from deadletters.common.failures.chain import RETRY_WRAPPER
from deadletters.common.stack_traces import dotnet, go, java, node, python, ruby
from deadletters.common.stack_traces.base import ParsedException
from deadletters.common.text import escape_controls, remove_colours

__all__ = ["ParsedException", "clean_error_text", "find_headline", "has_stored_error", "parse_error_text"]

MAX_TEXT_LENGTH = 64_000
"""Characters of an error text that are parsed: half from the start and half from the end."""

# .NET comes after Java and Node because its frame syntax is the least specific.
_PARSERS = (python.parse, java.parse, node.parse, dotnet.parse, go.parse, ruby.parse)

# The SQL function `move_to_dead_letters` stores the reason for the move, then this separator, and then the last error
# of the message.
_STORED_ERROR = re.compile(r"(?:\n| — )last error: (?=\S)")


def clean_error_text(text: str) -> str:
    """Remove an error text's colours, and truncate and escape it, for the other functions of this module."""
    text = remove_colours(text)
    if len(text) > MAX_TEXT_LENGTH:
        half = MAX_TEXT_LENGTH // 2
        text = f"{text[:half]}\n… (truncated, {len(text):,} characters) …\n{text[-half:]}"
    return escape_controls(text).replace("\r\n", "\n").strip("\n")


def find_headline(text: str) -> ParsedException:
    """Return the exception that represents an error text on the dashboard.

    For Python this is the outermost exception, skipping wrappers such as `RetryError`. For other languages it is the
    root cause.
    """
    outermost = parse_error_text(python.trim_to_outermost(text))[0]
    if RETRY_WRAPPER.fullmatch(outermost.type) and len(chain := parse_error_text(text)) > 1:
        return python.remove_retry_wrappers(chain)[0]
    return outermost


def has_stored_error(text: str) -> bool:
    """Return True if the text has the form "<why the message was dead-lettered> last error: <its last error>"."""
    match = _STORED_ERROR.search(text) if "last error: " in text else None
    # After a traceback's header, "last error: " is part of the traceback and not the separator.
    return match is not None and not python.HEADER.search(text, 0, match.start())


@lru_cache(maxsize=2)  # The fingerprint and the error lines of a failure read the same text, one after another.
def parse_error_text(text: str) -> Sequence[ParsedException]:
    """Parse an error text in any supported language, and return at least one exception.

    For Python the result is the whole chain, outermost first. For other languages it is the root cause alone, because
    their frameworks routinely wrap exceptions. Plain text yields one exception without frames.
    """
    texts = _STORED_ERROR.split(text, maxsplit=1) if "last error: " in text else [text]
    parts = [part.split("\n") for part in texts]
    for lines in parts:
        for parse in _PARSERS:
            if exceptions := parse(lines):
                return tuple(exceptions)
    # No parser has found a stack trace, so read the error as plain text.
    return tuple(python.parse_chain(parts[-1]))
