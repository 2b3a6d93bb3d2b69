"""Parse Python tracebacks, in either of two formats.

- Python's own format prints the root cause first, and the outermost exception (the one raised last) at the end.
- The Deadletters format (`failures.tracebacks`) starts with a summary of the outermost exception. Its traceback
  follows, and then each cause after a line "Caused by:".

A text may also have log prefixes, exception groups, or a truncation marker in place of its middle.
"""

import re
from collections.abc import Iterable, Sequence
from dataclasses import replace
from itertools import dropwhile, pairwise, takewhile
from typing import NamedTuple

from deadletters.common.failures.chain import RETRY_WRAPPER
from deadletters.common.failures.frames import find_application_path, is_application_file
from deadletters.common.stack_traces.base import ParsedException, parse_exception_line, split_path, with_frames

MAX_FRAMES = 10
"""Application frames used per exception, counted from the innermost."""

_HEADER_TEXT = "Traceback (most recent call last):"
# Two alternatives are faster than an optional prefix, with which a search could not skip ahead to the first letter.
HEADER = re.compile(f"{re.escape(_HEADER_TEXT)}|Exception Group {re.escape(_HEADER_TEXT)}")
_FRAME = re.compile(r'\s+File "(?P<file>[^"]*)", line \d+, in (?P<function>.+)')
_FILE_LINE = re.compile(r'\s*File "[^"]*", line \d+')
_LOG_LEVEL = re.compile(r"(?:ERROR|CRITICAL|WARNING):")
# The margin that Python draws to the left of an exception group: "  | " or "  + ".
_GROUP_MARGIN = re.compile(r"^ +[|+] ")
# A line before an inner exception: "Caused by:", or "+---- 1 ----" before a member of a group.
_INNER_FOLLOWS = re.compile(r"Caused by:$| *\+(?:-\+)?-{4,} \d+ -{4}")
# The start of a line that Python prints between an exception and the exception that was raised after it.
_OUTER_FOLLOWS = ("The above exception was the direct cause of", "During handling of the above exception")
# The last line of a traceback that an exception's message quotes: an empty line, triple quotes, or the "+----" that
# closes an exception group.
_END_OF_QUOTE = re.compile(r'|"""| +\+-+')
# The line that replaces the middle of a long text: "… (truncated, 70,000 characters) …".
_TRUNCATED_MIDDLE = re.compile(r"… \((?:cut|truncated), [\d,]+ characters\) …")
_MARKERS = ("Traceback (", 'File "', "… (", *_OUTER_FOLLOWS)
"""Signs that a text may contain a traceback. `trim_to_outermost` uses them to return other texts quickly."""

# Since Python 3.12 (PEP 709), most comprehensions have no frame.
_COMPREHENSIONS = frozenset({"<listcomp>", "<setcomp>", "<dictcomp>", "<genexpr>"})


class Frame(NamedTuple):
    """A traceback entry."""

    file: str
    function: str
    source: list[str]


def parse(lines: Sequence[str]) -> list[ParsedException]:
    """Return the exception chain, or an empty list if the lines contain no Python traceback."""
    return parse_chain(lines) if any(_HEADER_TEXT in line for line in lines) else []


