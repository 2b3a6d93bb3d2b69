"""Read and adapt the core schema that Pydantic builds for the class of a payload.

`read_schema` returns a graph of `Node`s, which says what a class expects at each place in its JSON. Our validator
differs from the class's own in three ways:

- It refuses an unknown field, unless the class that would have the field sets `extra`, or writes that key itself.
- It stops at the first invalid item of a collection, because each error takes about 1 kB.
- It notes the index of each item in `item_indexes`, before a set or a validator can reorder the items.
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import cached_property, partial
from types import get_original_bases
from typing import Any, NamedTuple, get_origin, is_typeddict

from pydantic import BaseModel, TypeAdapter, ValidationError
from pydantic_core import InitErrorDetails, SchemaValidator, core_schema

type Schema = Mapping[str, Any]

item_indexes: ContextVar[dict[int, tuple[int, object]]] = ContextVar("item_indexes")
"""Maps the `id()` of each validated item to its index in the JSON, and to the item, so that no ID is reused."""

_unread: ContextVar[Schema] = ContextVar("unread", default=frozendict())
"""The members of a JSON object that no field has read, until the instance that is built from it has been checked."""
_ABSENT = sentinel("_ABSENT")

UNKNOWN_FIELD_KINDS = ("extra_forbidden", "unexpected_keyword_argument")

_CLASS_KINDS = ("model", "dataclass", "typed-dict")
_FIELDS_KINDS = ("model-fields", "dataclass-args", "typed-dict")
_COLLECTION_KINDS = ("list", "tuple", "deque", "set", "frozenset", "dict", "frozendict", "ordered-dict", "counter")
_WRAPPED_KEYS = ("schema", "json_schema", "lax_schema")
_NESTED_KEYS = (*_WRAPPED_KEYS, "python_schema", "strict_schema", "items_schema", "values_schema", "extras_schema")
_NESTED_LIST_KEYS = ("fields", "choices", "steps", "definitions")


class FieldMissing(Exception):
    """A required field is missing. Unlike Pydantic's own error, this ends the validation."""


class Field(NamedTuple):
    """A declared field.

    Attributes:
        keys: The keys under which JSON can have the field: its name and its aliases.
        output_key: The key under which the class writes the field.
        default: The schema that has the field's `default` or `default_factory`. Empty if there is neither.
    """

    name: str
    keys: tuple[str, ...]
    output_key: str
    node: Node
    default: Schema
    is_required: bool


@dataclass(eq=False)
class Node:
    """A schema without the defaults, validators and other wrappers around it.

    Attributes:
        kind: The schema's type, such as "list" or "decimal".
        cls: The model, dataclass or TypedDict that has `fields`.
        config: The configuration of `cls`, including what it gets from the class that contains it.
        choices: The members of a union.
        items: The schemas of a collection's items, or of a dictionary's values.
        literals: The JSON values that a `Literal` accepts.
        computed_keys: The names and aliases of the computed fields.
        has_serializer: `cls` has a `model_serializer`.
    """

    kind: str
    cls: type | None = None
    config: Schema | None = None
    fields: list[Field] = field(default_factory=list)
    choices: list[Node] = field(default_factory=list)
    items: list[Node] = field(default_factory=list)
    literals: list[object] = field(default_factory=list)
    computed_keys: set[str] = field(default_factory=set)
    has_serializer: bool = False

    @cached_property
    def options(self) -> list[Node]:
        """The members of a union and of its nested unions, or else this node."""
        return [option for choice in self.choices for option in choice.options] or [self]

    @cached_property
    def fields_by_key(self) -> dict[str, Field]:
        """The fields by name and alias. An alias takes precedence over another field's name."""
        by_name = {key: each for each in self.fields for key in (each.name, each.output_key)}
        return by_name | {key: each for each in self.fields for key in each.keys}

    @cached_property
    def is_guarded(self) -> bool:
        """True for a class that leaves it to us to refuse unknown fields."""
        return self.cls is not None and _is_guarded(self.cls, self.config or {})

    @property
    def writes_other_keys(self) -> bool:
        """True for a guarded model or dataclass whose own JSON can have keys that it does not read."""
        if not self.is_guarded or self.kind == "typed-dict":
            return False
        has_one_way_alias = any(each.output_key not in each.keys for each in self.fields)
        return has_one_way_alias or self.has_serializer or bool(self.computed_keys)

    @cached_property
    def adapter(self) -> TypeAdapter[object]:
        return TypeAdapter(self.cls or object)

    @property
    def is_container(self) -> bool:
        return any(option.fields or option.items for option in self.options)


