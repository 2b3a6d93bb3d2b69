"""Several small reads in one round trip."""

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from django.db import DEFAULT_DB_ALIAS, connection
from django.db.models import Field, Model, QuerySet


@dataclass(frozen=True, kw_only=True)
class Part:
    """A read of a few rows of one model, in their order: of all columns, those in `only`, or those not in `without`."""

    rows: QuerySet[Any]
    only: Sequence[str] = ()
    without: Sequence[str] = ()

    @property
    def fields(self) -> "Mapping[str, Field[Any, Any]]":
        """The columns that are read, in the model's order, by name of the column."""
        known = self.rows.model._meta.concrete_fields
        return {str(field.column): field for field in known if self._is_read(field.attname)}

    def _is_read(self, name: str) -> bool:
        return name in self.only if self.only else name not in self.without


@dataclass(frozen=True, kw_only=True)
class Written:
    """A statement that reads several parts at one moment, with its parameters and the shape of each part's rows."""

    sql: str
    parameters: Sequence[Any]
    shapes: Mapping[str, tuple[type[Model], "Mapping[str, Field[Any, Any]]"]]

    def read(self, values: Mapping[Any, Any] | None = None) -> Mapping[str, list[Any]]:
        """Return the rows of each part as instances of its model; columns that were not read are deferred.

        values: what some of the parameters stand for.
        """
        known = values or {}
        with connection.cursor() as cursor:
            cursor.execute(self.sql, [known.get(parameter, parameter) for parameter in self.parameters])
            found = cursor.fetchone()
        texts = zip(self.shapes.items(), found, strict=True)
        return {name: _instances(*shape, json.loads(text)) for (name, shape), text in texts}


def write(**parts: Part) -> Written:
    """Write one statement for all parts. For small rows only: they travel as JSON."""
    statements: list[str] = []
    parameters: list[Any] = []
    for part in parts.values():
        # Django writes what is deferred in half the time that it takes for values().
        read = part.rows.only(*part.only) if part.only else part.rows.defer(*part.without)
        statement, given = read.query.sql_with_params()
        statements.append(f"(SELECT coalesce(json_agg(p), '[]')::text FROM ({statement}) p)")  # noqa: S608 - the ORM's
        parameters += given
    shapes = {name: (part.rows.model, part.fields) for name, part in parts.items()}
    return Written(sql=f"SELECT {', '.join(statements)}", parameters=parameters, shapes=shapes)


def gather(**parts: Part) -> Mapping[str, list[Any]]:
    """Return the rows of each part, all of them of one moment."""
    return write(**parts).read()


def _instances(
    model: type[Model], fields: "Mapping[str, Field[Any, Any]]", rows: Sequence[Mapping[str, Any]]
) -> list[Model]:
    names = [field.attname for field in fields.values()]
    return [
        model.from_db(DEFAULT_DB_ALIAS, names, [field.to_python(row[name]) for name, field in fields.items()])
        for row in rows
    ]
