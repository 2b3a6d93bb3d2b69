"""Sample errors and their tracebacks."""

from collections.abc import Sequence
from dataclasses import dataclass

from deadletters.common.failures.tracebacks import HEADER
from queues.core.outcomes import Cause, FailureReason

NUMBER_PLACEHOLDER = "{n}"
"""Replaced in an error text by a different number for each letter."""


@dataclass(frozen=True, kw_only=True)
class SampleError:
    """The failure shared by a sample group's letters. `error` is None if no text was recorded."""

    source: str
    message_type: str
    cause: Cause
    reason: FailureReason
    attempts: int
    error: str | None
    destination: str | None = None
    perspective: str | None = None
    is_external: bool = False
    """Simulates a SQL client that supplies no fingerprint, so that the database computes one."""


def format_traceback(summary: str, frames: Sequence[tuple[str, str]], *, caused_by: str = "") -> str:
    """Format an error as the drainer does, from its summary line and `(file, function)` frames."""
    lines = [summary, HEADER]
    for file, function in frames:
        line_number = 20 + len(file) * len(function) % 180  # Arbitrary, but always the same for one frame.
        lines.append(f'  File "/srv/shop/{file}", line {line_number}, in {function}')
        lines.append(f"    {function}(message)")
    lines.append(summary)
    if caused_by:
        lines += ["", "Caused by:", caused_by]
    return "\n".join(lines)
