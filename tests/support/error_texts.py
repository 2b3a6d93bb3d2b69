"""Build error texts for the tests of fingerprints, the hashes that decide which group a letter belongs to.

The texts have the format in which a queue worker stores a Python exception. The functions here take each traceback
frame as a string of the form "file:function".
"""

from typing import Any

from deadletters.common.failures.failure import attribution
from deadletters.contents.errors.fingerprints import Fingerprint, compute_fingerprint

HEADER = "Traceback (most recent call last):"
DRAINER_FRAME = "/srv/v/lib/python3.11/site-packages/queues/drainer/execute.py:call"
HANDLER_FRAME = "/opt/app-1/shop/handlers.py:charge"
LIBRARY_FRAME = "/srv/v/lib/python3.11/site-packages/httpx/_client.py:send"
STDLIB_FRAME = "/usr/lib/python3.11/json/decoder.py:decode"
BASE = ("ValueError: no", DRAINER_FRAME, HANDLER_FRAME, "/opt/app-1/shop/orders.py:load")
"""The exception line and frames of a typical error."""


def get_fingerprint(error_text: str | None, **options: Any) -> Fingerprint:
    """Return the fingerprint of an error text. `options` are passed to `compute_fingerprint`."""
    return compute_fingerprint(error_text, **{"cause": "budget_spent", "reason": 5} | options)


def get_hash(error_text: str) -> str:
    return get_fingerprint(error_text).value


def format_exception(exception_line: str, *frames: str, first_line: int = 10) -> str:
    """Return the traceback of a single exception, or only `exception_line` if there are no frames.

    `first_line` is the line number of the first frame. The line numbers of the other frames are derived from it.
    """
    lines = [HEADER] if frames else []
    for index, frame in enumerate(frames):
        file, _, function = frame.rpartition(":")
        lines += [f'  File "{file}", line {first_line + 7 * index}, in {function}', "    call(0)", "    ~~~~^^"]
    return "\n".join([*lines, exception_line])


def format_error(exception_line: str, *frames: str, causes: tuple[str, ...] = (), first_line: int = 10) -> str:
    """Return a complete error text: the exception line, its traceback and the tracebacks of its causes."""
    chain = [format_exception(exception_line, *frames, first_line=first_line), *causes]
    return f"{exception_line}\n" + "\n\nCaused by:\n".join(chain)


def capture_error(source: str, file: str, *, blank_lines: int = 0, **variables: Any) -> str:
    """Execute source code as if it were in `file`, and return the error text of the exception that it raises."""
    code = compile("\n" * blank_lines + source, file, "exec")
    try:
        exec(code, {"__name__": "shop.handlers", **variables})
    except Exception as exc:
        return attribution(exc).text
    raise AssertionError("The source did not raise an exception.")
