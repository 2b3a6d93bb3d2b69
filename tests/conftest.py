"""Shared fixtures: temporary handler registration and fast database clean-up."""

import gc
import os
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any

import hypothesis
import pytest
from django.contrib.auth.models import User
from django.contrib.contenttypes.models import ContentType
from django.db import OperationalError, connection, transaction
from django.test import TransactionTestCase
from psycopg import errors

from deadletters.connectors.celery import reachability, reception
from queues.core.registry import Registry, registry
from queues.workers import circuits
from tests.support.broker_servers import kafka_broker as kafka_broker
from tests.support.broker_servers import rabbitmq3 as rabbitmq3
from tests.support.broker_servers import rabbitmq4 as rabbitmq4
from tests.support.broker_servers import rabbitmq4_url as rabbitmq4_url
from tests.support.broker_servers import rabbitmq_url as rabbitmq_url
from tests.support.broker_servers import sqs_url as sqs_url
from tests.support.budgets import lift_budgets
from tests.support.factories import create_user, reset_clock
from tests.support.programs import require_program
from tests.support.unrelated import add_unrelated_rows

_USED_TABLES_SQL = """
SELECT relname FROM pg_class
 WHERE relnamespace = current_schema()::regnamespace AND relkind = 'r' AND pg_relation_size(oid) > 0
   AND relname <> 'queues_identity'  -- Loading its row again would be a restore, which pauses the queues.
"""
_DUMP_SQL = "SELECT '{0}', json_agg(t ORDER BY t::text)::text FROM {0} t"
_LOAD_SQL = "DELETE FROM {0}; INSERT INTO {0} SELECT * FROM json_populate_recordset(NULL::{0}, %s)"

IS_RANDOM = os.environ.get("TEST_RANDOM") == "1"
"""Whether each run has its own examples and test order, as in `.ci/run --full`."""

hypothesis.settings.register_profile(
    "deadletters",
    derandomize=not IS_RANDOM,
    database=None,
    print_blob=True,
    max_examples=25,
    deadline=None,
    suppress_health_check=[hypothesis.HealthCheck.too_slow],
)
hypothesis.settings.load_profile("deadletters")


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config: pytest.Config) -> None:
    """Shuffle the tests in the same way each time, unless a seed is given, and allow single tests in `testpaths`."""
    if config.args_source == pytest.Config.ArgsSource.TESTPATHS:
        # Pytest treats these as patterns of file names, and would drop the single tests of `tests/quick.txt`.
        config.args = list(config.getini("testpaths"))
    if not IS_RANDOM and config.getoption("randomly_seed", None) == "default":
        config.option.randomly_seed = 1


def pytest_itemcollected(item: pytest.Function) -> None:
    """Keep the tests that need Java out of `make test`, and all but the first case of a sweep."""
    if "kafka_broker" in item.fixturenames:
        item.add_marker(pytest.mark.kafka)
    if item.get_closest_marker("kafka"):
        item.add_marker(pytest.mark.slow)
    if item.get_closest_marker("sweep") and any(item.callspec.indices.values()):
        item.add_marker(pytest.mark.slow)


def pytest_runtest_setup(item: pytest.Item) -> None:
    """Look for the programs that a test needs before its fixtures start."""
    for marker in item.iter_markers("needs"):
        (program,) = marker.args
        require_program(program, package=marker.kwargs.get("package", program))


def pytest_collection_finish() -> None:
    """Exclude the collected modules from garbage collection, which saves about 12% of CPU time."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(20_000)  # At the default, collections still take 4%.


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    """Append the failed tests to the file TEST_FAILURES_FILE, for the summary of `.ci/run`."""
    path = os.environ.get("TEST_FAILURES_FILE")
    reports = terminalreporter.getreports("failed") + terminalreporter.getreports("error")
    is_xdist_worker = hasattr(config, "workerinput")  # The controller has the reports of all workers.
    if not path or not reports or is_xdist_worker:
        return
    lines = sorted({report.nodeid for report in reports})
    seed = config.getoption("randomly_seed", None)
    if IS_RANDOM and seed is not None:
        lines.append(f"with --randomly-seed={seed}")
    with Path(path).open("a") as file:
        file.write("\n".join(lines) + "\n")


@pytest.fixture(scope="session", autouse=True)
def ample_budgets() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        lift_budgets(patch)
        yield


@pytest.fixture(scope="session", autouse=True)
def no_route_to_test_client() -> Iterator[None]:
    """Keep the periodic work from looking up the host name of Django's test client."""
    find_problem = reachability.find_problem
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(
            reachability, "find_problem", lambda url: "no route" if "//testserver" in url else find_problem(url)
        )
        yield


