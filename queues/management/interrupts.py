"""End an interrupted command with one line that says what became of its work, instead of a traceback."""

from collections.abc import Iterator
from contextlib import contextmanager

from django.core.management.base import CommandError

INTERRUPTED = 130
"""The exit status after Ctrl-C. It is 128 + SIGINT, as a shell would report it."""


@contextmanager
def explain_interrupt(consequence: str = "Any changes that were already committed are kept.") -> Iterator[None]:
    """Turn Ctrl-C into a `CommandError` that gives `consequence`. If blocks are nested, the innermost one applies."""
    try:
        yield
    except KeyboardInterrupt:
        raise CommandError(f"Interrupted. {consequence}", returncode=INTERRUPTED) from None
