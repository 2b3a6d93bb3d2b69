"""Time limits for database queries."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import NamedTuple, Self

from django.db import connection, transaction
from psycopg.errors import LockNotAvailable, QueryCanceled

from queues import schema
from queues.upgrading import SchemaIsNewer

# set_config(..., true) is SET LOCAL with bound parameters. The first three columns are the previous values.
_SWAP_SETTINGS = """
SELECT current_setting('statement_timeout'), current_setting('lock_timeout'), current_setting('jit'),
       set_config('statement_timeout', %s, true), set_config('lock_timeout', %s, true), set_config('jit', %s, true)
"""


class Limits(NamedTuple):
    """The values of PostgreSQL's settings that limit a statement's time.

    Attributes:
        lock_timeout: Covers deferred constraint checks at COMMIT, which `statement_timeout` does not.
        jit: Compiling can take seconds for a query that runs in milliseconds.
    """

    statement_timeout: str
    lock_timeout: str
    jit: str

    @classmethod
    def from_seconds(cls, seconds: float) -> Self:
        limit = f"{max(round(seconds * 1000), 1)}ms"  # 0 would disable the limit
        return cls(limit, limit, "off")

    def apply(self, *, check_schema: bool = False) -> Limits:
        """Set these values until the transaction ends, and return the previous values. See `statement_timeout`."""
        newer_condition = schema.build_newer_condition() if check_schema else "false"
        with connection.cursor() as cursor:
            cursor.execute(f"{_SWAP_SETTINGS}, {newer_condition}", [*self])
            *settings, is_newer = cursor.fetchone()
        if is_newer:
            raise SchemaIsNewer
        return Limits(*settings[:3])


@contextmanager
def statement_timeout(seconds: float, *, check_schema: bool = False) -> Iterator[None]:
    """Run a block atomically, cancelling any statement that takes longer than `seconds`.

    The limit is local to the transaction, so it is safe with PgBouncer's transaction pooling. An enclosing transaction
    gets its own limit back when the block ends.

    Raises:
        OperationalError: A statement timed out (see `is_timeout`). The block is rolled back.
        SchemaIsNewer: `check_schema` is set, and a later release has migrated the database. The block has not run.
            This check takes no further query.
    """
    is_nested = connection.in_atomic_block
    with transaction.atomic():
        previous = Limits.from_seconds(seconds).apply(check_schema=check_schema)
        yield
        if is_nested and not transaction.get_rollback():
            previous.apply()


def is_timeout(error: BaseException) -> bool:
    """Return True if a Django database error was caused by a statement or lock timeout."""
    return isinstance(error.__cause__, QueryCanceled | LockNotAvailable)
