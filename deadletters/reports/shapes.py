"""Declare JSON objects for the API, the exports and the command line.

A shape produces an object, and `deadletters.api.schema` describes it from the same fields. REST framework's serializers
cannot do this, because only the API may depend on it.
"""

from collections.abc import Callable, Iterable, Mapping
from functools import reduce
from typing import Any

from deadletters.common.json_text import RawJSON
from deadletters.contents.payloads.letters import mask_field
from deadletters.reports.exports.formats import format_time
from queues.masking.text import mask_text

Source = str | Callable[[Any], Any]


class Field:
    """A member of an object. This base class holds any JSON value.

    Args:
        source: A dotted path of attributes, or a function of the instance. Defaults to the field's name.
        null: The value can be None, which is never converted.
        help_text: The description in the schema.
    """

    def __init__(self, source: Source = "", *, null: bool = False, help_text: str | None = None) -> None:
        self.source = source
        self.null = null
        self.help_text = help_text

    def convert(self, value: Any) -> Any:
        return value


class Shape:
    """A JSON object, with its name in the schema. The order of the fields is that of the columns in a CSV export."""

    def __init__(self, name: str, /, **fields: Field) -> None:
        self.name = name
        self.fields = fields

    def serialize(self, instance: Any = None, /, **overrides: Any) -> dict[str, Any]:
        """Return the object for an instance. `values` add to its attributes, or replace them."""
        data = {}
        for name, field in self.fields.items():
            if callable(field.source):
                value = field.source(instance)
            else:
                first, *rest = (field.source or name).split(".")
                root = overrides[first] if first in overrides else getattr(instance, first)
                value = reduce(getattr, rest, root)
            data[name] = None if value is None else field.convert(value)
        return data


class Boolean(Field):
    pass


class Integer(Field):
    pass


class Text(Field):
    """Text that cannot contain a secret, or has been masked already."""


class Masked(Text):
    def convert(self, value: Any) -> Any:
        return mask_text(value)


class MaskedExcerpt(Text):
    """Text from another system, which is masked and then truncated."""

    def convert(self, value: Any) -> Any:
        return mask_field(value)


class Id(Field):
    def convert(self, value: Any) -> Any:
        return str(value)


class Time(Field):
    def convert(self, value: Any) -> Any:
        return format_time(value)


class JSONText(Field):
    def convert(self, value: Any) -> Any:
        return RawJSON(value)


class Choice(Field):
    """A name from `choices`, which lists the names or maps each name to its stored value."""

    def __init__(self, choices: Iterable[str], source: Source = "", **options: Any) -> None:
        super().__init__(source, **options)
        self.names: dict[Any, str]  # By stored value.
        if isinstance(choices, Mapping):
            self.names = {value: str(name) for name, value in choices.items()}
        else:
            self.names = {name: str(name) for name in choices}

    def convert(self, value: Any) -> Any:
        return self.names.get(value, value)


class List(Field):
    def __init__(self, child: Field, source: Source = "", **options: Any) -> None:
        super().__init__(source, **options)
        self.child = child

    def convert(self, value: Any) -> Any:
        return [self.child.convert(item) for item in value]


class Dict(List):
    def convert(self, value: Any) -> Any:
        return {key: self.child.convert(item) for key, item in value.items()}


class Nested(Field):
    """Another shape. The value is an instance, or the result of that shape's `serialize`."""

    def __init__(self, shape: Shape, source: Source = "", **options: Any) -> None:
        super().__init__(source, **options)
        self.shape = shape

    def convert(self, value: Any) -> Any:
        return value if isinstance(value, dict) else self.shape.serialize(value)
