"""Stop the background work while `migrate` changes the schema.

Claims and periodic jobs start only while they can share `schema.MIGRATE_LOCK`, which `migrate` takes exclusively. The
pause is stored nowhere, so it ends with `migrate`, even if that process is killed. Workers then resume if the schema is
still theirs.
"""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial

from django.core.management import CommandError
from django.db import connection
from django.db.migrations.recorder import MigrationRecorder

from queues import schema
from queues.conf import conf
from queues.db import fetch_all
from queues.logs import get_logger
from queues.setup import locks

log = get_logger(__name__)

POLL_SECONDS = 0.25
MAX_NAMED = 10
FIRST_PAUSING_MIGRATION = ("queues", "0005_identity")
"""The workers of a database without this migration know neither the pause nor how to stand down."""

# These queries run before the migrations, so they use only the columns of the oldest schema that can be upgraded.
# Drainers of other libraries set no lease_token.
_RUNNING_SQL = """
SELECT format('%%s on %%s', work, coalesce(i.host_name, 'an unknown host')) FROM (
    SELECT format('the message %%s (%%s)', message_id, message_type), instance_id, lease_token, lease_expiry
      FROM wh_inbox
    UNION ALL
    SELECT format('the message %%s (%%s)', message_id, message_type), instance_id, lease_token, lease_expiry
      FROM wh_outbox
    UNION ALL
    SELECT format('the stream %%s (%%s)', stream_id, lane), instance_id, lease_token, lease_expiry
      FROM wh_streams
) leases (work, instance_id, lease_token, lease_expiry) LEFT JOIN wh_service_instances i USING (instance_id)
 WHERE lease_token IS NOT NULL AND lease_expiry > statement_timestamp()
UNION ALL
SELECT format('the periodic job "%%s"', name) FROM queues_due_work WHERE lease_expiry > statement_timestamp()
UNION ALL
SELECT format('the worker %%s on %%s, which is too old to pause and must be stopped',
              coalesce(metadata ->> 'name', process_id::text), host_name)
  FROM wh_service_instances
 WHERE %(has_old_workers)s AND last_heartbeat_at > statement_timestamp() - %(timeout)s * interval '1 second'
   AND metadata ?| '{celery_queues, sources}' AND NOT metadata ? 'worker' AND NOT metadata @> '{"is_stopped": true}'
 LIMIT %(limit)s
"""
# The transactions that have a snapshot. Autovacuum has no user, and an index does not wait for it.
_TRANSACTIONS_SQL = """
SELECT format('the transaction of the PostgreSQL process %s (%s)', a.pid, concat_ws(', ', a.usename,
              nullif(a.application_name, ''))) AS name, l.virtualxid
  FROM pg_stat_activity a JOIN pg_locks l ON l.pid = a.pid AND l.virtualxid = l.virtualtransaction
 WHERE a.datname = current_database() AND a.pid <> pg_backend_pid() AND a.usesysid IS NOT NULL
   AND a.backend_xmin IS NOT NULL
"""


@contextmanager
def pause_work() -> Iterator[None]:
    """Stop new claims and periodic jobs, and wait for those that are running. A second `migrate` waits its turn here.

    Raises:
        CommandError: Work is still running after `locks.PATIENCE_SECONDS`.
    """
    with locks.hold_advisory_lock(schema.MIGRATE_LOCK):
        applied = MigrationRecorder(connection).applied_migrations()
        # `migrate --fake` records migrations without creating their tables.
        if ("queues", "0001_initial") in applied and "wh_inbox" in connection.introspection.table_names():
            _wait_for(partial(_list_running_work, has_old_workers=FIRST_PAUSING_MIGRATION not in applied))
        yield


def wait_for_open_transactions() -> None:
    """Wait for the transactions that would hold up a concurrent change of an index, such as that of a dump.

    Such a change has no timeout. This wait has one, and comes before the workers pause and before anything changes.
    """
    if connection.in_atomic_block:
        return
    at_start = set(fetch_all(_TRANSACTIONS_SQL))
    _wait_for(lambda: [row.name for row in fetch_all(_TRANSACTIONS_SQL) if row in at_start])


def _list_running_work(*, has_old_workers: bool) -> list[str]:
    params = {"has_old_workers": has_old_workers, "timeout": conf().instance_timeout_seconds, "limit": MAX_NAMED}
    rows = locks.run_with_retries(connection, "Waiting for workers", partial(fetch_all, _RUNNING_SQL, params))
    return [name for (name,) in rows]


def _wait_for(list_running: Callable[[], list[str]]) -> None:
    deadline = time.monotonic() + locks.PATIENCE_SECONDS
    has_logged = False
    while running := "; ".join(list_running()):
        if time.monotonic() >= deadline:
            raise CommandError(
                f"After {locks.PATIENCE_SECONDS} seconds, these are still running: {running}.\n"
                "Nothing was changed, and the workers carry on. Wait for these or stop them. Then migrate again."
            )
        if not has_logged:
            log.warning("migrate_waits", running=running, limit_seconds=locks.PATIENCE_SECONDS)
            has_logged = True
        time.sleep(POLL_SECONDS)
