"""Extract exception types and application frames from stack traces, for fingerprinting.

Each language has a module with a `parse` function, which returns an empty list for other formats.
"""

import re

from deadletters.parsing.stack_traces import dotnet, go, java, node, python, ruby
from deadletters.parsing.stack_traces.base import ParsedException

__all__ = ["ParsedException", "parse_error_text"]

# .NET comes after Java and Node because its frame syntax is the least specific.
_PARSERS = (python.parse, java.parse, node.parse, dotnet.parse, go.parse, ruby.parse)

# `move_to_dead_letters` appends the message's last stored error to the text supplied by its caller.
_STORED_ERROR = re.compile(r"(?:\n| — )last error: (?=\S)")


def parse_error_text(text: str) -> list[ParsedException]:
    """Return the exceptions that identify an error, at least one.

    For Python this is the whole chain, outermost first. For other languages it is the root cause alone, because
    their frameworks routinely wrap exceptions. Plain text yields one exception without frames.
    """
    parts = [part.split("\n") for part in _STORED_ERROR.split(text, maxsplit=1)]
    for lines in parts:
        for parse in _PARSERS:
            if exceptions := parse(lines):
                return exceptions
    return python.parse_chain(parts[-1])
