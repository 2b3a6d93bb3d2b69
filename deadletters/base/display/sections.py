"""Optional page sections, such as overview panels and counts. The page still renders if their queries fail."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from enum import StrEnum

from django.db import DatabaseError, connection, transaction

from deadletters.base.timeouts import Limits, is_timeout, statement_timeout
from deadletters.conf import conf
from queues.db import execute
from queues.logs import get_logger
from queues.upgrading import SchemaIsNewer

log = get_logger(__name__)

MIN_SHARED_SECONDS = 1
"""A shorter limit could cancel the statement that restores the page's limit, and so fail the whole page."""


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


class _SharedSavepoint:
    """The savepoint and the timeout of consecutive sections, and a Django execute wrapper that ends them.

    Any statement outside a section first ends the sharing. That statement therefore has the page's own timeout, and a
    section that fails later cannot roll it back.
    """

    def __init__(self) -> None:
        self.is_loading = False
        self.seconds = 0.0
        self.page_limits: Limits | None = None
        """The limits to restore, or None while no savepoint is shared."""

    def __call__(self, run: Callable[..., object], *args: object) -> object:
        if not self.is_loading:
            self.end()
        return run(*args)

    def can_share(self, seconds: float) -> bool:
        # A section inside another needs its own savepoint, because the outer section may have opened an atomic block.
        return not self.is_loading and seconds >= MIN_SHARED_SECONDS and not transaction.get_rollback()

    def end(self) -> None:
        limits, self.page_limits = self.page_limits, None
        if limits:
            limits.apply()  # The savepoint is released with the enclosing transaction.

    @contextmanager
    def isolate(self, seconds: float) -> Iterator[None]:
        self.is_loading = True
        try:
            if self.page_limits is None:
                execute("SAVEPOINT deadletters_sections")
                self.page_limits = Limits.from_seconds(seconds).apply()
            elif seconds != self.seconds:
                Limits.from_seconds(seconds).apply()
            self.seconds = seconds
            yield
        except DatabaseError:
            if self.page_limits:
                self.page_limits = None  # The rollback restores them.
                transaction.set_rollback(False)
                execute("ROLLBACK TO SAVEPOINT deadletters_sections")
            raise
        finally:
            self.is_loading = False


_shared: ContextVar[_SharedSavepoint | None] = ContextVar("shared_savepoint", default=None)


@contextmanager
def share_savepoints() -> Iterator[None]:
    """Let the consecutive sections of a block share one savepoint and timeout. The caller must be in a transaction."""
    shared = _SharedSavepoint()
    with _shared.set(shared), connection.execute_wrapper(shared):
        yield
        if not transaction.get_rollback():
            shared.end()


def load_section[T](
    name: str, query: Callable[[], T], *, seconds: float | None = None, check_schema: bool = False
) -> Section[T]:
    """Load an optional part of a page by running `query` with a statement timeout.

    A database error is logged, and reported in the result's `error`. Other exceptions propagate.

    Args:
        name: Identifies the section in the log.
        query: Returns the section's data. It must evaluate its querysets before returning. It must not write,
            because a later section that fails may roll this one back too.
        seconds: The limit per statement. Defaults to the SECTION_TIMEOUT_SECONDS setting.
        check_schema: Fail without running `query` if a later release has migrated the database. A dashboard page has
            already checked that.
    """
    if seconds is None:
        seconds = conf().section_timeout_seconds
    shared = _shared.get()
    if shared and shared.can_share(seconds):
        isolation = shared.isolate(seconds)
    else:
        isolation = statement_timeout(seconds, check_schema=check_schema)
    try:
        with isolation:
            return Section(name=name, value=query())
    except SchemaIsNewer:
        return Section(name=name, value=None, error=SectionError.FAILED)
    except DatabaseError as exc:
        if is_timeout(exc):
            log.warning("section_timed_out", section=name, limit_seconds=seconds)
            return Section(name=name, value=None, error=SectionError.TIMEOUT)
        # The message is not logged because it can quote row data.
        sqlstate = getattr(exc.__cause__, "sqlstate", None)
        log.error("section_failed", section=name, error=type(exc).__name__, sqlstate=sqlstate)
        return Section(name=name, value=None, error=SectionError.FAILED)
