"""Parse Node.js stack traces in the formats of `error.stack` and `util.inspect`."""

import re
from collections.abc import Sequence
from dataclasses import replace

from deadletters.common.stack_traces.base import (
    ParsedException,
    find_exception,
    parse_exception_line,
    split_path,
    with_frames,
)

#     at async Billing.charge (/srv/app/billing.js:10:5)
#     at /srv/app/billing.js:10:5
_FRAME = re.compile(r"\s+at (?:async )?(?:(?P<function>[^(]+) \()?(?P<file>.+):\d+:\d+\)?(?: \{|,)?$")
# "  [cause]: Error: timeout" or "Caused by: Error: timeout"
_CAUSE = re.compile(r"\s*(?:\[cause\]|cause|[Cc]aused by): (.+)")
# "  code: 'ECONNREFUSED'"
_CODE = re.compile(r"\s+code: '(\w{1,64})'")
_LIBRARY_PATH = re.compile(r"^(?:node:|internal/|eval at )|node_modules[\\/]")
# The hash that a bundler adds to a file name, such as ".3f9a1c2b" in "main.3f9a1c2b.js".
_BUNDLE_HASH = re.compile(r"[.-](?=[A-Za-z_]{0,31}\d)\w{6,32}(?=\.[cm]?js$)")


def parse(lines: Sequence[str]) -> list[ParsedException]:
    """Return the innermost `cause`, or the only error."""
    start = next((index for index, line in enumerate(lines) if _FRAME.match(line)), None)
    if start is None:
        return []
    # An uncaught error starts with a source excerpt that is underlined with carets.
    excerpt_end = next((index + 1 for index in range(start) if lines[index].lstrip().startswith("^")), 0)
    root_cause = find_exception(lines[excerpt_end:start])
    # The application frames of each error, outermost error first.
    stacks: list[list[str]] = [[]]
    for line in lines[start:]:
        if (match := _CAUSE.match(line)) and (cause := parse_exception_line(match[1])).type:
            root_cause = cause
            stacks.append([])
        elif match := _CODE.match(line):
            root_cause = replace(root_cause, code=root_cause.code or match[1])
        elif (match := _FRAME.match(line)) and not _LIBRARY_PATH.search(match["file"]):
            # The directory is left out, because it is often named after the release and would change with each deploy.
            # An index file keeps its directory, as in "billing/index.js", because many files have that name.
            path = split_path(match["file"])
            is_index = path[-1].startswith("index.") and len(path) > 1 and path[-2].isalpha()
            file = _BUNDLE_HASH.sub("", "/".join(path[-2:]) if is_index else path[-1])
            function = (match["function"] or "<anonymous>").partition(" [as ")[0].removeprefix("Object.")
            stacks[-1].append(f"{file}:{function}")
    return [with_frames(root_cause, (frame for stack in reversed(stacks) for frame in stack))]
