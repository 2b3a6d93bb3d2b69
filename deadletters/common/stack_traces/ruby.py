"""Parse Ruby backtraces: `Exception#full_message`, or a "Class: message" line followed by `backtrace`."""

import re
from collections.abc import Sequence

from deadletters.common.stack_traces.base import ParsedException, parse_exception_line, split_path, with_frames

# /app/billing.rb:42:in `charge': card declined (Billing::Declined)
#     from /app/job.rb:7:in 'Job#perform'
_FRAME = re.compile(
    r"\s*+(?:from )?(?P<file><internal:[^>]+>|(?:[A-Za-z]:)?[^:]+):\d+:in [`'](?P<label>[^']+)'(?:: (?P<error>.*))?"
)
# "card declined (Billing::Declined)"
_TRAILING_CLASS = re.compile(r"(?P<message>.*) \((?P<type>[A-Z][\w:]*)\)")
# "Billing::Declined (card declined):"
_RAILS_HEADER = re.compile(r"(?P<type>[A-Z][\w:]*) \((?P<message>.*)\):")
# Gems, Ruby itself, scripts in bin/, and Rails' short paths such as "activejob (7.1.0) lib/job.rb".
_LIBRARY_PATH = re.compile(r"/gems/|/lib/ruby/|^<internal:|^[\w-]+ \(\d|(?:^|/)bin/")


def parse(lines: Sequence[str]) -> list[ParsedException]:
    """Return the innermost `cause`, which Ruby prints last, or the only exception."""
    if not any(map(_FRAME.match, lines)):
        return []
    header = lines[0]
    # The application frames of each exception, outermost exception first.
    stacks: list[list[str]] = [[]]
    for line in lines:
        if line.startswith("Caused by: "):
            header = line.removeprefix("Caused by: ")
            stacks.append([])
        elif match := _FRAME.match(line):
            if match["error"]:  # `full_message` prints each exception on the line of its first frame.
                header = match["error"]
                stacks.append([])
            if not _LIBRARY_PATH.search(match["file"]):
                # Remove "block in" and "rescue in", and the class name that Ruby 3.4 added.
                method = re.split(r" in |[#.]", match["label"])[-1]
                stacks[-1].append(f"{split_path(match['file'])[-1]}:{method}")
    if match := _RAILS_HEADER.fullmatch(header) or _TRAILING_CLASS.fullmatch(header):
        root_cause = ParsedException(type=match["type"], message=match["message"])
    else:
        root_cause = parse_exception_line(header)
    return [with_frames(root_cause, (frame for stack in reversed(stacks) for frame in stack))]
