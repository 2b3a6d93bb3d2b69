"""Split an error text for display: outermost exception first, with library frames marked for collapsing.

Three formats are understood:

- Python's own, which prints the outermost exception last.
- The format of the built-in queues, whose drainer stores the outermost exception first.
- Java's.

Any other text is returned as a plain message.
This module is only for display. Fingerprints use the parsers in `common.stack_traces`.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from itertools import groupby, pairwise
from operator import itemgetter

from deadletters.common.diagnostics.stored import Frame
from deadletters.common.failures.frames import find_application_path, is_application_file
from deadletters.common.stack_traces import java
from deadletters.common.text import remove_colours

# The "  | " or "  + " that Python prints before each line of an exception group.
_GROUP_MARGIN = re.compile(r"^ *(?:[|+] ?)+")
# Python's `File "/app/shop.py", line 12, in charge`.
_FRAME = re.compile(r'\s*File "(?P<file>[^"]+)", line (?P<line>\d+)(?:, in (?P<function>.+))?')
_BEFORE_FRAME = re.compile(r'\n(?=  File ")')
_COLOURED_FRAME = re.compile(r"File (?:\x1b|\\x1b)\[")
# Node's "at f (/a.js:1:2)", .NET's "at F() in /a.cs:line 1", Ruby's "from /a.rb:1:in" and Go's "/a.go:1".
_OTHER_FRAME = re.compile(
    r"\s*(?:at (?:.*\) in |.*\(|async )?|from )?(?:file://)?(?P<file>(?:[A-Za-z]:)?[^\s():]+):(?:line )?(?P<line>\d+)"
)
_OTHER_LIBRARY_PATH = re.compile(r"[\\/](?:node_modules|vendor|gems|pkg[\\/]mod)[\\/]")
_MAX_FRAME_LENGTH = 1_000
_HEADER = re.compile(r"(?:Exception Group )?Traceback \(most recent call last\):$")
_REPEATED_FRAME = re.compile(r"\s*\[Previous line repeated \d+ more times?\]$")
# "... 12 more", with which Java abbreviates the frames that a cause shares with the outer exception.
_SHARED_JAVA_FRAMES = re.compile(r"\s*\.\.\. \d+ (?:more|common frames omitted)$")
_JAVA_CAUSE = "Caused by: "
# "+---------------- 2 ----------------", which precedes each member of an exception group.
_GROUP_MEMBER = re.compile(r"\+(?:-\+)?-{10,} (?:\d+|\.\.\.) -{10,}$")


class Relation(StrEnum):
    """How an exception relates to the one displayed above it."""

    NONE = ""
    CAUSE = "cause"  # `__cause__`
    CONTEXT = "context"  # `__context__`
    MEMBER = "member"  # A member of an exception group.
    INNER = "inner"  # Any of the above: the drainer does not record which.


class PartKind(StrEnum):
    """The role of consecutive lines in a traceback."""

    MESSAGE = "message"  # The first line of an exception's message.
    IN_APP = "in-app"  # Frames of the application's own code.
    LIBRARY = "library"
    TEXT = "text"  # Any other lines.
    HEADER = "header"  # "Traceback (most recent call last):"
    REPEATED = "repeated"  # A copy of the message at the top of the text.
    SEPARATOR = "separator"  # The line between two chained exceptions.


_FRAME_KINDS = (PartKind.IN_APP, PartKind.LIBRARY)
_HEADING_KINDS = (PartKind.SEPARATOR, PartKind.HEADER)
_SEPARATORS = {
    "The above exception was the direct cause of the following exception:": Relation.CAUSE,
    "During handling of the above exception, another exception occurred:": Relation.CONTEXT,
    "Caused by:": Relation.INNER,
}


@dataclass(frozen=True, kw_only=True)
class TracebackPart:
    """Consecutive lines of one kind, and the number of frames in them. `last_frame` has that frame's variables."""

    kind: PartKind
    text: str
    frames: int = 0
    last_frame: Frame | None = None


@dataclass(kw_only=True)
class ChainedException:
    """One exception in a chain."""

    relation: Relation
    parts: list[TracebackPart]

    @property
    def is_repeated(self) -> bool:
        """True if this exception has no frames, and only repeats the message at the top of the error text.

        This happens when a handler wraps an exception in `Terminal`, which dead-letters a message without retries.
        """
        return all(part.kind in (*_HEADING_KINDS, PartKind.REPEATED) for part in self.parts)


@dataclass
class _Block:
    """A frame with its source lines, or any other single line."""

    kind: PartKind
    lines: list[str]


