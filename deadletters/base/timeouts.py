"""Time limits for database queries."""

from collections.abc import Iterator
from contextlib import contextmanager

from django.db import connection, transaction
from psycopg.errors import LockNotAvailable, QueryCanceled

# set_config(..., true) is SET LOCAL with bound parameters. The first three columns are the previous values.
_SWAP_SETTINGS = """
SELECT current_setting('statement_timeout'), current_setting('lock_timeout'), current_setting('jit'),
       set_config('statement_timeout', %s, true), set_config('lock_timeout', %s, true), set_config('jit', %s, true)
"""


@contextmanager
def statement_timeout(seconds: float) -> Iterator[None]:
    """Run a block atomically, cancelling any statement that takes longer than `seconds`.

    The limit is local to the transaction, so it is safe with PgBouncer's transaction pooling. An enclosing transaction
    gets its own limit back when the block ends.

    Raises:
        OperationalError: A statement timed out (see `is_timeout`). The block is rolled back.
    """
    limit = f"{max(round(seconds * 1000), 1)}ms"  # 0 would disable the limit
    is_nested = connection.in_atomic_block
    with transaction.atomic(), connection.cursor() as cursor:
        # lock_timeout covers deferred constraint checks at COMMIT, which statement_timeout does not.
        # JIT is off because compiling can take seconds for a query that runs in milliseconds.
        cursor.execute(_SWAP_SETTINGS, [limit, limit, "off"])
        old_statement_timeout, old_lock_timeout, old_jit, *_ = cursor.fetchone()
        yield
        if is_nested and not transaction.get_rollback():
            cursor.execute(_SWAP_SETTINGS, [old_statement_timeout, old_lock_timeout, old_jit])


def is_timeout(error: BaseException) -> bool:
    """Return True if a Django database error was caused by a statement or lock timeout."""
    return isinstance(error.__cause__, QueryCanceled | LockNotAvailable)