def list_children(options: Iterable[Node], key: str | int) -> list[Node]:
    """Return the nodes that can apply to the member `key` of a JSON value, to which one of `options` applies."""
    children = []
    for option in options:
        nodes = [option.fields_by_key[key].node] if key in option.fields_by_key else option.items
        children += [child for node in nodes for child in node.options]
    return children if len(children) < 2 else list(dict.fromkeys(children))


def read_schema(root: Schema) -> tuple[Node, dict[int, Node]]:
    """Return the node of `root`, and all nodes by the `id()` of their schemas."""
    definitions = _get_definitions(root)
    nodes: dict[int, Node] = {}

    def read(schema: Schema) -> Node:
        schema, owner = _unwrap(schema, definitions)
        if id(schema) in nodes:
            return nodes[id(schema)]
        node = nodes[id(schema)] = Node(schema["type"])  # Stored first, because a class can contain itself.
        if node.kind in _FIELDS_KINDS:
            node.cls, node.config = owner.get("cls"), owner.get("config")
            node.fields = [_read_field(name, each, read(each["schema"])) for name, each in _list_fields(schema)]
            node.has_serializer = "serialization" in owner
            for each in schema.get("computed_fields", ()):
                node.computed_keys |= {each["property_name"], each.get("alias") or each["property_name"]}
        node.items = list(map(read, _list_items(schema)))
        node.choices = list(map(read, _list_choices(schema)))
        if node.kind == "literal":
            node.literals = [getattr(value, "value", value) for value in schema["expected"]]
        return node

    return read(root), nodes


def _get_definitions(root: Schema) -> dict[str, Schema]:
    return {definition["ref"]: definition for definition in root.get("definitions", ())}


def _unwrap(schema: Schema, definitions: Mapping[str, Schema]) -> tuple[Schema, Schema]:
    """Return the schema inside of all wrappers, and the innermost class among them, if any."""
    owner: Schema = {}
    while True:
        if schema["type"] in _CLASS_KINDS:
            owner = schema
        if schema["type"] == "definition-ref":
            schema = definitions[schema["schema_ref"]]
        elif schema["type"] == "chain":
            schema = schema["steps"][0]
        elif key := next((key for key in _WRAPPED_KEYS if key in schema), None):
            schema = schema[key]
        else:
            return schema, owner


def _list_fields(schema: Schema) -> Iterable[tuple[str, Schema]]:
    fields = schema["fields"]
    return fields.items() if isinstance(fields, Mapping) else ((each["name"], each) for each in fields)


def _list_items(schema: Schema) -> list[Schema]:
    if schema["type"] == "named-tuple":
        return [each["schema"] for each in schema["fields"]]
    items = schema.get("items_schema") or schema.get("values_schema") or []
    return items if isinstance(items, list) else [items]


def _list_choices(schema: Schema) -> list[Schema]:
    choices = schema.get("choices", ())
    members = choices.values() if isinstance(choices, Mapping) else choices
    return [member[0] if isinstance(member, tuple) else member for member in members]


def _read_field(name: str, schema: Schema, node: Node) -> Field:
    alias = schema.get("validation_alias", name)
    paths = alias if isinstance(alias, list) else [alias]
    keys = tuple(path[0] if isinstance(path, list) else path for path in paths)
    default = schema["schema"] if schema["schema"]["type"] == "default" else {}
    output_key = schema.get("serialization_alias", name)
    return Field(name, keys, output_key, node, default, is_required=not default and schema.get("required", True))


