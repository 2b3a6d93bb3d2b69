"""List the fields of a typed payload that its sender has not set, and apply that list for the handler.

The JSON has every field, because an omitted one would arrive as the default of the worker's build. The list tells the
worker which fields to leave out of `model_fields_set`, and which unknown fields it may ignore. A field of a dataclass
counts as unset if it has its default.

The list is text, such as "nickname,lines.#0-4+7.note,+tags":

- Commas separate paths, and dots their steps. A field's step is its percent-encoded key in the JSON.
- "#0-4+7" stands for the items 0 to 4, and 7. A dictionary's items are numbered in the order of their sorted keys,
  because a key is data that may have to be masked, and jsonb does not keep the order.
- "#x9f" stands for the same items, as a hexadecimal bit mask. The shorter form is used, because the list must fit into
  a broker's header.
- "+tags" is an unset field whose default was changed in place, or computed from other fields. It has data, so a worker
  must know the field.

Any sender or SQL client can write the list, so a path that leads nowhere is skipped.
"""

import dataclasses
import re
from collections import defaultdict, deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import lru_cache
from typing import Any, NamedTuple
from urllib.parse import quote, unquote

from pydantic import BaseModel, RootModel

from queues.core.schemas import Field, Node, item_indexes, list_children

type Key = str | int
type Step = str | tuple[range, ...]

_COLLECTIONS = (list, tuple, set, frozenset, deque)
_ITEMS = re.compile(r"#\d{1,9}(?:-\d{1,9})?(?:\+\d{1,9}(?:-\d{1,9})?)*+", re.ASCII)
_ITEM_MASK = re.compile(r"#x[0-9a-f]+")


class Path(NamedTuple):
    """An entry of the list: the `steps` to an object, and the `key` of its unset field."""

    steps: tuple[Step, ...]
    key: str
    is_changed: bool


def list_unset(payload: object, document: Any, options: Sequence[Node]) -> list[str]:
    """Return the paths of a payload's unset fields. `document` is its parsed JSON, and `options` its schemas."""
    payload = _get_root(payload)
    paths = []
    fields = _match_fields(payload, document, options)
    for key, field in fields.items():
        value = _get_field(payload, field)
        if (prefix := _get_prefix(payload, field, value)) is not None:
            paths.append(prefix + _quote(key))
        if isinstance(document[key], dict | list):
            paths += (f"{_quote(key)}.{path}" for path in list_unset(value, document[key], field.node.options))
    if fields or not any(item.is_container for option in options for item in option.items):
        return paths
    return _list_unset_in_items(payload, document, options)


def _list_unset_in_items(payload: object, document: Any, options: Sequence[Node]) -> list[str]:
    ranks = {key: rank for rank, key in enumerate(sorted(document))} if isinstance(document, dict) else {}
    numbers_by_path = defaultdict(list)
    for key, item in _match_items(payload, document):
        for path in list_unset(item, document[key], list_children(options, key)):
            numbers_by_path[path].append(key if isinstance(key, int) else ranks[key])
    return [f"#{_format_items(numbers)}.{path}" for path, numbers in numbers_by_path.items()]


def _get_prefix(payload: object, field: Field, value: object) -> str | None:
    """Return the text before an unset field's key in its path, or None if the field is set."""
    if isinstance(payload, BaseModel):
        if field.name in payload.model_fields_set:
            return None
        is_derived = field.default.get("default_factory_takes_data")
        return "+" if is_derived or (_has_members(value) and not _is_default(field, value)) else ""
    return "" if not isinstance(payload, Mapping) and _is_default(field, value) else None


def _has_members(value: object) -> bool:
    return isinstance(value, (*_COLLECTIONS, Mapping, BaseModel)) or dataclasses.is_dataclass(value)


def _is_default(field: Field, value: object) -> bool:
    if "default" in field.default:
        default = field.default["default"]
        return isinstance(value, bool) == isinstance(default, bool) and bool(value == default)
    # The factory of a plain value usually returns a new one each time, and may use up a number of a sequence.
    if not field.default or field.default.get("default_factory_takes_data") or not _has_members(value):
        return False
    try:
        return bool(value == field.default["default_factory"]())
    except Exception:  # The factory may need a request, which is why the sender has passed a value.
        return False


@lru_cache(maxsize=1_000)
def _quote(key: str) -> str:
    return quote(key, safe="").replace(".", "%2E")


def _format_items(numbers: Sequence[int]) -> str:
    ranges = _format_ranges(numbers)
    last = max(numbers)
    if len(ranges) <= last // 4 + 2:
        return ranges
    bits = ["0"] * (last + 1)
    for number in numbers:
        bits[last - number] = "1"
    return f"x{int(''.join(bits), 2):x}"


def _format_ranges(numbers: Iterable[int]) -> str:
    ranges: list[list[int]] = []
    for number in sorted(numbers):
        if ranges and ranges[-1][1] == number - 1:
            ranges[-1][1] = number
        else:
            ranges.append([number, number])
    return "+".join(str(first) if first == last else f"{first}-{last}" for first, last in ranges)


