"""Create and drop the monthly partitions of the delivery log.

The delivery log is a PostgreSQL table that records the attempts to deliver messages. Changing its partitions needs
locks, which could hold up the drainers. So each wait for a lock has a timeout, and the next call tries again.
"""

from collections.abc import Sequence
from threading import Timer

from django.db import Error as DatabaseError
from django.db import connection, transaction

from queues.db import fetch_all, fetch_value
from queues.logs import get_logger

log = get_logger(__name__)

LOCK_TIMEOUT_SECONDS = 3
MAX_DROPS_PER_CALL = 100


def create_upcoming(months: int) -> int:
    """Create the missing partitions from this month to `months` months ahead. Return the number created.

    A partition that cannot be created, for example by a role that does not own the table, causes only a warning.
    """
    [(created, missing, error)] = fetch_all(
        "SELECT created, missing, error FROM queues_create_log_partitions(%s)", [months]
    )
    if missing:
        hint = "Delivery continues. If this persists, run `manage.py migrate` as the role that owns the tables."
        log.warning("delivery_log_partitions_missing", missing=missing, error=error, hint=hint)
    return int(created)


def exists_for_next_month() -> bool:
    """Return True if next month has a partition."""
    sql = "SELECT to_regclass('delivery_log_' || to_char(now() AT TIME ZONE 'UTC' + interval '1 month', 'YYYY_MM'))"
    return fetch_value(sql) is not None


def drop_expired(days: int) -> int:
    """Drop the delivery log's partitions whose month ended more than `days` days ago. Return the number dropped.

    Must run outside a transaction. Each partition is first marked as expired, then detached, then dropped. If a call is
    interrupted after detaching a partition, the mark tells the next call to drop it. A table that an administrator has
    detached in order to archive it has no mark, and is left alone.
    """
    sql = "SELECT relname, attached, pending FROM queues_expired_log_partitions(%s) ORDER BY relname LIMIT %s"
    partitions = fetch_all(sql, [days, MAX_DROPS_PER_CALL])
    dropped = 0
    for name, is_attached, is_detach_pending in partitions:
        try:
            if is_detach_pending:  # An earlier DETACH CONCURRENTLY was interrupted.
                _execute_with_lock_timeout(f'ALTER TABLE delivery_log DETACH PARTITION "{name}" FINALIZE')
            elif is_attached:
                _execute_with_lock_timeout("SELECT queues_mark_log_partition(%s)", [name])
                _detach_concurrently(name)
            _execute_with_lock_timeout(f'DROP TABLE IF EXISTS "{name}"')
        except DatabaseError as error:
            log.warning("delivery_log_partition_not_dropped", partition=name, error=str(error))
        else:
            log.info("delivery_log_partition_dropped", partition=name)
            dropped += 1
    return dropped


def _execute_with_lock_timeout(statement: str, params: Sequence[str] | None = None) -> None:
    with transaction.atomic(), connection.cursor() as cursor:
        cursor.execute("SELECT set_config('lock_timeout', %s, true)", [f"{LOCK_TIMEOUT_SECONDS}s"])
        cursor.execute(statement, params)


def _detach_concurrently(name: str) -> None:
    # CONCURRENTLY cannot run in a transaction, so `SET LOCAL lock_timeout` is unavailable. A timer cancels it instead.
    with connection.cursor() as cursor:
        timer = Timer(LOCK_TIMEOUT_SECONDS, connection.connection.cancel)
        timer.start()
        try:
            cursor.execute(f'ALTER TABLE delivery_log DETACH PARTITION "{name}" CONCURRENTLY')
        finally:
            timer.cancel()
            timer.join()