def _is_guarded(cls: type, config: Schema) -> bool:
    # A dataclass or TypedDict gets the configuration of the model around it. "allow" loses nothing, so it can stay.
    return config.get("extra_fields_behavior") != "allow" and not _sets_extra(cls)


def _sets_extra(cls: type) -> bool:
    config = getattr(cls, "model_config", None) or getattr(cls, "__pydantic_config__", None) or {}
    if config.get("extra"):
        return True
    # A TypedDict does not inherit attributes.
    return is_typeddict(cls) and any(
        _sets_extra(get_origin(base) or base) for base in get_original_bases(cls) if base is not dict
    )


def build_validator(root: Schema, nodes: Mapping[int, Node], *, stops_at_missing: bool = False) -> SchemaValidator:
    """Return our validator. `nodes` comes from `read_schema`. With `stops_at_missing`, it can raise `FieldMissing`."""
    definitions = _get_definitions(root)

    def adapt(schema: Any, expanding: tuple[str, ...] = ()) -> Any:
        if isinstance(schema, list | tuple):
            return type(schema)(adapt(each, expanding) for each in schema)
        if not isinstance(schema, Mapping):  # The label of a union's member.
            return schema
        ref = schema.get("schema_ref")
        if ref and ref not in expanding and not _unwrap(schema, definitions)[1]:
            # Expand a type alias in place. As a definition, it would not be strict inside a strict class.
            return adapt(_without_ref(definitions[ref]), (*expanding, ref))
        copy = _map_nested(schema, partial(adapt, expanding=expanding))
        if schema["type"] in ("model", "dataclass"):
            return _adapt_class(copy, schema, nodes.get(id(_unwrap(schema, definitions)[0])))
        adapted = _adapt_one(copy, nodes.get(id(schema)))
        return _stop_if_missing(adapted) if stops_at_missing else adapted

    # Without `_use_prebuilt`, Pydantic would use the validators that the classes already have.
    return SchemaValidator(adapt(root), _unwrap(root, definitions)[1].get("config"), _use_prebuilt=False)


def _map_nested(schema: Schema, function: Callable[[Any], Any]) -> dict[str, Any]:
    result = dict(schema)
    for key in schema.keys() & (*_NESTED_KEYS, *_NESTED_LIST_KEYS):
        if key in _NESTED_LIST_KEYS and isinstance(schema[key], Mapping):
            result[key] = {name: function(each) for name, each in schema[key].items()}
        else:
            result[key] = function(schema[key])
    return result


def _stop_if_missing(schema: Schema) -> Schema:
    if schema["type"] not in ("model-field", "dataclass-field", "typed-dict-field"):
        return schema
    if schema["schema"]["type"] == "default" or not schema.get("required", True):
        return schema
    optional = {"required": False} if schema["type"] == "typed-dict-field" else {}
    return {**schema, **optional, "schema": core_schema.with_default_schema(schema["schema"], default_factory=_stop)}


def _stop() -> None:
    raise FieldMissing


def _adapt_class(schema: Schema, original: Schema, node: Node | None) -> Schema:
    """Adapt a copy of `original`, the schema of a model or dataclass, whose nested schemas are already adapted."""
    result: Schema = _without_ref(schema) | ({"custom_init": False} if original.get("custom_init") else {})
    if node and node.writes_other_keys and node.cls is schema["cls"]:
        result = core_schema.no_info_after_validator_function(partial(_check_unread, node), result)
    if original.get("custom_init"):
        # The model's `__init__` uses the model's own validator, so look for unknown fields first.
        check = core_schema.no_info_wrap_validator_function(_check_keys, result)
        result = core_schema.chain_schema([check, _without_ref(original)])
    return {**result, "ref": schema["ref"]} if "ref" in schema else result


def _collect_unread(schema: Schema, node: Node) -> Schema:
    """Return a schema of fields that puts unknown members into `_unread`, instead of refusing them."""
    schema = {**schema, "extra_behavior": "allow"}
    if node.kind == "dataclass-args":
        # An unknown member with the name of an aliased field would overwrite that field, so give it another name.
        anything = core_schema.with_default_schema(core_schema.any_schema(), default=_ABSENT)
        names = [each.name for each in node.fields if each.name not in each.keys]
        others = [core_schema.dataclass_field(f"\0{name}", anything, validation_alias=name) for name in names]
        schema["fields"] = [*schema["fields"], *others]
    return core_schema.no_info_after_validator_function(partial(_take_unread, node), schema)


