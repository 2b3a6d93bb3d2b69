"""Shared fixtures: temporary handler registration and fast database clean-up."""

import gc
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

import pytest
from django.db import OperationalError, connection
from django.test import TransactionTestCase
from psycopg import errors

from queues.core.registry import Registry, registry
from queues.models import DeadLetterSubscription, PerspectiveSubscription

_USED_TABLES_SQL = """
SELECT relname FROM pg_class
 WHERE relnamespace = current_schema()::regnamespace AND relkind = 'r' AND pg_relation_size(oid) > 0
"""
_CHECKSUM_SQL = "SELECT '{0}', (SELECT coalesce(sum(hashtextextended(t::text, 0)), 0) FROM {0} t)"


def pytest_collection_finish() -> None:
    """Exclude the collected modules from garbage collection, which saves about 12% of CPU time."""
    gc.collect()
    gc.freeze()


@pytest.fixture
def handlers() -> Iterator[Registry]:
    """Unregister the test's handlers afterwards."""
    with registry.temporary() as scratch:
        yield scratch


@pytest.fixture(scope="session")
def django_db_setup(django_db_setup: None, django_db_blocker: Any) -> Iterator[None]:
    """Truncate only the used tables after a transactional test, because a full flush is slower than most tests.

    If the test changed rows that `migrate` creates, fall back to the flush, which recreates them.
    """
    with django_db_blocker.unblock():
        subscriptions = _get_subscriptions()
        baseline = dict(_get_checksums(_get_used_tables()))
        connection.close()
    flush = TransactionTestCase._fixture_teardown

    def restore(case: TransactionTestCase) -> None:
        _truncate(_get_used_tables() - baseline.keys())
        for model, keys in subscriptions.items():
            model.objects.exclude(pk__in=keys).delete()
        if _get_checksums(baseline) != baseline:
            flush(case)
            baseline.update(_get_checksums(baseline))
            subscriptions.update(_get_subscriptions())

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(TransactionTestCase, "_fixture_teardown", restore)
        yield


def _get_subscriptions() -> dict[Any, list[int]]:
    """Return the IDs of the subscriptions by model. Many tests add one, which should not cost a flush."""
    models = (DeadLetterSubscription, PerspectiveSubscription)
    return {model: list(model.objects.values_list("pk", flat=True)) for model in models}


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
    statement = f"TRUNCATE {names} CASCADE"
    if '"deadletters_operator_actions"' in names:
        # The trigger allows only a full flush. The three statements run in one transaction.
        switch = "ALTER TABLE deadletters_operator_actions {} TRIGGER deadletters_audit_no_truncate"
        statement = f"{switch.format('DISABLE')}; {statement}; {switch.format('ENABLE')}"
    for can_retry in (True, True, False):
        try:
            with connection.cursor() as cursor:
                cursor.execute(statement)
            return
        except OperationalError as exc:
            if not (can_retry and isinstance(exc.__cause__, errors.DeadlockDetected)):
                raise


def _get_checksums(tables: Iterable[str]) -> Mapping[str, Any]:
    """Return a checksum of each table's rows."""
    with connection.cursor() as cursor:
        cursor.execute(" UNION ALL ".join(_CHECKSUM_SQL.format(name) for name in sorted(tables)))
        return dict(cursor.fetchall())