def parse_paths(text: str) -> list[Path]:
    paths = []
    for path in text.split(","):
        *steps, key = path.split(".")
        paths.append(Path(tuple(map(_parse_step, steps)), unquote(key.removeprefix("+")), key.startswith("+")))
    return paths


def _parse_step(step: str) -> Step:
    if _ITEM_MASK.fullmatch(step):
        bits = f"{int(step[2:], 16):b}"[::-1]
        return tuple(range(*run.span()) for run in re.finditer("1+", bits))
    if not _ITEMS.fullmatch(step):
        return unquote(step)
    bounds = (part.split("-") for part in step[1:].split("+"))
    return tuple(range(int(pair[0]), int(pair[-1]) + 1) for pair in bounds)


def _group_by_member(paths: Sequence[Path], document: Any) -> dict[Key, list[Path]]:
    """Return the rest of each path that leads into a member of `document`, by the key or index of that member."""
    if not isinstance(document, dict | list) or not any(path.steps for path in paths):
        return {}
    keys: Sequence[Key] = sorted(document) if isinstance(document, dict) else range(len(document))
    groups: dict[Key, list[Path]] = defaultdict(list)
    for path in paths:
        match path.steps:
            case [str(name), *steps] if isinstance(document, dict) and name in document:
                groups[name].append(path._replace(steps=tuple(steps)))
            case [tuple(ranges), *steps]:
                rest = path._replace(steps=tuple(steps))
                for key in (key for numbers in ranges for key in keys[numbers.start : numbers.stop]):
                    groups[key].append(rest)
    return groups


def drop_unknown(document: Any, paths: Sequence[Path], options: Sequence[Node]) -> None:
    """Remove the unset fields that a guarded class does not know from `document`."""
    if isinstance(document, dict):
        unset = {path.key for path in paths if not path.steps and not path.is_changed} & document.keys()
        classes = [option for option in options if option.cls]
        if len(options) > 1:
            classes = [option for option in classes if _could_accept(option, document, unset)]
            options = [option for option in options if not option.cls or option in classes]
        if any(option.is_guarded for option in classes):
            for name in unset.difference(*(option.fields_by_key for option in classes)):
                del document[name]
    for key, rest in _group_by_member(paths, document).items():
        drop_unknown(document[key], rest, list_children(options, key))


def _could_accept(option: Node, document: Mapping[str, object], unset: set[str]) -> bool:
    """Return False for a member of a union that cannot be the class of `document`."""
    if option.is_guarded and document.keys() - option.fields_by_key.keys() - unset:
        return False
    for field in option.fields:
        values = [document[key] for key in (*field.keys, field.name) if key in document]
        if not values and field.is_required:
            return False
        if values and field.node.literals and values[0] not in field.node.literals:
            return False
    return True


def restore_fields_set(payload: object, document: Any, paths: Sequence[Path], options: Sequence[Node]) -> None:
    """Remove the unset fields from `model_fields_set`, in each model of a payload that was loaded from `document`."""
    payload = _get_root(payload)
    fields = _match_fields(payload, document, options)
    if isinstance(payload, BaseModel):
        keys = [path.key for path in paths if not path.steps]
        payload.model_fields_set.difference_update(fields[key].name if key in fields else key for key in keys)
    groups = _group_by_member(paths, document)
    if not groups:
        return
    members = ((key, _get_field(payload, field)) for key, field in fields.items())
    for key, member in members if fields else _match_items(payload, document):
        if key in groups:
            restore_fields_set(member, document[key], groups[key], list_children(options, key))


def _get_root(value: object) -> object:
    while isinstance(value, RootModel):
        value = value.root
    return value


def _get_field(value: object, field: Field) -> object:
    return value.get(field.name) if isinstance(value, Mapping) else getattr(value, field.name, None)


def _match_fields(value: object, document: Any, options: Sequence[Node]) -> dict[str, Field]:
    """Return the fields of a model, dataclass or TypedDict by their keys in `document`, which is its JSON."""
    if not isinstance(document, dict):
        return {}
    if isinstance(value, Mapping):
        typed_dicts = [option for option in options if option.kind == "typed-dict"]
        matches = [option for option in typed_dicts if value.keys() <= option.fields_by_key.keys()]
        if not any(option.items for option in options):  # It is no dictionary, so it has extra fields.
            matches += typed_dicts
    else:
        # An instance of a generic model can have the class without its parameters.
        matches = [option for option in options if option.cls is type(value)] or [
            option for option in options if option.cls and issubclass(option.cls, type(value))
        ]
    fields = matches[0].fields_by_key if matches else {}
    return {key: fields[key] for key in document if key in fields}


def _match_items(value: object, document: Any) -> Iterator[tuple[Key, object]]:
    """Yield each item of a collection or value of a dictionary, after its index or key in `document`."""
    keys: Sequence[Key]
    if isinstance(value, Mapping) and isinstance(document, dict):
        keys, items = list(document), list(value.values())
    elif isinstance(value, _COLLECTIONS) and isinstance(document, list):
        keys, items = range(len(document)), list(value)
    else:
        return
    indexes = item_indexes.get({})
    for position, item in enumerate(items):
        index, _item = indexes.get(id(item), (position if len(items) == len(keys) else len(keys), None))
        if index < len(keys):
            yield keys[index], item