def split_traceback(text: str, in_app_paths: Sequence[str] = ()) -> list[ChainedException]:
    """Split an error text into its chained exceptions, outermost first.

    Every non-blank line is preserved. Only Java's "Caused by: " prefix is removed, because `relation` records it.
    A traceback that Python has printed in a terminal loses its colour codes.

    Args:
        text: The error text.
        in_app_paths: Path prefixes that count as application code even inside a library directory.
    """
    if _COLOURED_FRAME.search(text):
        text = remove_colours(text)
    lines = text.split("\n")
    start = next((index for index, line in enumerate(lines) if _HEADER.match(_GROUP_MARGIN.sub("", line))), len(lines))
    if start == len(lines) and any(map(java.FRAME.match, lines)):
        return _split_java(lines)
    # The drainer writes the exception's message above the first "Traceback" header. Python writes nothing there.
    summary = "\n".join(lines[:start]).strip()
    frames = [
        (frame["file"], frame["function"] or "", source)
        for line, source in pairwise(lines)
        if (frame := _FRAME.match(_GROUP_MARGIN.sub("", line)))
    ]
    # An application that is installed in site-packages would look like a library, so find its directory.
    if application_path := find_application_path(frames):
        in_app_paths = [*in_app_paths, application_path]

    # Collect the exceptions, each as (relation, lines), in sections. The sections are later reversed, to put the
    # outermost exception first. There are two kinds of separator line:
    # - Python's "The above exception was…" and "During handling…" precede an outer exception, and start a new section.
    # - The other separators precede an inner exception, which is appended to the current section.
    sections: list[list[tuple[Relation, list[str]]]] = [[(Relation.NONE, [])]]
    for line in lines[start:]:
        relation = _parse_separator(line)
        if relation is Relation.CAUSE or relation is Relation.CONTEXT:
            # The separator says how the previous section's first exception relates to the outer one that follows.
            _, inner_lines = sections[-1][0]
            sections[-1][0] = (relation, inner_lines)
            sections.append([(Relation.NONE, [])])
        elif relation is not None:
            sections[-1].append((relation, []))
        _, current_lines = sections[-1][-1]
        current_lines.append(line)

    chain = [
        ChainedException(relation=relation, parts=_split_exception(exception_lines, summary, in_app_paths))
        for section in reversed(sections)
        for relation, exception_lines in section
    ]
    # Show the text above the traceback at the start of the outermost exception.
    chain[0].parts[:0] = _split_message(lines[:start])
    return chain


def place_frames(chain: Sequence[ChainedException], frames: Sequence[Frame]) -> None:
    """End a part of the traceback after each of `frames`, so that a page can show the frame's variables there.

    `frames` are innermost first. A frame that the traceback lacks, as after a cut, is added at the end, unless it only
    repeats another frame of a recursion.
    """
    unplaced = list(frames)
    for exception in reversed(chain):
        parts: list[TracebackPart] = []
        for part in reversed(exception.parts):
            parts[:0] = _split_at_frames(part, unplaced) if part.kind is PartKind.IN_APP and unplaced else [part]
        exception.parts = parts
    shown = {part.last_frame.heading for exception in chain for part in exception.parts if part.last_frame}
    missing = [frame for frame in reversed(unplaced) if frame.heading not in shown]
    chain[-1].parts += [TracebackPart(kind=PartKind.TEXT, text=frame.heading, last_frame=frame) for frame in missing]


def _split_at_frames(part: TracebackPart, unplaced: list[Frame]) -> list[TracebackPart]:
    """Split consecutive frames of the application, and remove those that are found from `unplaced`."""
    parts: list[TracebackPart] = []
    for text in reversed(_BEFORE_FRAME.split(part.text)):
        frame = next((frame for frame in unplaced if frame.heading == text.partition("\n")[0]), None)
        if frame:
            unplaced.remove(frame)
        if frame or not parts:
            parts.insert(0, TracebackPart(kind=part.kind, text=text, frames=1, last_frame=frame))
        else:
            parts[0] = replace(parts[0], text=f"{text}\n{parts[0].text}", frames=parts[0].frames + 1)
    return parts


def parse_application_frame(text: str, in_app_paths: Sequence[str] = ()) -> tuple[str, str] | None:
    """Return `(file, line number)` if `text` is a stack trace line for an application frame, or else None."""
    if len(text) > _MAX_FRAME_LENGTH:
        return None
    if not (frame := _FRAME.match(_GROUP_MARGIN.sub("", text))):
        frame = _OTHER_FRAME.match(text)
        if not frame or _OTHER_LIBRARY_PATH.search(frame["file"]):
            return None
    return (frame["file"], frame["line"]) if _is_in_app(frame["file"], in_app_paths) else None


def _is_in_app(file: str, in_app_paths: Sequence[str]) -> bool:
    return file.startswith(tuple(in_app_paths)) or is_application_file(file)


def _parse_separator(line: str) -> Relation | None:
    return Relation.MEMBER if _GROUP_MEMBER.match(line.strip()) else _SEPARATORS.get(line.strip())


