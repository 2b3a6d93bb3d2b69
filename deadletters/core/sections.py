"""Regions of a page: each is read in a time of its own, and one that is slow or broken takes no other with it.

What is read this way is one transaction, or a part of the one around it, and is rolled back at its end: so nothing of
the time limit outlives it. Within a deadline that is left to the end of that. Readers do not write.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, Generic, TypeVar

import structlog
from django.db import DatabaseError, connection, transaction

from deadletters.conf import conf
from deadletters.core import timeouts
from deadletters.core.timeouts import Deadline

log = structlog.get_logger(__name__)

# One round trip each. Without JIT: what a page reads runs for milliseconds, and compiling it may take seconds.
_BEGIN_WITHIN = "SET LOCAL jit = off; SET LOCAL statement_timeout = {milliseconds}; SAVEPOINT region"
_BEGIN = f"SAVEPOINT page; {_BEGIN_WITHIN}"
_AGAIN = "ROLLBACK TO SAVEPOINT region"
_END = "ROLLBACK TO SAVEPOINT page; RELEASE SAVEPOINT page"

T = TypeVar("T")


class SectionError(StrEnum):
    """Why a region is missing."""

    SLOW = "slow"
    BROKEN = "broken"


@dataclass(frozen=True, kw_only=True)
class Section(Generic[T]):
    """What was read for a part of a page; `value` is None where there is `trouble`."""

    name: str
    value: T | None
    trouble: SectionError | None = None


class Reader:
    """Reads one region after the other, each in so many seconds; `told`: those that a statement may take."""

    def __init__(self, seconds: float, *, told: float) -> None:
        self.seconds, self.told = seconds, told

    def __call__(self, name: str, read: Callable[[], T], *, needs: Sequence[Section[Any]] = ()) -> Section[T]:
        """Return what `read` returns, which must not be lazy, or what kept it from doing so; that is logged.

        It is not tried where a region that it needs is missing: whatever kept that from being read would keep it too.

        Each statement may last as long as the region, and none begins after that, nor after the time of what is
        around it. Only what the database refuses is caught; a fault of ours is one of the whole page.
        """
        if missing := next((each.trouble for each in needs if each.trouble), None):
            return Section(name=name, value=None, trouble=missing)
        try:
            return Section(name=name, value=self.needed(read))
        except DatabaseError as exc:
            _roll_back(_AGAIN)
            return Section(name=name, value=None, trouble=self._logged(name, exc))

    def needed(self, read: Callable[[], T]) -> T:
        """Return what `read` returns in the time of a region: that without which there is nothing to show.

        Raises TookTooLong, or the database's own error.
        """
        deadline = Deadline(self.seconds, told=self.told)
        with connection.execute_wrapper(deadline):
            found = read()
        if deadline.told != self.told:
            _roll_back(_AGAIN)  # the next region has its own time
        return found

    def _logged(self, name: str, exc: DatabaseError) -> SectionError:
        if timeouts.is_timeout(exc):
            log.warning("region_took_too_long", region=name, limit_seconds=self.seconds)
            return SectionError.SLOW
        sqlstate = getattr(exc.__cause__, "sqlstate", None)
        log.error("region_not_read", region=name, error=type(exc).__name__, sqlstate=sqlstate)
        return SectionError.BROKEN


@contextmanager
def reading(seconds: float | None = None) -> Iterator[Reader]:
    """Read regions at the cost of two more statements for all of them, or of one within a deadline.

    Each is read in SECTION_TIMEOUT_SECONDS, unless another time is given.
    """
    each = conf().section_timeout_seconds if seconds is None else seconds
    told, page = timeouts.left_of(each), timeouts.around()
    with transaction.atomic(savepoint=False):
        if page is not None:
            page.told = told
            timeouts.execute(_BEGIN_WITHIN.format(milliseconds=timeouts.milliseconds(told)))
            yield Reader(each, told=told)
            return
        timeouts.execute(_BEGIN.format(milliseconds=timeouts.milliseconds(told)))
        try:
            yield Reader(each, told=told)
        finally:
            _roll_back(_END)


def load_section(name: str, read: Callable[[], T], *, seconds: float | None = None) -> Section[T]:
    """Read one region."""
    with reading(seconds) as reader:
        return reader(name, read)


def _roll_back(statements: str) -> None:
    transaction.set_rollback(False)  # an atomic block within, without a savepoint, may have asked the outermost for it
    timeouts.execute(statements)