def parse_chain(lines: Sequence[str]) -> list[ParsedException]:
    """Parse lines into a chain of exceptions, outermost first.

    The result always has at least one exception, even if the lines contain no traceback. If there is text above the
    first "Traceback" header, its first line is read as a summary of the outermost exception.
    """
    # Drop the lines on either side of a truncation marker, which may be incomplete. The first line is always kept.
    markers = {index for index, line in enumerate(lines) if _TRUNCATED_MIDDLE.fullmatch(line)}
    has_group = any("Exception Group Traceback" in line for line in lines)  # Otherwise, "+" and "|" are operators.
    lines = [
        _GROUP_MARGIN.sub("", line) if has_group else line
        for index, line in enumerate(lines)
        if index == 0 or markers.isdisjoint((index - 1, index + 1))
    ]
    start = next((index for index, line in enumerate(lines) if HEADER.match(line)), len(lines))
    # Without a header, the first line is the summary, and only the other lines can hold stacks.
    stacks = _read_stacks(lines[start:] if start < len(lines) else lines[1:])
    application_path = find_application_path(
        [(file, function, "".join(source)) for _, frames in stacks for file, function, source in frames]
    )
    chain = [_add_application_frames(exception, frames, application_path) for exception, frames in stacks]
    if start == 0:  # The text begins with the header, so it has no summary.
        return chain or [ParsedException(message=_first_nonblank(lines[1:]))]

    # There is text above the traceback. In the Deadletters format, it repeats the outermost exception with a longer
    # message, so the two are merged if their type and code agree.
    details = list(takewhile(lambda line: not _INNER_FOLLOWS.match(line), lines[1:start]))
    summary = replace(parse_exception_line(lines[0], expect_type=bool(chain)), details=details)
    if not summary.message.strip():
        summary = replace(summary, message=_first_nonblank(lines[1:start]))
    if chain and (chain[0].type, chain[0].code) == (summary.type, summary.code):
        return [replace(summary, frames=chain[0].frames, source=chain[0].source), *chain[1:]]
    if chain and not summary.type:  # The text above names no exception. It may be a log message.
        return chain
    return [summary, *chain]  # The summary is a separate exception, or the only one.


def remove_retry_wrappers(chain: Sequence[ParsedException]) -> list[ParsedException]:
    """Remove retry wrappers, such as `RetryError`, from the start of a chain, so that the real error comes first.

    If the real error has no application frames, it gets the frames of its wrapper.
    """
    error = chain[0]
    index = 1
    while index < len(chain) and chain[index].type and RETRY_WRAPPER.fullmatch(error.type):
        cause = chain[index]
        error = cause if cause.frames else replace(cause, frames=error.frames, source=error.source)
        index += 1
    return [error, *chain[index:]]


def starts_with_summary(text: str) -> bool:
    """Return True if a text is in the Deadletters format: a summary line, and a traceback that repeats that line."""
    first_line, _, rest = text.partition("\n")
    return _HEADER_TEXT in rest and _HEADER_TEXT not in first_line and f"\n{first_line[:200]}" in rest


def trim_to_outermost(text: str) -> str:
    """Return the part of a traceback in Python's own format that describes the exception that was raised last.

    Log prefixes are removed. A text in the Deadletters format, or in no Python format, is returned unchanged.
    """
    is_other_format = text[:1].strip() and not any(marker in text for marker in _MARKERS)
    if is_other_format or starts_with_summary(text):
        return text
    lines = _find_last_section(_remove_margin(text.split("\n")))
    # `parse_chain` will drop the line before a truncation marker, which may be incomplete. A "Type: message"
    # line is useful even then. Protect it by inserting a blank line, which is dropped in its place.
    for index, (previous_line, line) in enumerate(pairwise(lines), 1):
        if _TRUNCATED_MIDDLE.fullmatch(line) and not previous_line.startswith(" ") and ": " in previous_line:
            lines.insert(index, "")
            break
    # Drop a log message, such as "ERROR:root:Task failed", that is printed above the traceback.
    if _LOG_LEVEL.match(lines[0]) and any(map(HEADER.search, lines)):
        lines = list(dropwhile(lambda line: not HEADER.search(line), lines))
    if header := HEADER.search(lines[0]):
        lines[0] = header[0]  # Drop any log prefix before the header.
    elif _FILE_LINE.match(lines[0]):  # A SyntaxError can be printed without a header.
        lines[:1] = ["Traceback (most recent call last):", f"  {lines[0].lstrip()}"]
    return "\n".join(lines)


def _remove_margin(lines: list[str]) -> list[str]:
    """Remove a traceback's indentation or log prefix from every line.

    The prefix is the text before "Traceback (most recent call last):". If the next line lacks that prefix, the lines
    are returned unchanged.
    """
    for line, next_line in pairwise(lines):
        if header := HEADER.search(line):
            margin = line[: header.start()].removesuffix("  + ")
            return [text.removeprefix(margin) for text in lines] if next_line.startswith(margin) else lines
    return lines


