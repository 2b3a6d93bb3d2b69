"""Parse Python tracebacks, as printed by Python (outermost exception last) or stored by the drainer (first)."""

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
# With an optional prefix instead of two alternatives, a search could not skip ahead to the first letter.
HEADER = re.compile(f"{re.escape(_HEADER_TEXT)}|Exception Group {re.escape(_HEADER_TEXT)}")
_FRAME = re.compile(r'\s+File "(?P<file>[^"]*)", line \d+, in (?P<function>.+)')
_FILE_LINE = re.compile(r'\s*File "[^"]*", line \d+')
_LOG_LEVEL = re.compile(r"(?:ERROR|CRITICAL|WARNING):")
_GROUP_MARGIN = re.compile(r"^ +[|+] ")
_INNER_FOLLOWS = re.compile(r"Caused by:$| *\+(?:-\+)?-{4,} \d+ -{4}")
_OUTER_FOLLOWS = ("The above exception was the direct cause of", "During handling of the above exception")
# A quoted traceback ends with its own line break or with quotes, and the members of a group end with a rule.
_END_OF_QUOTE = re.compile(r'|"""| +\+-+')
_TRUNCATED_MIDDLE = re.compile(r"… \((?:cut|truncated), [\d,]+ characters\) …")
_MARKERS = ("Traceback (", 'File "', "… (", *_OUTER_FOLLOWS)
"""`trim_to_outermost` has nothing to do in a text without these, except to remove blank lines at its start."""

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
    """Return at least one exception, outermost first. The lines need not contain a traceback."""
    # The lines on either side of a truncation marker may be incomplete.
    markers = {index for index, line in enumerate(lines) if _TRUNCATED_MIDDLE.fullmatch(line)}
    has_group = any("Exception Group Traceback" in line for line in lines)  # Otherwise, "+" and "|" are operators.
    lines = [
        _GROUP_MARGIN.sub("", line) if has_group else line
        for index, line in enumerate(lines)
        if index == 0 or markers.isdisjoint((index - 1, index + 1))
    ]
    start = next((index for index, line in enumerate(lines) if HEADER.match(line)), len(lines))
    stacks = _read_stacks(lines[start:] if start < len(lines) else lines[1:])
    application_path = find_application_path(
        [(file, function, "".join(source)) for _, frames in stacks for file, function, source in frames]
    )
    chain = [_add_application_frames(exception, frames, application_path) for exception, frames in stacks]
    if start == 0:
        return chain or [ParsedException(message=_first_nonblank(lines[1:]))]

    # The drainer repeats the outermost exception above the traceback, with a longer message.
    details = list(takewhile(lambda line: not _INNER_FOLLOWS.match(line), lines[1:start]))
    summary = replace(parse_exception_line(lines[0], expect_type=bool(chain)), details=details)
    if not summary.message.strip():
        summary = replace(summary, message=_first_nonblank(lines[1:start]))
    if chain and (chain[0].type, chain[0].code) == (summary.type, summary.code):
        return [replace(summary, frames=chain[0].frames, source=chain[0].source), *chain[1:]]
    if chain and not summary.type:
        return chain
    return [summary, *chain]


def remove_retry_wrappers(chain: Sequence[ParsedException]) -> list[ParsedException]:
    """Return a chain from its real error on. If that has no application frames, it gets those of its wrapper."""
    error = chain[0]
    index = 1
    while index < len(chain) and chain[index].type and RETRY_WRAPPER.fullmatch(error.type):
        cause = chain[index]
        error = cause if cause.frames else replace(cause, frames=error.frames, source=error.source)
        index += 1
    return [error, *chain[index:]]


def starts_with_summary(text: str) -> bool:
    """Return True for the drainer's format, whose first line is repeated in the traceback."""
    first_line, _, rest = text.partition("\n")
    return _HEADER_TEXT in rest and _HEADER_TEXT not in first_line and f"\n{first_line[:200]}" in rest


