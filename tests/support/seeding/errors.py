"""Sample errors and their tracebacks."""

from collections.abc import Sequence
from dataclasses import dataclass

from deadletters.common.failures.tracebacks import HEADER
from queues.core.outcomes import Cause, FailureReason

NUMBER_PLACEHOLDER = "{n}"
"""A placeholder in error texts. `letters.sql` replaces it with each letter's order number."""


@dataclass(frozen=True, kw_only=True)
class SampleError:
    """The failure that all letters of one sample group share. `error` is its text, or None if no text was recorded."""

    source: str
    message_type: str
    cause: Cause
    reason: FailureReason
    attempts: int
    error: str | None
    destination: str | None = None
    perspective: str | None = None
    is_external: bool = False
    """Whether to insert the letters without a fingerprint, like an external SQL client. The database computes one."""


def format_traceback(summary: str, frames: Sequence[tuple[str, str]], *, caused_by: str = "") -> str:
    """Return an error text in the format that workers record, from a summary line and `(file, function)` frames."""
    lines = [summary, HEADER]
    for file, function in frames:
        line_number = 20 + len(file) * len(function) % 180  # Arbitrary, but always the same for one frame.
        lines.append(f'  File "/srv/shop/{file}", line {line_number}, in {function}')
        lines.append(f"    {function}(message)")
    lines.append(summary)
    if caused_by:
        lines += ["", "Caused by:", caused_by]
    return "\n".join(lines)
