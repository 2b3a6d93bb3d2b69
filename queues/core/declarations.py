"""Convert the payload of a `MessageType` between its class and JSON, with Pydantic's `TypeAdapter`.

Only a declaration imports this module, because Pydantic is optional.

Pydantic's own errors quote the input, a dictionary's keys and a validator's text, any of which can be a secret. So they
never leave this module, not even as the context of another exception.
"""

import dataclasses
import json
from collections import OrderedDict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import datetime
from typing import Any, get_args

from pydantic import BaseModel, TypeAdapter, ValidationError
from pydantic_core import PydanticSerializationError, core_schema

from deadletters.common.text import excerpt
from queues.core.exceptions import InvalidDeclaration, InvalidMessage, PayloadMismatch

Schema = Mapping[str, Any]

MAX_PROBLEMS = 10
ANY_KEY = "*"
"""Stands for a list's index, a dictionary's key or an unknown field, so that equal mismatches have equal texts."""
_ERROR_KINDS = frozenset(get_args(core_schema.ErrorType))
_SCALARS = (str, int, float, type(None))


class Adapter[T]:
    """Dumps and loads the payloads of one class.

    Raises:
        InvalidDeclaration: Pydantic cannot adapt the class.
    """

    def __init__(self, name: str, payload_class: type[T]) -> None:
        self.class_name = getattr(payload_class, "__name__", repr(payload_class))
        try:
            self.adapter = TypeAdapter(payload_class)
            # An undefined annotation would otherwise fail at the first message.
            self.adapter.rebuild(raise_errors=True)
        except Exception as error:  # Pydantic raises several kinds, and runs the class's own hooks.
            raise InvalidDeclaration(
                f"{self.class_name} cannot be the payload of {name}. Pass a dataclass or a Pydantic model, whose fields"
                f" have types that Pydantic supports, and that are defined before the declaration. {error}"
            ) from error

    def dump(self, payload: T) -> bytes:
        """Return the JSON of a payload. Raises `InvalidMessage` unless a handler would get an equal object from it."""
        raw = self._dump(payload)
        if raw is None:
            names = (name for name in _get_fields(payload) or () if self._dump(payload, {name}) is None)
            path = next((f"payload.{name}" for name in names), "the payload")
            raise InvalidMessage(f"{path} cannot be converted to JSON. Check its type, and its serializer if any")
        try:
            difference = _find_difference(payload, self.load_json(raw))
        except PayloadMismatch as error:
            raise InvalidMessage(f"the payload does not fit {self.class_name}: {error.problems}") from None
        if difference == "":
            raise InvalidMessage(f"the payload must be an instance of {self.class_name}, not {type(payload).__name__}")
        if difference:
            raise InvalidMessage(
                f"payload{excerpt(difference, 300)} would arrive as another value. Check that it has its declared type,"
                " and that JSON can represent it"
            )
        return raw

    def _dump(self, payload: T, include: set[str] | None = None) -> bytes | None:
        """Return the JSON of the payload, or of its fields in `include`. Return None if Pydantic cannot dump it."""
        try:
            return self.adapter.dump_json(payload, include=include, by_alias=True, round_trip=True, warnings=False)
        except PydanticSerializationError:
            return None

    def load(self, value: object) -> T:
        """Convert a result of `decode_payload`. Raises `PayloadMismatch`, or what a validator raises by mistake."""
        try:
            text = json.dumps(value)
        except TypeError, ValueError:
            text = None
        if text is not None:
            return self.load_json(text)
        # A number is too long for a float. Pydantic's JSON parser would round it, even for a Decimal.
        try:
            return self.adapter.validate_python(value, strict=False)
        except ValidationError as error:
            mismatch = self._describe(error)
        raise mismatch

    def load_json(self, text: str | bytes) -> T:
        try:
            return self.adapter.validate_json(text)
        except ValidationError as error:
            mismatch = self._describe(error)
        raise mismatch

    def _describe(self, error: ValidationError) -> PayloadMismatch:
        schema: Schema = self.adapter.core_schema
        definitions = {definition["ref"]: definition for definition in schema.get("definitions", ())}
        problems = set()
        for detail in error.errors(include_url=False, include_context=False, include_input=False)[:1_000]:
            kind = detail["type"] if detail["type"] in _ERROR_KINDS else "value_error"  # A validator can invent a kind.
            problems.add(f"{_name_location(detail['loc'], schema, definitions) or 'payload'} ({kind})")
        return PayloadMismatch(self.class_name, ", ".join(sorted(problems)[:MAX_PROBLEMS]))