def trim_to_outermost(text: str) -> str:
    """Keep only the exception that was raised last, in a text that Python has printed."""
    is_other_format = text[:1].strip() and not any(marker in text for marker in _MARKERS)
    if is_other_format or starts_with_summary(text):
        return text
    lines = _find_last_section(_remove_margin(text.split("\n")))
    # `parse_chain` ignores the line before a truncation marker, but the start of an exception's line is enough here.
    for index, (previous_line, line) in enumerate(pairwise(lines), 1):
        if _TRUNCATED_MIDDLE.fullmatch(line) and not previous_line.startswith(" ") and ": " in previous_line:
            lines.insert(index, "")
            break
    if _LOG_LEVEL.match(lines[0]) and any(map(HEADER.search, lines)):
        lines = list(dropwhile(lambda line: not HEADER.search(line), lines))
    if header := HEADER.search(lines[0]):
        lines[0] = header[0]  # It can follow a log prefix.
    elif _FILE_LINE.match(lines[0]):  # A SyntaxError can be printed without a header.
        lines[:1] = ["Traceback (most recent call last):", f"  {lines[0].lstrip()}"]
    return "\n".join(lines)


def _remove_margin(lines: list[str]) -> list[str]:
    """Remove the indentation or log prefix, if every line of a traceback has the same."""
    for line, next_line in pairwise(lines):
        if header := HEADER.search(line):
            margin = line[: header.start()].removesuffix("  + ")
            return [text.removeprefix(margin) for text in lines] if next_line.startswith(margin) else lines
    return lines


def _find_last_section(lines: list[str]) -> list[str]:
    """Return the lines of a chain's last exception, without group members or a traceback that its message quotes."""
    start, end, has_header = 0, None, False
    for index, line in enumerate(lines):
        # The separators of a quoted traceback do not count.
        if line.startswith(_OUTER_FOLLOWS) and (end is None or _END_OF_QUOTE.fullmatch(lines[index - 2])):
            start, end, has_header = index + 1, None, False
        elif end is None and has_header and (HEADER.match(line) or _INNER_FOLLOWS.match(line)):
            end = index
        elif HEADER.search(line):
            has_header = True
    return list(dropwhile(lambda line: not line.strip(), lines[start:end])) or lines


# complexipy: ignore (a parser with one branch per kind of line)
def _read_stacks(lines: Iterable[str]) -> list[tuple[ParsedException, list[Frame]]]:  # noqa: C901 - one branch per kind of line
    """Return each exception with all of its frames, outermost exception first."""
    sections: list[list[tuple[ParsedException, list[Frame]]]] = [[]]
    frames: list[Frame] | None = None  # None while no exception line is expected.
    details: list[str] = []
    after_truncation = False
    for line in lines:
        if HEADER.match(line):
            frames, after_truncation = [], False
        elif line.startswith(_OUTER_FOLLOWS):
            sections.append([])
        elif _TRUNCATED_MIDDLE.fullmatch(line):
            frames, after_truncation = None, True
        elif match := _FRAME.match(line):
            if frames is None and after_truncation:
                frames = []
            if frames is not None:
                frames.append(Frame(match["file"], match["function"].strip(), []))
        elif _INNER_FOLLOWS.match(line):
            frames = []
        elif frames and line.startswith("    "):
            frames[-1].source.append(line)
        elif frames is not None and line.strip() and not line.startswith(("  ", "… (")):
            # Ignore the partial stack of an inner exception: how much of it survives depends on message lengths.
            details = []
            if not after_truncation or not sections[-1]:
                exception = replace(parse_exception_line(line, expect_type=True), details=details)
                sections[-1].append((exception, frames))
            frames, after_truncation = None, False
        elif frames is None and not after_truncation:
            details.append(line)
    return [stack for section in reversed(sections) for stack in section]


def _add_application_frames(
    exception: ParsedException, frames: Sequence[Frame], application_path: str
) -> ParsedException:
    """Add "directory/file:function" for each application frame, and the source of the innermost one."""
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
