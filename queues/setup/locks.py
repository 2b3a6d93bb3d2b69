"""Take the locks that `migrate` needs, without holding up the site.

While a statement waits for a table's lock, every later query on that table waits behind it. So one slow request could
stall all the others. `run_with_retries` waits only briefly, lets the other queries through, and tries again.
"""

import re
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, nullcontext, suppress

from django.core.management import CommandError
from django.db import DEFAULT_DB_ALIAS, DatabaseError, OperationalError, connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper
from psycopg import errors

from queues.logs import get_logger

log = get_logger(__name__)

LOCK_TIMEOUT_SECONDS = 0.1
RETRY_SECONDS = 0.4
PATIENCE_SECONDS = 120
"""How long `migrate` waits for a lock, or for the running work, before it gives up."""
OTHER_MIGRATE_SECONDS = 600
DEPENDENTS_ADVICE = "Save the definitions of these objects of yours, and drop them"

# Autovacuum gives way only to a statement that has waited for deadlock_timeout, which is longer than our timeout. This
# waits for it with the lock that VACUUM itself takes, which does not conflict with reads or writes.
_INTERRUPT_AUTOVACUUM = """
DO $$
DECLARE
    v_table regclass;
BEGIN
    PERFORM set_config('lock_timeout', (2 * setting::integer)::text, true)
       FROM pg_settings WHERE name = 'deadlock_timeout';
    FOR v_table IN
        SELECT c.oid FROM pg_locks l JOIN pg_class c ON c.oid = l.relation JOIN pg_database d ON d.oid = l.database
         WHERE d.datname = current_database() AND l.mode = 'ShareUpdateExclusiveLock' AND l.granted
           AND c.relkind = 'r' AND c.relname ~ '^(wh|queues|deadletters)_' AND pg_table_is_visible(c.oid)
    LOOP
        EXECUTE format('LOCK %s IN SHARE UPDATE EXCLUSIVE MODE', v_table);
    END LOOP;
END $$
"""


def run_with_retries[T](
    connection: BaseDatabaseWrapper, action: str, function: Callable[[], T], *, is_atomic: bool = True
) -> T:
    """Call `function` until it gets its locks, and return its result.

    Args:
        action: Starts the error message, as in "The migration X failed".
        is_atomic: Run each attempt in a transaction or savepoint, with a short lock timeout. Otherwise the function
            must be safe to repeat, and take no lock that blocks reads or writes.

    Raises:
        CommandError: A lock was not granted within PATIENCE_SECONDS, or a statement failed. It says what to do.
    """
    deadline = time.monotonic() + PATIENCE_SECONDS
    is_retry = False
    while True:
        try:
            with _limit_lock_waits(connection, is_retry=is_retry) if is_atomic else nullcontext():
                return function()
        except DatabaseError as error:
            if not _is_lock_error(error) or time.monotonic() >= deadline:
                problem = re.sub(r"\nHINT: .*", "", str(error).strip())  # PostgreSQL would suggest CASCADE.
                outcome = "failed and was rolled back" if is_atomic else "failed"
                raise CommandError(f"{action} {outcome}: {problem}\n{_advise(error)}. Then migrate again.") from error
        if not is_retry:
            log.warning("migrate_waits_for_lock", step=action, limit_seconds=PATIENCE_SECONDS)
        is_retry = True
        time.sleep(RETRY_SECONDS)


@contextmanager
def _limit_lock_waits(connection: BaseDatabaseWrapper, *, is_retry: bool) -> Iterator[None]:
    with transaction.atomic(using=connection.alias), connection.cursor() as cursor:
        if is_retry:
            with suppress(DatabaseError), transaction.atomic(using=connection.alias):
                cursor.execute(_INTERRUPT_AUTOVACUUM)
        cursor.execute(f"SET LOCAL lock_timeout = '{LOCK_TIMEOUT_SECONDS}s'")  # LOCAL is safe with PgBouncer.
        yield


def _is_lock_error(error: DatabaseError) -> bool:
    return isinstance(error.__cause__, errors.LockNotAvailable | errors.DeadlockDetected)


def _advise(error: DatabaseError) -> str:
    if _is_lock_error(error):
        return "Look for a long transaction in pg_stat_activity"
    match error.__cause__:
        case errors.InsufficientPrivilege():
            # PostgreSQL has one error code for a role that is not the owner and for an owner without a privilege.
            return (
                "Connect as the role that owns the tables. If you already do, grant that role the missing "
                "privilege, such as CREATE on the schema"
            )
        case errors.QueryCanceled():
            return "Raise statement_timeout"
        case errors.DependentObjectsStillExist():
            return DEPENDENTS_ADVICE
        case _:
            return "Fix the cause"


@contextmanager
def hold_advisory_lock(key: int) -> Iterator[None]:
    """Hold an exclusive advisory lock on the default database. If the process dies, PostgreSQL releases the lock.

    Session-level locks do not work through PgBouncer, so an open transaction on a second connection holds the lock.
    Inside a transaction, as in a test, that transaction takes the lock instead.

    Raises:
        CommandError: Another process has held the lock for OTHER_MIGRATE_SECONDS.
    """
    connection = connections[DEFAULT_DB_ALIAS]
    if connection.in_atomic_block:
        with connection.cursor() as cursor:
            cursor.execute("SELECT pg_advisory_xact_lock(%s)", [key])
        yield
        return

    deadline = time.monotonic() + OTHER_MIGRATE_SECONDS
    with closing(connection.copy()) as holder:
        holder.settings_dict["OPTIONS"].pop("pool", None)
        holder.set_autocommit(False)
        while not _try_to_lock(holder, key):
            holder.rollback()  # Return the server connection to PgBouncer's pool.
            if time.monotonic() > deadline:
                raise CommandError("Timed out waiting for another process to finish migrating the database.")
        try:
            yield
        finally:
            with suppress(DatabaseError):
                holder.rollback()  # Closing the connection would not wait for the release.


def _try_to_lock(holder: BaseDatabaseWrapper, key: int) -> bool:
    """Wait up to a second for an advisory lock, in a new transaction.

    CREATE INDEX CONCURRENTLY waits for every older snapshot. So the wait is short, and the transaction keeps no
    snapshot afterwards: it reads committed data, and its last statement replaces the query that took the lock.
    """
    with holder.cursor() as cursor:
        cursor.execute("SET TRANSACTION ISOLATION LEVEL READ COMMITTED")
        # The transaction sits idle while it holds the lock. PostgreSQL 17 has added transaction_timeout.
        timeouts = ["statement_timeout", "idle_in_transaction_session_timeout", "transaction_timeout"]
        cursor.execute("SELECT set_config(name, '0', true) FROM pg_settings WHERE name = ANY (%s)", [timeouts])
        cursor.execute("SET LOCAL lock_timeout = '1s'")
        try:
            cursor.execute("SELECT pg_advisory_xact_lock(%s)", [key])
        except OperationalError as error:
            if not _is_lock_error(error):
                raise
            return False
        cursor.execute("SET LOCAL lock_timeout = 0")
    return True