def _split_exception(lines: Sequence[str], summary: str, in_app_paths: Sequence[str]) -> list[TracebackPart]:
    """Split the lines of one exception into its headings, frames and message.

    `summary` is the text above the traceback. A message that repeats it is marked as `PartKind.REPEATED`.
    """
    blocks = _classify_lines(lines, in_app_paths)
    frames = [block for block in blocks if block.kind in _FRAME_KINDS]
    if frames and all(frame.kind is not PartKind.IN_APP for frame in frames):
        frames[-1].kind = PartKind.IN_APP  # Without any application frame, show the frame that raised.
    # The message is the plain text after the last frame or heading.
    message_start = max((index + 1 for index, block in enumerate(blocks) if block.kind is not PartKind.TEXT), default=0)

    parts = []
    for kind, run in groupby(blocks[:message_start], key=lambda block: block.kind):
        texts = ["\n".join(block.lines) for block in run]
        frame_count = len(texts) if kind in _FRAME_KINDS else 0
        parts.append(TracebackPart(kind=kind, text="\n".join(texts), frames=frame_count))

    message_lines = [line for block in blocks[message_start:] for line in block.lines]
    message = "\n".join(message_lines)
    if summary and message.strip() == summary:
        parts.append(TracebackPart(kind=PartKind.REPEATED, text=message))
    # The message repeats the summary, and then has further lines.
    elif summary and message.startswith(summary) and message.startswith("\n", len(summary)):
        parts.append(TracebackPart(kind=PartKind.REPEATED, text=summary))
        parts.append(TracebackPart(kind=PartKind.TEXT, text=message[len(summary) + 1 :]))
    else:
        parts += _split_message(message_lines)
    return [part for part in parts if part.text or part.kind is not PartKind.TEXT]


def _classify_lines(lines: Sequence[str], in_app_paths: Sequence[str]) -> list[_Block]:
    """Return one block per frame, including its source lines, and one per other line."""
    blocks: list[_Block] = []
    # Strip margins only in an exception group. Elsewhere, a leading "+" or "|" is an operator in the source code.
    has_margin = any(map(_GROUP_MARGIN.match, lines[:3]))
    for line in lines:
        content = _GROUP_MARGIN.sub("", line) if has_margin else line
        if frame := _FRAME.match(content):
            in_app = _is_in_app(frame["file"], in_app_paths)
            blocks.append(_Block(PartKind.IN_APP if in_app else PartKind.LIBRARY, [line]))
        elif blocks and _continues_frame(blocks[-1], content):
            blocks[-1].lines.append(line)
        elif _HEADER.match(content):
            blocks.append(_Block(PartKind.HEADER, [line]))
        elif _parse_separator(line):
            blocks.append(_Block(PartKind.SEPARATOR, [line]))
        else:
            blocks.append(_Block(PartKind.TEXT, [line]))
    return blocks


def _continues_frame(block: _Block, content: str) -> bool:
    """Return True if `block` is a frame and the line `content` belongs to it, as source code or a repeat count."""
    return block.kind in _FRAME_KINDS and (content.startswith("    ") or bool(_REPEATED_FRAME.match(content)))


def _split_java(lines: Sequence[str]) -> list[ChainedException]:
    """Split the output of `Throwable.printStackTrace`. Suppressed exceptions are not split off."""
    sections: list[list[str]] = [[]]
    for line in lines:
        if sections[-1] and line.startswith(_JAVA_CAUSE):
            sections.append([line.removeprefix(_JAVA_CAUSE)])
        else:
            sections[-1].append(line)

    chain: list[ChainedException] = []
    for section in sections:
        parts = _split_java_exception(section, is_root_cause=section is sections[-1])
        chain.append(ChainedException(relation=Relation.INNER if chain else Relation.NONE, parts=parts))
    return chain


def _split_java_exception(lines: Sequence[str], *, is_root_cause: bool) -> list[TracebackPart]:
    """Split the lines of one Java exception into its message and frames."""
    start = next((index for index, line in enumerate(lines) if java.FRAME.match(line)), len(lines))
    frames = lines[start:]
    kinds = list(map(_classify_java_line, frames))
    if kinds and is_root_cause and PartKind.IN_APP not in kinds:
        kinds[0] = PartKind.IN_APP  # Without any application frame, show the frame that threw the root cause.
    parts = _split_message(lines[:start])
    for kind, run in groupby(zip(kinds, frames, strict=True), key=itemgetter(0)):
        texts = [line for _, line in run]
        count = sum(1 for line in texts if java.FRAME.match(line))
        parts.append(TracebackPart(kind=kind if count else PartKind.TEXT, text="\n".join(texts), frames=count))
    return parts


def _classify_java_line(line: str) -> PartKind:
    if java.find_application_method(line):
        return PartKind.IN_APP
    return PartKind.LIBRARY if java.FRAME.match(line) or _SHARED_JAVA_FRAMES.match(line) else PartKind.TEXT


def _split_message(lines: Sequence[str]) -> list[TracebackPart]:
    """Separate the first line of a message from its remaining lines and notes."""
    parts = [TracebackPart(kind=PartKind.MESSAGE, text=lines[0])] if lines else []
    if len(lines) > 1:
        parts.append(TracebackPart(kind=PartKind.TEXT, text="\n".join(lines[1:])))
    return parts