def _find_last_section(lines: list[str]) -> list[str]:
    """Return the lines of the last exception that Python has printed in a chain.

    The members of an exception group are left out. So is a *quoted* traceback: one that is part of the exception's
    message, such as the traceback of another process.
    """
    # The latest exception is in `lines[start:end]`. `end` stays None until a quoted traceback or a group member begins.
    # `has_header` is True once the exception's own "Traceback" header has been read.
    start, end, has_header = 0, None, False
    for index, line in enumerate(lines):
        # A line such as "During handling of…" starts the next exception, but not if it is part of a quoted traceback.
        # To see whether the quote has ended, look two lines back, past the blank line that Python prints.
        if line.startswith(_OUTER_FOLLOWS) and (end is None or _END_OF_QUOTE.fullmatch(lines[index - 2])):
            start, end, has_header = index + 1, None, False
        elif end is None and has_header and (HEADER.match(line) or _INNER_FOLLOWS.match(line)):
            end = index  # A second header starts a quoted traceback, and `_INNER_FOLLOWS` an inner exception.
        elif HEADER.search(line):
            has_header = True
    return list(dropwhile(lambda line: not line.strip(), lines[start:end])) or lines


# complexipy: ignore (a parser with one branch per kind of line)
def _read_stacks(lines: Iterable[str]) -> list[tuple[ParsedException, list[Frame]]]:  # noqa: C901 - one branch per kind of line
    """Return each exception with all of its frames, outermost exception first.

    The lines of an exception come in this order: a header, its frames with their source code, a "Type: message" line,
    and any further lines of the message.
    """
    # Lines such as "During handling of…" divide the text into sections. Two opposite orders apply:
    # - Among the sections, the outermost comes last, so they are reversed at the end.
    # - Within a section, the outermost exception comes first. Its group members or "Caused by:" exceptions follow.
    sections: list[list[tuple[ParsedException, list[Frame]]]] = [[]]
    frames: list[Frame] | None = None  # The frames of the stack that is being read, or None between stacks.
    # The further lines of the latest message. Its exception holds this same list, and so gets the lines appended later.
    details: list[str] = []
    after_truncation = False  # True from a truncation marker until the next header or "Type: message" line.
    for line in lines:
        if HEADER.match(line):
            frames, after_truncation = [], False
        elif line.startswith(_OUTER_FOLLOWS):
            sections.append([])
        elif _TRUNCATED_MIDDLE.fullmatch(line):
            frames, after_truncation = None, True
        elif match := _FRAME.match(line):
            if frames is None and after_truncation:  # The header of this stack was cut off.
                frames = []
            if frames is not None:
                frames.append(Frame(match["file"], match["function"].strip(), []))
        elif _INNER_FOLLOWS.match(line):
            frames = []
        elif frames and line.startswith("    "):  # The source code of the latest frame.
            frames[-1].source.append(line)
        elif frames is not None and line.strip() and not line.startswith(("  ", "… (")):
            # This is the "Type: message" line that ends a stack.
            details = []
            # Keep an exception with a truncated stack only if it is the outermost of its section. An inner one is
            # skipped, because its remaining frames would vary with the length of the messages.
            if not after_truncation or not sections[-1]:
                exception = replace(parse_exception_line(line, expect_type=True), details=details)
                sections[-1].append((exception, frames))
            frames, after_truncation = None, False
        elif frames is None and not after_truncation:  # A further line of the latest message.
            details.append(line)
    return [stack for section in reversed(sections) for stack in section]


def _add_application_frames(
    exception: ParsedException, frames: Sequence[Frame], application_path: str
) -> ParsedException:
    """Return the exception with its application frames, and with the source code of the innermost of those frames.

    Each frame is written as "directory/file:function".
    """
    frames = [frame for frame in reversed(frames) if is_application_file(frame.file, application_path)]
    names = (
        f"{'/'.join(split_path(file)[-2:])}:{function.rpartition('<locals>.')[2]}"
        for file, function, _ in frames
        if function not in _COMPREHENSIONS
    )
    if not frames:
        return exception
    return with_frames(replace(exception, source="\n".join(frames[0].source)), names, MAX_FRAMES)


def _first_nonblank(lines: Iterable[str]) -> str:
    return next((line.strip() for line in lines if line.strip()), "")
