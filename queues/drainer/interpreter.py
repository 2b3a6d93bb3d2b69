"""Python's own settings while a drain runs; they are those of the process, and are put back after it."""

import gc
import sys
from collections.abc import Iterator
from contextlib import contextmanager

_SWITCH_SECONDS = 0.00005
"""So long a thread with an answer of the database waits for the one that runs messages, and that many times in each
statement: two of Python's 5 ms are as long as a whole batch."""
_NEW_OBJECTS = 10_000
"""After so many the collector looks for cycles: after Python's 700 it would look at the same batch forty times."""


@contextmanager
def tuned() -> Iterator[None]:
    """Suit the interpreter to batches of short runs while the block lasts."""
    seconds, thresholds = sys.getswitchinterval(), gc.get_threshold()
    sys.setswitchinterval(_SWITCH_SECONDS)
    if 0 < thresholds[0] < _NEW_OBJECTS:
        gc.set_threshold(_NEW_OBJECTS, *thresholds[1:])
    try:
        yield
    finally:
        sys.setswitchinterval(seconds)
        gc.set_threshold(*thresholds)
