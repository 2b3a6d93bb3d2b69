"""A database router for projects whose own routers would send Deadletters' queries to another database."""

from typing import Any

from django.db import DEFAULT_DB_ALIAS
from django.db.models import Model

APP_LABELS = ("queues", "deadletters")


class DefaultDatabaseRouter:
    """Keeps the queues and dead letters on the default database, and leaves other models to the next router.

    The ORM queries of these two apps share transactions and locks with raw SQL, which always runs on the default
    connection.
    """

    def db_for_read(self, model: type[Model], **_: Any) -> str | None:
        return DEFAULT_DB_ALIAS if model._meta.app_label in APP_LABELS else None

    db_for_write = db_for_read

    def allow_migrate(self, db: str, app_label: str, **_: Any) -> bool | None:
        # On the default database, return None rather than True. True would overrule a later router that chooses among
        # the schemas of that database, as django-tenants does.
        return False if app_label in APP_LABELS and db != DEFAULT_DB_ALIAS else None
