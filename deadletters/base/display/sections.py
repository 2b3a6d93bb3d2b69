"""Optional page sections, such as overview panels and counts. The page still renders if their queries fail."""

from collections.abc import Callable
from dataclasses import dataclass
from enum import StrEnum

from django.db import DatabaseError

from deadletters.base.timeouts import is_timeout, statement_timeout
from deadletters.conf import conf
from queues.logs import get_logger

log = get_logger(__name__)


class SectionError(StrEnum):
    """The reason why a section could not be loaded."""

    TIMEOUT = "timeout"
    FAILED = "failed"


@dataclass(frozen=True, kw_only=True)
class Section[T]:
    """The result of loading a section. `value` is None if `error` is set."""

    name: str
    value: T | None
    error: SectionError | None = None


def load_section[T](name: str, query: Callable[[], T], *, seconds: float | None = None) -> Section[T]:
    """Load an optional part of a page by running `query` with a statement timeout.

    A database error is logged, and reported in the result's `error`. Other exceptions propagate.

    Args:
        name: Identifies the section in the log.
        query: Returns the section's data. It must evaluate its querysets before returning.
        seconds: The limit per statement. Defaults to the SECTION_TIMEOUT_SECONDS setting.
    """
    if seconds is None:
        seconds = conf().section_timeout_seconds
    try:
        with statement_timeout(seconds):
            return Section(name=name, value=query())
    except DatabaseError as exc:
        if is_timeout(exc):
            log.warning("section_timed_out", section=name, limit_seconds=seconds)
            return Section(name=name, value=None, error=SectionError.TIMEOUT)
        # The message is not logged because it can quote row data.
        sqlstate = getattr(exc.__cause__, "sqlstate", None)
        log.error("section_failed", section=name, error=type(exc).__name__, sqlstate=sqlstate)
        return Section(name=name, value=None, error=SectionError.FAILED)
