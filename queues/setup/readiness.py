"""Keep a worker from starting its work on a database that is not ready, where every task would fail or misbehave.

Celery discards the messages of system checks, so a worker has to look for itself. It logs the cause once, and starts
when the cause is gone. A worker that has started *stands down* in the same way if `migrate` changes the schema.
"""

import threading
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

from django.db import DEFAULT_DB_ALIAS, Error, ProgrammingError, connection
from django.db.migrations.recorder import MigrationRecorder
from psycopg.errors import InsufficientPrivilege

from queues import schema
from queues.logs import get_logger
from queues.setup.checks import check_default_isolation, check_isolation_option
from queues.setup.migrating import OLD_DATABASE_ADVICE, describe_drift, is_old_database
from queues.setup.restores import pause_if_restored
from queues.workers.connections import connect_for_short_queries

log = get_logger(__name__)

RETRY_SECONDS = 2
_logged_remedies: set[str] = set()


@dataclass(frozen=True)
class Problem:
    cause: str
    remedy: str


OUTDATED = Problem(
    "A later version of Deadletters has migrated the database, so this process takes no more work.",
    "Replace this process with one of that version.",
)


def find_problem() -> Problem | None:
    """Return why workers cannot use the default database, or None. Raises django.db.Error if it is unavailable."""
    if connection.vendor != "postgresql":
        return None
    with connect_for_short_queries():
        for message in check_isolation_option() + check_default_isolation(databases=[DEFAULT_DB_ALIAS]):
            if not message.is_silenced():
                return Problem(message.msg, message.hint or "")
        try:
            if is_old_database():
                return Problem("The database is from Deadletters 0.6.0 or earlier.", OLD_DATABASE_ADVICE)
            drift = describe_drift()
        except ProgrammingError as error:
            if not isinstance(error.__cause__, InsufficientPrivilege):
                raise
            return Problem(f"The schema cannot be checked: {error}", "Grant this role SELECT on django_migrations.")
        if drift is None:
            pause_if_restored()
            return None
        if MigrationRecorder(connection).has_table() and schema.is_newer():
            return OUTDATED
    cause = f"The database does not match this version of Deadletters. {drift}."
    return Problem(cause, "Run `manage.py migrate` with the newest installed version.")


def _check() -> Problem | None:
    """Return why workers cannot use the database, or None. Log the problem, unless it has been logged before."""
    try:
        problem = find_problem()
    except Error as error:
        problem = Problem(f"The database is unavailable: {error}", "Check PostgreSQL and the DATABASES setting.")
    if problem is None:
        _logged_remedies.clear()
    # The remedy identifies the problem, because the list of missing migrations changes while `migrate` runs.
    elif problem.remedy not in _logged_remedies:
        _logged_remedies.add(problem.remedy)
        log.error("database_not_ready", cause=problem.cause, remedy=problem.remedy)
    return problem


def is_ready() -> bool:
    """Return True if workers can use the database. Otherwise log the problem, unless it has been logged before."""
    return _check() is None


def wait_until_ready(stop: threading.Event, *, report_outdated: Callable[[], None] = lambda: None) -> bool:
    """Wait until workers can use the database, and return True. Return False if `stop` is set first.

    While the schema is that of a later release, each check is followed by a call of `report_outdated`.
    """
    while problem := _check():
        if problem is OUTDATED:
            with suppress(Error), connect_for_short_queries():
                report_outdated()
        if stop.wait(RETRY_SECONDS):
            return False
    return True