def _take_unread(node: Node, result: tuple[Any, ...]) -> tuple[Any, ...]:
    names = {each.name for each in node.fields}
    if node.kind == "model-fields":
        values, unread, fields_set = result
        _unread.set(unread)
        return values, None, fields_set - (unread.keys() - names)
    values, init_values = result
    unread = {key.removeprefix("\0"): values.pop(key) for key in values.keys() - names}
    read_names = names if (node.config or {}).get("validate_by_name") else ()
    _unread.set({key: value for key, value in unread.items() if value is not _ABSENT and key not in read_names})
    return values, init_values


def _check_unread(node: Node, instance: object) -> object:
    """Refuse the unread members, except those that the class writes itself.

    A field with an alias for only one direction is written but not read. It is accepted if the instance has the same
    value anyway, which is its default.
    """
    unread = {key: value for key, value in _unread.get().items() if key not in node.computed_keys}
    _unread.set({})
    if not unread:
        return instance
    try:
        written = dict(node.adapter.dump_python(instance, mode="json", by_alias=True, round_trip=True, warnings=False))
    except Exception:  # A serializer can raise anything, or return no object.
        written = {}
    unknown = []
    for key, value in unread.items():
        declared = node.fields_by_key.get(key)
        if key not in written or (declared and written[key] != value):
            unknown.append(key)
        elif declared and isinstance(instance, BaseModel):
            instance.model_fields_set.add(declared.name)
    if unknown:
        errors = [InitErrorDetails(type="extra_forbidden", loc=(key,), input=None) for key in sorted(unknown)[:100]]
        raise ValidationError.from_exception_data("payload", errors)
    return instance


def _adapt_one(schema: dict[str, Any], node: Node | None) -> Schema:
    """Adapt a copy of a schema, whose nested schemas are already adapted."""
    kind = schema["type"]
    if node and node.writes_other_keys:
        return _collect_unread(schema, node)
    if node and node.is_guarded and not schema.get("extras_schema"):
        return {**schema, "extra_behavior": "forbid"}
    if kind == "dataclass-field" and schema.get("init") is False:
        # Pydantic dumps such a field, but does not load it, so it would count as unknown. Load it, and drop its value.
        refusal = core_schema.no_info_plain_validator_function(_refuse)
        if schema["schema"]["type"] == "default":
            return {**schema, "init": True, "schema": {**schema["schema"], "schema": refusal, "on_error": "default"}}
        return {**schema, "init": True, "schema": core_schema.with_default_schema(refusal, on_error="omit")}
    if kind not in _COLLECTION_KINDS:
        return schema
    schema["fail_fast"] = True
    if not node or not any(item.is_container for item in node.items):
        return schema
    convert = {"set": set, "frozenset": frozenset}.get(kind)
    inner = _without_ref(schema) | ({"type": "list"} if convert else {})
    return core_schema.no_info_after_validator_function(partial(_note_indexes, convert), inner, ref=schema.get("ref"))


def _without_ref(schema: Schema) -> dict[str, Any]:
    return {key: value for key, value in schema.items() if key != "ref"}


def _refuse(_value: object) -> None:
    raise ValueError


def _check_keys(value: object, validate: Callable[[object], object]) -> object:
    try:
        validate(value)
    except ValidationError as error:
        details = error.errors(include_url=False, include_context=False, include_input=False)
        if any(detail["type"] in UNKNOWN_FIELD_KINDS for detail in details):
            raise
    return value


def _note_indexes(convert: Callable[[Collection[object]], object] | None, items: Collection[object]) -> object:
    if (indexes := item_indexes.get(None)) is not None:
        values = items.values() if isinstance(items, Mapping) else items
        indexes.update((id(item), (index, item)) for index, item in enumerate(values))
    return convert(items) if convert else items
