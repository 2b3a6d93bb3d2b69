"""Describe why a payload does not fit its class, without the data that Pydantic's errors quote."""

import re
from collections.abc import Sequence
from typing import NamedTuple, get_args

from pydantic import ValidationError
from pydantic_core import ErrorDetails, PydanticKnownError, core_schema

from deadletters.common.text import excerpt
from queues.core.exceptions import PayloadMismatch, Problem
from queues.core.schemas import UNKNOWN_FIELD_KINDS, Node

MAX_PROBLEMS = 10
MAX_ERRORS = 10_000
"""More errors than this are not read. Collections stop at their first, so the errors are about unknown fields."""
ANY_KEY = "*"
"""Stands for a list's index, a dictionary's key or an unknown field, so that equal mismatches have equal texts."""
REMEDY = (
    "A build that declares the field can recover this message. To accept and drop unknown fields instead, set"
    ' extra="ignore" in model_config, or decorate a dataclass with @pydantic.with_config(extra="ignore").'
)

_ERROR_KINDS = frozenset(get_args(core_schema.ErrorType))
_FIELD_NAME = re.compile(r"[a-z][A-Za-z_]{0,39}")
"""Matches an unknown key that is named in a letter's error. Other keys, such as IDs and addresses, may be data."""
_REFUSED = "A validator of the class refuses this value"
_WORDS = {
    "missing": "This field is required",
    "value_error": _REFUSED,
    "assertion_error": _REFUSED,
    "union_tag_invalid": "The field that selects the class has an unknown value",
    "int_parsing": "Input should be a whole number",
    **dict.fromkeys(("model_type", "dataclass_type", "dict_type"), "Input should be an object"),
    **dict.fromkeys(UNKNOWN_FIELD_KINDS, "The class has no such field"),
}


class _Location(NamedTuple):
    """The place of an error.

    Attributes:
        pattern: A path such as "prices.*.*.qty", for a letter's error.
        path: The same with indexes, such as "prices[*][2].qty".
        path_with_keys: The same with all keys, such as 'prices["EUR"][2].qty'.
        is_guarded: The last step is an unknown field of a class that does not set `extra`.
    """

    pattern: str
    path: str
    path_with_keys: str
    is_guarded: bool


def describe_mismatch(error: ValidationError, class_name: str, root: Node) -> PayloadMismatch:
    if error.error_count() > MAX_ERRORS:
        return PayloadMismatch(class_name, f"more than {MAX_ERRORS:,} unknown or invalid fields")
    summaries = set()
    problems = []
    remedy = ""
    for detail in error.errors(include_url=False, include_input=False)[:1_000]:
        kind = detail["type"] if detail["type"] in _ERROR_KINDS else "value_error"  # A validator can invent a kind.
        location = _locate(detail["loc"], root, is_unknown_field=kind in UNKNOWN_FIELD_KINDS)
        if location.is_guarded:
            summaries.add(f"{location.pattern} (unknown field)")
            remedy = REMEDY
        else:
            summaries.add(f"{location.pattern} ({kind})")
        problems.append(Problem(location.path, location.path_with_keys, _WORDS.get(kind) or _get_words(detail)))
    details = list(dict.fromkeys(problems))[:MAX_PROBLEMS]
    return PayloadMismatch(class_name, ", ".join(sorted(summaries)[:MAX_PROBLEMS]), remedy=remedy, details=details)


def _get_words(detail: ErrorDetails) -> str:
    """Return Pydantic's sentence for a kind of error, without the parser's own error, which can quote the input."""
    context = detail.get("ctx")
    if context:
        context = context | dict.fromkeys(context.keys() & {"error", "encoding_error"}, "")
    try:
        return excerpt(PydanticKnownError(detail["type"], context).message().rstrip(",: "), 200)  # type: ignore[arg-type]
    except KeyError, TypeError:  # A validator has raised an error of its own.
        return _REFUSED


def _locate(location: Sequence[str | int], root: Node, *, is_unknown_field: bool) -> _Location:
    """Name the place of an error. The schema tells the declared fields from the keys of the input."""
    names = []
    path = path_with_keys = ""
    nodes = [root]
    is_guarded = False
    for number, part in enumerate(location, 1):
        choices, fields, items = _list_next_nodes(nodes, part)
        is_guarded = is_unknown_field and number == len(location) and any(node.is_guarded for node in nodes)
        if (fields and not items) or (is_guarded and _FIELD_NAME.fullmatch(str(part))):
            names.append(str(part))
            path += f".{part}"
            path_with_keys += f".{part}"
        elif not choices:  # Pydantic also names the member of a union, which is left out.
            names.append(ANY_KEY)
            if isinstance(part, int):
                path += f"[{part}]"
                path_with_keys += f"[{part}]"
            else:
                path += f"[{ANY_KEY}]"
                path_with_keys += f'["{excerpt(part, 50)}"]'
        nodes = [*choices, *fields, *items]
    if not names:
        return _Location("payload", "payload", "payload", is_guarded)
    return _Location(".".join(names), path.removeprefix("."), path_with_keys.removeprefix("."), is_guarded)


def _list_next_nodes(nodes: Sequence[Node], part: str | int) -> tuple[list[Node], list[Node], list[Node]]:
    """Return the members of unions, the fields and the items that `part` of an error's location can refer to."""
    choices = [choice for node in nodes for choice in node.choices]
    fields = [node.fields_by_key[part].node for node in nodes if part in node.fields_by_key]
    return choices, fields, [item for node in nodes for item in node.items]
