"""Tell whether the database has the schema of the running code, so that an upgrade need not stop every process.

Every release that changes SQL has a new migration, so Django's record of the migrations identifies the schema. The
conditions are SQL without parameters, which a caller can add to a query that it makes anyway.

A release runs these queries on the schema of the next release. So they may use only what every release keeps.
"""

# ruff: noqa: S608 - the SQL contains only quoted names of apps and migrations.

import pkgutil
from functools import cache
from pathlib import Path

from django.apps import apps
from psycopg.sql import quote

from queues.db import fetch_value
from queues.routers import list_app_labels

MIGRATE_LOCK = 0x7175_6575_6573_6D67
"""The key of the advisory lock that `migrate` holds while it changes our schema. It is "queuesmg" in ASCII."""
NEWER_ADVICE = "A later version of Deadletters has migrated the database. Nothing was changed. Use that version."

# The release that has installed the SQL functions, or ''. It differs from the migrations between the two steps of a
# rollback. Calling the function would be an error where it is missing, so this reads the name from its body.
_FUNCTIONS_VERSION = "coalesce(split_part(pg_get_functiondef(to_regproc('queues_get_version')), '''', 2), '')"


@cache  # An upgrade in place replaces the files, but not the code that is running.
def list_migrations(app_label: str) -> frozenset[str]:
    """Return the names of an installed app's migrations."""
    # Django's MigrationLoader would import every migration of the host project, which is too slow.
    directory = Path(apps.get_app_config(app_label).path, "migrations")
    return frozenset(module.name for module in pkgutil.iter_modules([str(directory)]))


def get_version() -> str:
    """Return the name of the latest migration of `queues`. A later release has a name that sorts after it."""
    return max(list_migrations("queues"))


@cache
def _build_arrays(app_labels: tuple[str, ...]) -> tuple[str, str]:
    """Return two SQL arrays: the apps' migrations that the database has applied, and those that this code has."""
    known = [f"{label}.{name}" for label in app_labels for name in sorted(list_migrations(label))]
    applied = f"ARRAY(SELECT app || '.' || name FROM django_migrations WHERE app = ANY ({quote(list(app_labels))}))"
    return applied, f"{quote(known)}::text[]"


def build_newer_condition() -> str:
    """Return an SQL condition that is true if a later release has changed the tables or the functions."""
    applied, known = _build_arrays(tuple(list_app_labels()))
    return f"""(NOT {applied} <@ {known} OR {_FUNCTIONS_VERSION} COLLATE "C" > {quote(get_version())})"""


def is_newer() -> bool:
    """Return True if a later release has changed the schema, so that this process must be replaced."""
    return bool(fetch_value(f"SELECT {build_newer_condition()}"))


def _build_current_condition() -> str:
    applied, known = _build_arrays(tuple(list_app_labels()))
    return f"""(SELECT applied <@ known AND applied @> known AND {_FUNCTIONS_VERSION} = {quote(get_version())}
                  FROM (SELECT {applied}, {known} OFFSET 0) m (applied, known))"""


def is_current() -> bool:
    """Return True if the database has exactly the migrations and the functions of this release."""
    return bool(fetch_value(f"SELECT {_build_current_condition()}"))


def build_work_condition() -> str:
    """Return an SQL condition that is true if work may start: the schema is current, and no `migrate` is changing it.

    The condition shares MIGRATE_LOCK until its transaction ends. So once `migrate` has that lock, it sees every lease
    that was taken under this condition. As a subquery, the condition is evaluated once, before the rest of the query.
    """
    return f"(SELECT pg_try_advisory_xact_lock_shared({MIGRATE_LOCK}) AND {_build_current_condition()})"


def may_work() -> bool:
    """Return the value of `build_work_condition`."""
    return bool(fetch_value(f"SELECT {build_work_condition()}"))
