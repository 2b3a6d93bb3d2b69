"""The result type and helpers shared by the stack trace parsers."""

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace

ROOT_CAUSE_FRAMES = 3
"""How many application frames identify a root cause. Outer frames are unreliable, as runtimes truncate stacks."""

_EXCEPTION_LINE = re.compile(
    r"""(?P<type>[^\W\d][\w$+`]*+(?>(?:\.|::)(?:<locals>|[^\W\d][\w$+`]*+))*+)
        (?:[ ]\[(?P<code>[^\[\]]{1,64})\])?
        (?::[ ]?(?P<message>.*))?""",
    re.VERBOSE,
)
"""Matches "shop.Declined [51]: no funds". The code and the message are optional."""
_TYPE_IN_LOG_LINE = re.compile(r"(?<!\S)[\w.$+]*(?:Exception|Error)(?=: |$| \[)")
"""Finds the class name in a line such as "12:00:01 ERROR java.io.IOException: closed"."""


@dataclass(frozen=True, kw_only=True)
class ParsedException:
    """One exception in an error text.

    Attributes:
        type: The qualified class name, or "" if the text names none.
        code: An error code such as a SQLSTATE, or "".
        message: The first line of the message.
        details: The other lines of the message, for Python only.
        frames: Distinct application frames without line numbers, innermost first.
        source: The source code that a Python traceback prints for the innermost application frame.
    """

    type: str = ""
    code: str = ""
    message: str = ""
    details: Sequence[str] = ()
    frames: Sequence[str] = ()
    source: str = ""


def parse_exception_line(line: str, *, expect_type: bool = False) -> ParsedException:
    """Parse a line such as "shop.Declined [51]: no funds".

    Plain text such as "note: no funds" has a colon too, so by default only a capitalized name counts as a class. With
    `expect_type`, a lower-case name counts as well.
    """
    match = _EXCEPTION_LINE.fullmatch(line)
    if match is None or not (expect_type or match["type"].rpartition(".")[2][:1].isupper()):
        return ParsedException(message=line)
    return ParsedException(type=match["type"], code=match["code"] or "", message=match["message"] or "")


def find_exception(lines: Sequence[str]) -> ParsedException:
    """Find the exception in the lines above a stack, skipping log prefixes and source excerpts."""
    for line in lines:
        if match := _TYPE_IN_LOG_LINE.search(line):
            exception = parse_exception_line(line[match.start() :])
            # In "Declined: Error: timeout", the first name is the type. A name in capitals, like "ERROR", is not.
            outer = parse_exception_line(line.strip())
            return outer if outer.type and not outer.type.isupper() else exception
    # No name ends in "Exception" or "Error". Use the first line that names any class, or else the first line.
    exceptions = [parse_exception_line(line.strip()) for line in lines if line.strip()] or [ParsedException()]
    return next((exception for exception in exceptions if exception.type), exceptions[0])


def with_frames(exception: ParsedException, frames: Iterable[str], limit: int = ROOT_CAUSE_FRAMES) -> ParsedException:
    """Return a copy of the exception that has the first `limit` distinct `frames`.

    Repeated frames are dropped, so that the same error gets the same frames at any depth of recursion.
    """
    distinct: dict[str, None] = {}
    for frame in frames:
        distinct[frame] = None
        if len(distinct) == limit:  # A generator then need not parse the other frames.
            break
    return replace(exception, frames=tuple(distinct))


def split_path(path: str) -> list[str]:
    """Split a POSIX or Windows path into its components."""
    return path.replace("\\", "/").split("/")
