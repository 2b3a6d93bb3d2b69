"""A database router for projects whose own routers would send Deadletters' queries to another database."""

from typing import Any

from django.apps import apps
from django.db import DEFAULT_DB_ALIAS
from django.db.models import Model

CORE_APPS = ("queues", "deadletters")


def list_app_labels() -> list[str]:
    """Return the labels of our installed apps in dependency order: the core apps, and then the optional apps."""
    core = [name for name in CORE_APPS if apps.is_installed(name)]
    optional = [app.label for app in apps.get_app_configs() if app.name.startswith("deadletters.contrib.")]
    return [*core, *optional]


class DefaultDatabaseRouter:
    """Keeps the queues and dead letters on the default database, and leaves other models to the next router.

    The ORM queries of our apps share transactions and locks with raw SQL, which always runs on the default
    connection.
    """

    def db_for_read(self, model: type[Model], **_: Any) -> str | None:
        return DEFAULT_DB_ALIAS if model._meta.app_label in list_app_labels() else None

    db_for_write = db_for_read

    def allow_migrate(self, db: str, app_label: str, **_: Any) -> bool | None:
        # On the default database, return None rather than True. True would overrule a later router that chooses among
        # the schemas of that database, as django-tenants does.
        return False if app_label in list_app_labels() and db != DEFAULT_DB_ALIAS else None