def _name_location(location: Sequence[str | int], root: Schema, definitions: Mapping[str, Schema]) -> str:
    """Return a path such as "lines.*.sku". The schema tells the declared fields from the keys of the input."""
    names = []
    schemas: list[Schema] = [root]
    for part in location:
        containers = [container for schema in schemas for container in _unwrap(schema, definitions)]
        choices = [choice for container in containers for choice in _list_choices(container)]
        fields = [field for container in containers for aliases, field in _list_fields(container) if part in aliases]
        items = [item for container in containers for item in _list_items(container)]
        if fields and not items:
            names.append(str(part))
        elif not choices:  # Pydantic also names the member of a union, which is left out.
            names.append(ANY_KEY)
        schemas = [*choices, *fields, *items]
    return ".".join(names)


def _unwrap(schema: Schema, definitions: Mapping[str, Schema]) -> Iterator[Schema]:
    """Yield the schemas inside of defaults, validators and the like, which add nothing to an error's location."""
    inner = [schema[key] for key in ("schema", "json_schema", "lax_schema") if key in schema]
    inner += schema.get("steps", ())
    if schema.get("schema_ref") in definitions:
        inner.append(definitions[schema["schema_ref"]])
    if not inner:
        yield schema
    for each in inner:
        yield from _unwrap(each, definitions)


def _list_choices(schema: Schema) -> list[Schema]:
    choices = schema.get("choices", ())
    members = choices.values() if isinstance(choices, Mapping) else choices
    return [member[0] if isinstance(member, tuple) else member for member in members]


def _list_fields(schema: Schema) -> Iterator[tuple[list[object], Schema]]:
    """Yield the names, including the aliases, and the schema of each field."""
    fields = schema.get("fields", ())
    for name, field in fields.items() if isinstance(fields, Mapping) else ((field["name"], field) for field in fields):
        alias = field.get("validation_alias")
        paths = alias if isinstance(alias, list) else [alias]
        yield [name, *(path[0] if isinstance(path, list) else path for path in paths)], field


def _list_items(schema: Schema) -> list[Schema]:
    items = schema.get("items_schema") or schema.get("values_schema") or []
    return items if isinstance(items, list) else [items]


def _get_fields(value: object) -> Mapping[str, object] | None:
    if isinstance(value, BaseModel):
        # The names of extra fields are input, so they stay the keys of a dictionary.
        names = (*type(value).model_fields, *value.__private_attributes__, "model_extra")
        return {name: getattr(value, name, None) for name in names}
    if dataclasses.is_dataclass(value):
        return {field.name: getattr(value, field.name, None) for field in dataclasses.fields(value)}
    return None


def _find_difference(sent: object, received: object) -> str | None:
    """Return the path of a value that differs, such as ".lines[0].price", or None.

    `==` would name no field, and would skip those that a class does not compare. It also finds a time in the repeated
    hour of a clock change unequal to the same instant in another zone.
    """
    if isinstance(sent, datetime) and isinstance(received, datetime) and sent.tzinfo and received.tzinfo:
        return "" if sent - received else None
    if isinstance(received, OrderedDict) and len(received) > 1:  # jsonb would sort the keys.
        return ""
    members = None if isinstance(sent, _SCALARS) else _pair_members(sent, received)
    if members is None:
        return None if sent == received else ""
    for step, value, other in members:
        if (path := _find_difference(value, other)) is not None:
            return step + path
    return None


def _pair_members(sent: object, received: object) -> Iterable[tuple[str, object, object]] | None:
    """Return the step of the path and both values of each member, or None unless both are containers of one shape."""
    if isinstance(sent, Mapping) and isinstance(received, Mapping) and sent.keys() == received.keys():
        return ((f"[{ANY_KEY}]", value, received[key]) for key, value in sent.items())
    if type(sent) is not type(received):
        return None
    if isinstance(sent, list | tuple) and isinstance(received, list | tuple) and len(sent) == len(received):
        return ((f"[{index}]", value, received[index]) for index, value in enumerate(sent))
    if (fields := _get_fields(sent)) is None:
        return None
    others = _get_fields(received) or {}
    return ((f".{name}", value, others.get(name)) for name, value in fields.items())