@pytest.fixture(autouse=True)
def reset_process_state() -> None:
    """Forget earlier failures of destinations, which would suspend them, and restart the factories' clock."""
    circuits.reset()
    reception.next_writes.clear()
    reset_clock()


@pytest.fixture
def handlers() -> Iterator[Registry]:
    """Unregister the test's handlers afterwards."""
    with registry.temporary() as scratch:
        yield scratch


@pytest.fixture(scope="session")
def django_db_setup(django_db_setup: None, django_db_blocker: Any) -> Iterator[None]:
    """After a transactional test, empty the tables that it used and put back the rows that `migrate` created.

    Django's flush would take longer than most tests.
    """
    with django_db_blocker.unblock():
        initial_rows = _dump_rows(_get_used_tables())
        connection.close()
    initial_rows = {table: rows for table, rows in initial_rows.items() if rows}

    def restore(_case: TransactionTestCase) -> None:
        _truncate(_get_used_tables() - initial_rows.keys())
        if changed := dict(initial_rows.items() - _dump_rows(initial_rows).items()):
            _load_rows(changed)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(TransactionTestCase, "_fixture_teardown", restore)
        yield


def _get_used_tables() -> set[str]:
    """Return the tables that contain live or dead rows."""
    with connection.cursor() as cursor:
        cursor.execute(_USED_TABLES_SQL)
        return {name for (name,) in cursor.fetchall()}


def _truncate(tables: Iterable[str]) -> None:
    """Truncate tables, and the counter deltas that their TRUNCATE triggers write.

    Retries on deadlock, because a request from a closed browser may still be running.
    """
    names = ", ".join(f'"{name}"' for name in sorted({*tables, "queues_counter_deltas"}))
    # The trigger allows only a full flush. The cascade reaches the audit log even when autovacuum has emptied it, so
    # that it is not among the tables. The three statements run in one transaction.
    switch = "ALTER TABLE deadletters_operator_actions {} TRIGGER deadletters_audit_no_truncate"
    statement = f"{switch.format('DISABLE')}; TRUNCATE {names} CASCADE; {switch.format('ENABLE')}"
    for can_retry in (True, True, False):
        try:
            with connection.cursor() as cursor:
                cursor.execute(statement)
            return
        except OperationalError as exc:
            if not (can_retry and isinstance(exc.__cause__, errors.DeadlockDetected)):
                raise


def _dump_rows(tables: Iterable[str]) -> dict[str, str | None]:
    """Return the rows of each table as a JSON array, or None if it has none."""
    with connection.cursor() as cursor:
        cursor.execute(" UNION ALL ".join(map(_DUMP_SQL.format, tables)))
        return dict(cursor.fetchall())


@transaction.atomic
def _load_rows(dumps: Mapping[str, str]) -> None:
    """Replace the rows of tables by those from `_dump_rows`. Foreign keys are checked at the commit."""
    with connection.cursor() as cursor:
        for table, rows in dumps.items():
            cursor.execute(_LOAD_SQL.format(table), [rows])
    ContentType.objects.clear_cache()


@pytest.fixture
def lead(db: None) -> User:
    """A user in the group Leads, who can also edit, reveal and purge."""
    return create_user("lea", "Leads")


@pytest.fixture
def unrelated_rows(db: None) -> Iterator[None]:
    """Add unrelated letters, streams, queued messages and a run. Fail if the test has changed or locked any of them."""
    with add_unrelated_rows():
        yield


@pytest.fixture
def automatic_default(db: None) -> None:
    """Edit the last default policy, so that it recovers any error of the built-in queues once, after an hour."""
    from deadletters.models import RecoveryPolicy

    policy = RecoveryPolicy.objects.filter(name="any other reason")
    policy.update(mode="recover", max_recoveries=1, first_delay_seconds=3600)
