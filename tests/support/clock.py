"""Simulate the passing of time, so that tests can keep the default attempts, delays and policies without waiting.

The product uses the database's clock. `advance` therefore moves the stored timestamps into the past, which has the same
effect as moving the clock forward.
"""

from collections.abc import Iterable
from datetime import timedelta
from functools import cache

from django.apps import apps
from django.db import connection
from django.db.models import DateTimeField, Model, TextField
from django.db.models.expressions import RawSQL

from deadletters.models import DeadLetter, Generation, Occurrence, RecoveryItem, RecoveryRun, RecoveryToken
from queues.db import execute
from queues.routers import list_app_labels
from queues.workers import circuits
from tests.support.unrelated import SEEDED_MODELS, own

RECOVERY_MODELS = (RecoveryRun, RecoveryItem, RecoveryToken, Occurrence, DeadLetter, Generation)
"""The models whose timestamps decide when a policy recovers a letter."""

# `advance` skips the audit log, which cannot be updated, and the hour and minute columns that are keys of counts.
_FIXED_TABLES = ("deadletters_operator_actions",)
_FIXED_COLUMNS = ("hour", "minute")
_SHIFT = "<shift>"
_ORIGIN_ASSIGNMENT = f"""
origin = CASE WHEN origin ? 'imported_at'
              THEN origin || jsonb_build_object('imported_at', (origin ->> 'imported_at')::timestamptz - {_SHIFT})
              ELSE origin END
"""


def advance(duration: timedelta = timedelta(), *, only: Iterable[type[Model]] = (), **units: float) -> None:
    """Simulate that time has passed, as in `advance(minutes=5)` or `advance(LEASE)`.

    Timestamps after the year 8000 stand for "never", and are left unchanged.

    Args:
        duration: The time that passes, unless it is given in `units`, which are those of `timedelta`.
        only: Time passes only for these models. Beside a real worker, pass `RECOVERY_MODELS`, so that its leases and
            heartbeats do not expire.
    """
    duration += timedelta(**units)
    if not only:
        # The delivery log is partitioned by month, and its rows may move into the previous month.
        execute("SELECT queues_create_log_partitions(1, now() - interval '1 month')")
        circuits.reset()  # The circuit breakers also keep suspensions in memory.
    statements = ";".join(filter(None, map(_build_update, only or _list_models())))
    with connection.cursor() as cursor:
        cursor.execute(statements.replace(_SHIFT, f"interval '{duration.total_seconds()} seconds'"))


@cache
def _build_update(model: type[Model]) -> str:
    """Return a statement that moves back the timestamps of the test's own rows, or "" if the model has none."""
    assignments = [
        f"{name} = CASE WHEN {name} < '8000-01-01' THEN {name} - {_SHIFT} ELSE {name} END"
        for field in model._meta.concrete_fields
        if isinstance(field, DateTimeField) and (name := field.column) not in _FIXED_COLUMNS
    ]
    if not assignments:
        return ""
    if model is DeadLetter:
        assignments.append(_ORIGIN_ASSIGNMENT)
    statement = f"UPDATE {model._meta.db_table} SET {', '.join(assignments)}"
    if model not in SEEDED_MODELS:
        return statement
    rows = own(model).values_list(RawSQL("ctid", [], TextField())).query
    return f"{statement} WHERE ctid IN ({connection.ops.compose_sql(*rows.sql_with_params())})"


def _list_models() -> list[type[Model]]:
    return [
        model
        for label in list_app_labels()
        for model in apps.get_app_config(label).get_models()
        if model._meta.managed and not model._meta.proxy and model._meta.db_table not in _FIXED_TABLES
    ]
