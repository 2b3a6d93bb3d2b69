"""Parse Go panics, `debug.Stack` output and errors printed with a stack by `%+v`."""

import re
from collections.abc import Sequence
from itertools import pairwise

from deadletters.common.stack_traces.base import ParsedException, with_frames

# A frame has two lines: "main.(*Billing).Charge(0xc000010000)" and "\t/src/billing.go:42 +0x1d".
_FILE_LINE = re.compile(r"\s++(?P<file>.+\.go):\d+(?: |$)")
_ARGUMENTS = re.compile(r"\([^()]*\)$")
# The suffix that the compiler gives to a closure, as in "main.Charge.func2.1".
_CLOSURE_NUMBER = re.compile(r"\.(?:func|gowrap)\d[\d.]*")
_DEPENDENCY_PATH = re.compile(r"/pkg/mod/|/vendor/|@v\d")
_STANDARD_LIBRARY = re.compile(
    r"(?:runtime|reflect|sync|syscall|testing|internal|net|os|io|bufio|bytes|strings|strconv|sort|slices|maps|fmt"
    r"|log|time|context|math|regexp|encoding|database|crypto|compress|text|html)[./]"
)
_PANIC = re.compile(r"(panic|fatal error): (.*)")
# Captures "index out of range" in "runtime error: index out of range [5] with length 3".
_RUNTIME_ERROR = re.compile(r"runtime error: ([a-z ]{1,64})")


def parse(lines: Sequence[str]) -> list[ParsedException]:
    """Return the error with the frames of the first goroutine, which is the one that failed."""
    frames: list[str] = []
    has_stack = False
    for call, line in pairwise(lines):
        if has_stack and call.startswith(("goroutine ", "created by ")):
            break
        if match := _FILE_LINE.match(line):
            has_stack = True
            function = _ARGUMENTS.sub("", call.strip())
            if function in ("panic", "runtime.gopanic"):
                frames.clear()  # The frames above belong to the deferred function that called recover().
            elif not (_STANDARD_LIBRARY.match(function) or _DEPENDENCY_PATH.search(match["file"])):
                frames.append(_CLOSURE_NUMBER.sub(".func", function))
    if not has_stack:
        return []
    panic_matches = (_PANIC.search(line) for line in lines)
    panic = next((match for match in panic_matches if match), None)
    kind, message = panic.groups() if panic else ("error", lines[0])
    # Go prints no error type, so the kind of runtime error serves as the code.
    runtime_error = _RUNTIME_ERROR.search(message)
    code = runtime_error[1].strip() if runtime_error else ""
    return [with_frames(ParsedException(type=kind, code=code, message=message), frames)]
