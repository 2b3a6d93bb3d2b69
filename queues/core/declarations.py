"""Convert the payload of a `MessageType` between its class and JSON, with Pydantic's `TypeAdapter`.

Only a declaration imports this module, because Pydantic is optional.

Pydantic's own errors quote the input, a dictionary's keys and a validator's text, any of which can be a secret. So they
never leave this module, not even as the context of another exception.
"""

import dataclasses
import json
from collections import OrderedDict
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from decimal import Decimal
from typing import Any

from pydantic import BaseModel, TypeAdapter, ValidationError
from pydantic_core import PydanticSerializationError

from deadletters.common.text import excerpt
from queues.core.exceptions import InvalidDeclaration, InvalidMessage, PayloadMismatch
from queues.core.mismatches import ANY_KEY, describe_mismatch
from queues.core.payloads import UNSET_TOO_LONG
from queues.core.schemas import FieldMissing, Node, build_validator, item_indexes, list_children, read_schema
from queues.core.unset import Path, drop_unknown, list_unset, parse_paths, restore_fields_set

_SCALARS = (str, int, float, type(None))
_MAX_INTEGER = 10**4_000
"""Python and Pydantic convert no more than 4,300 digits."""
_LARGE_LENGTH = 100_000
_ALIAS_REMEDY = (
    ". The class writes a key that it does not read. Give the field one alias for both directions, or declare the key"
    ' as a field. To drop the key instead, set extra="ignore"'
)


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
        self.payload_class = payload_class
        self.root, nodes = read_schema(self.adapter.core_schema)
        self.validator = build_validator(self.adapter.core_schema, nodes)
        self.stopping_validator = build_validator(self.adapter.core_schema, nodes, stops_at_missing=True)
        self.has_unions = any(node.kind == "union" and node.is_container for node in nodes.values())
        with_defaults = [node for node in nodes.values() if any(field.default for field in node.fields)]
        self.has_defaults = bool(with_defaults)
        self.has_fields_set = any(node.kind == "model-fields" for node in with_defaults)

    def dump(self, payload: T) -> tuple[bytes, str]:
        """Return the JSON of a payload, and the list of its unset fields, which `queues.core.unset` describes.

        Raises:
            InvalidMessage: A handler would not get an equal object.
        """
        raw = self._dump(payload)
        if raw is None:
            names = (name for name in _get_fields(payload) or () if self._dump(payload, {name}) is None)
            path = next((f"payload.{name}" for name in names), "the payload")
            problem = f"{path} cannot be converted to JSON. Check its type, and its serializer if any"
        else:
            problem = self._check_round_trip(payload, raw)
        if raw is not None and not problem:
            paths = list_unset(payload, json.loads(raw), self.root.options) if self.has_defaults else ()
            return raw, ",".join(paths)
        classes = [dict if option.kind == "typed-dict" else option.cls for option in self.root.options]
        is_other_class = all(classes) and type(payload) not in (self.payload_class, *classes)
        # A model with parameters, such as Page[int], is a subclass of the class that senders instantiate.
        if is_other_class and type(payload).__name__ != self.class_name.partition("[")[0]:
            problem = f"Expected {self.class_name}, got {type(payload).__name__}. Send an instance of {self.class_name}"
        raise InvalidMessage(problem)

    def _dump(self, payload: T, include: set[str] | None = None) -> bytes | None:
        """Return the JSON of the payload, or of its fields in `include`. Return None if Pydantic cannot dump it."""
        try:
            return self.adapter.dump_json(payload, include=include, by_alias=True, round_trip=True, warnings=False)
        except PydanticSerializationError:
            return None

    def _check_round_trip(self, payload: T, raw: bytes) -> str:
        """Return the reason why `raw` would not be loaded as `payload`, or ""."""
        try:
            difference = _find_difference(payload, self._validate(raw))
        except PayloadMismatch as error:
            remedy = _ALIAS_REMEDY if "(unknown field)" in error.problems else ""
            return f"the payload does not fit {self.class_name}: {error.problems}{remedy}"
        if difference is None:
            return ""
        return (
            f"payload{excerpt(difference, 300)} would arrive as another value. Check that it has its declared type,"
            " and that JSON can represent it"
        )

    def load(self, document: object, unset: str = "") -> T:
        """Convert a result of `decode_payload`, from which unknown fields that are listed in `unset` may be removed.

        Raises `PayloadMismatch`, or what a validator raises by mistake.
        """
        if unset == UNSET_TOO_LONG and self.has_fields_set:
            raise PayloadMismatch(self.class_name, "the list of its unset fields was too long for the broker")
        if not unset:
            return self._load(document)
        paths = parse_paths(unset)
        token = item_indexes.set({})
        try:
            payload = self._load_known(document, paths)
            if self.has_fields_set:
                restore_fields_set(payload, document, paths, self.root.options)
        finally:
            item_indexes.reset(token)
        return payload

    def _load_known(self, document: object, paths: Sequence[Path]) -> T:
        # A validator may want a field that its class does not declare, so keep such fields for the first try. But a
        # union would then choose another of its members.
        if not self.has_unions:
            with suppress(PayloadMismatch):
                return self._load(document)
        drop_unknown(document, paths, self.root.options)
        return self._load(document)

    def _load(self, document: object) -> T:
        try:
            text = json.dumps(document)
        except TypeError, ValueError:
            text = None
        if text is not None:
            return self._validate(text)
        # A number is too long for a float, so Pydantic's JSON parser would round it, even for a Decimal. But its rules
        # for strict fields and unions are other ones for Python values, so the JSON decides whether the payload fits.
        rounded: list[object] = []
        payload = self._validate(json.dumps(_replace_long_numbers(document, self.root.options, rounded)))
        return self._call(self.validator.validate_python, document, strict=False) if rounded else payload

    def _validate(self, text: str | bytes) -> T:
        # The error for each field that is missing from JSON gets a copy of the whole object, whereas errors about
        # Python values share theirs. In a union, a missing field is no reason to stop.
        if len(text) > _LARGE_LENGTH and not self.has_unions:
            with suppress(FieldMissing):
                return self._call(self.stopping_validator.validate_json, text)
            self._call(self.validator.validate_python, json.loads(text), strict=False)
        return self._call(self.validator.validate_json, text)

    def _call(self, validate: Callable[..., T], value: object, **options: bool) -> T:
        try:
            return validate(value, **options)
        except ValidationError as error:
            mismatch = describe_mismatch(error, self.class_name, self.root)
        raise mismatch


def _replace_long_numbers(value: Any, options: Sequence[Node], rounded: list[object]) -> Any:
    """Return a copy of a JSON value that `json.dumps` accepts. Add each number that loses digits to `rounded`."""
    if isinstance(value, dict):
        return {key: _replace_long_numbers(item, list_children(options, key), rounded) for key, item in value.items()}
    if isinstance(value, list):
        children = list_children(options, 0)
        return [_replace_long_numbers(item, children, rounded) for item in value]
    is_long_integer = isinstance(value, int) and abs(value) > _MAX_INTEGER
    if not is_long_integer and not isinstance(value, Decimal):
        return value
    kinds = {option.kind for option in options}
    if kinds == {"decimal"}:
        return str(Decimal(value))
    if kinds != {"float"}:
        rounded.append(value)
    if is_long_integer:
        return _MAX_INTEGER if value > 0 else -_MAX_INTEGER
    return float(value)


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
