"""Warn at start-up if a worker could open too many database connections, or has too few for its handlers."""

from collections.abc import Collection

from queues.conf import MIN_CONNECTIONS, conf
from queues.core.handlers import Handler
from queues.core.registry import registry
from queues.core.sources import INBOX, PERSPECTIVES
from queues.db import fetch_all
from queues.logs import get_logger
from queues.workers import connections
from queues.workers.targets import get_lane_target

log = get_logger(__name__)

SETTING = 'QUEUES["MAX_CONNECTIONS"]'
POOL_SETTING = 'the max_size of the pool in DATABASES["default"]'

# Finds the lowest connection limit among the server, the role and the database, and whose limit it is. The limits of
# roles and databases do not apply to superusers, and -1 means that they have no limit.
_LOWEST_LIMIT_SQL = """
SELECT 'the server' AS owner,
       current_setting('max_connections')::integer
       - current_setting('superuser_reserved_connections')::integer
       - coalesce(current_setting('reserved_connections', true)::integer, 0) AS connections
UNION ALL
SELECT l.owner, l.connections
  FROM pg_roles r
  JOIN pg_database d ON d.datname = current_database()
 CROSS JOIN LATERAL (VALUES ('the role ' || r.rolname, r.rolconnlimit),
                            ('the database ' || d.datname, d.datconnlimit)) AS l (owner, connections)
 WHERE r.rolname = session_user AND NOT r.rolsuper AND l.connections >= 0
 ORDER BY connections
 LIMIT 1
"""


def log_warnings(targets: Collection[str], *, child_processes: int = 0) -> None:
    """Log a warning for each problem with the database connections of a starting worker. Makes one query.

    Args:
        targets: The targets whose messages the worker runs, such as "wh_inbox".
        child_processes: The maximum size of the worker's prefork pool, or 0 if the worker is a single process.
    """
    _check_database_limit(targets, child_processes)
    _check_concurrency(targets)


def _check_database_limit(targets: Collection[str], child_processes: int) -> None:
    """Warn if the worker could use more than half of the connections that PostgreSQL allows."""
    per_process = connections.count_reserved_connections()
    if targets:  # A worker without targets runs no handlers.
        per_process += connections.count_handler_connections()
    processes = max(child_processes, 1)
    for_main_process = 1 if child_processes else 0  # The parent of a pool normally needs one connection of its own.
    total = processes * per_process + for_main_process

    (limit,) = fetch_all(_LOWEST_LIMIT_SQL)
    half = limit.connections // 2
    if total <= half:
        return

    # The highest MAX_CONNECTIONS that would keep the worker within half of the limit.
    suggested_max = (half - for_main_process) // processes
    if not targets:
        remedy = "Run fewer processes, or raise that limit."
    elif connections.get_project_pool_size():
        # The project has its own pool, whose size replaces the handlers' share of MAX_CONNECTIONS.
        remedy = f"Lower {POOL_SETTING}, or run fewer processes."
    elif suggested_max >= MIN_CONNECTIONS:
        remedy = f"Set {SETTING} to {suggested_max} or less, or run fewer processes."
    elif conf().max_connections > MIN_CONNECTIONS:
        lowest_total = processes * MIN_CONNECTIONS + for_main_process
        remedy = (
            f"Set {SETTING} to {MIN_CONNECTIONS}, its lowest value. The worker then opens up to {lowest_total}. If "
            "that is still too many, run fewer processes or raise that limit."
        )
    else:
        remedy = f"{SETTING} already has its lowest value, so run fewer processes or raise that limit."
    log.warning(
        "connection_limit_near",
        problem=(
            f"This worker can open {total} database connections, and {limit.owner} allows {limit.connections}. "
            "Unless they go through a pooler such as PgBouncer, your application could be refused connections."
        ),
        remedy=remedy,
    )


def _check_concurrency(targets: Collection[str]) -> None:
    """Warn about each atomic handler whose `concurrency` exceeds the database connections that it can get.

    An atomic handler runs in a transaction, so each of its running messages needs a connection.
    """
    # One message type cannot use the whole pool. Unless the pool has only one connection, one is kept for other types.
    reachable = connections.count_usable_by_one_type(connections.count_handler_connections(), is_running=False)
    setting = POOL_SETTING if connections.get_project_pool_size() else SETTING
    for handler in _list_handlers(targets):
        if handler.atomic and handler.concurrency > reachable:
            log.warning(
                "concurrency_not_reachable",
                problem=(
                    f"{handler.type} has concurrency={handler.concurrency}, but the database connections of a process "
                    f"allow only {reachable} at a time."
                ),
                remedy=f"Raise {setting}, or lower the concurrency.",
            )


def _list_handlers(targets: Collection[str]) -> list[Handler]:
    handlers = [handler for handler in registry.handlers() if get_lane_target(INBOX, handler.type) in targets]
    if PERSPECTIVES in targets:
        handlers += [projection.handler for projection in registry.projections()]
    return handlers
