"""Field types and constraint conditions that the `queues` and `deadletters` apps share."""

from typing import Any

from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.models import JSONField, Q, Value
from django.db.models.expressions import Expression
from django.db.models.functions import Cast


class JSONTextField(JSONField):
    """A jsonb column that is returned as unparsed JSON text.

    A payload can be nested more deeply than Python can parse, and one such row must not break a whole query.
    """

    def from_db_value(self, value: Any, _expression: Expression, _connection: BaseDatabaseWrapper) -> Any:
        return value

    def to_python(self, value: Any) -> Any:
        """Convert JSON text from a fixture to an expression that PostgreSQL parses when the row is saved.

        `dumpdata` writes this field as JSON text. `JSONField` would load that text as a single JSON string.
        """
        return Cast(Value(value), JSONField()) if isinstance(value, str) else value


TIMESTAMP_RANGE = ("1900-01-01T00:00:00Z", "9998-12-31T23:59:59.999999Z")


def timestamps_in_range(*columns: str) -> Q:
    """Return a check condition that limits timestamp columns to `TIMESTAMP_RANGE`. NULL passes the check.

    PostgreSQL also accepts infinity and years BC, which Python cannot represent.
    """
    return Q(**{f"{column}__range": TIMESTAMP_RANGE for column in columns})
