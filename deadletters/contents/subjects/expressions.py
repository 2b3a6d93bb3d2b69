"""Find the subjects of a message with JMESPath expressions.

Expressions see only the masked view, without its masked parts, so no function can derive a subject from a secret.
"""

import re
from collections.abc import Mapping, Set
from contextlib import suppress
from decimal import MAX_PREC, Context, Decimal
from functools import lru_cache
from itertools import islice
from typing import Any
from uuid import UUID

import jmespath
from jmespath import functions

from deadletters.common.calls import name_arguments
from deadletters.common.failures.failure import DEFAULT_LIMITS, Subject
from deadletters.common.json_text import RawJSON
from deadletters.common.text import excerpt
from deadletters.contents.payloads.letters import MaskedLetter
from deadletters.models import SubjectRule
from queues.masking.text import MASK, mask_subject

MAX_JOINED_LENGTH = 10_000

_DECIMALS = Context(prec=MAX_PREC, Emax=308)  # to_number() would take minutes to expand 1e9999999.
_NAME = r'(?:\w++|"[\w.-]++")'
_PATH = re.compile(rf"{_NAME}(?:(?:\.| *\|\| *){_NAME}|\[[\d*-]*\])*")
_STRUCTURAL_KEYS = ("args", "kwargs", "task", "__type__", "__value__", "hex")
"""The keys that `read_document` itself needs."""


class _Functions(functions.Functions):  # type: ignore[misc]
    """JMESPath's functions, with a limit on join(), whose result can grow with the square of a message's size."""

    @functions.signature({"types": ["string"]}, {"types": ["array-string"]})  # type: ignore[untyped-decorator]
    def _func_join(self, separator: str, parts: list[str]) -> str | None:
        return separator.join(parts) if len(separator) * len(parts) <= MAX_JOINED_LENGTH else None


_OPTIONS = jmespath.Options(custom_functions=_Functions())


@lru_cache
def list_keys(*expressions: str) -> Set[str] | None:
    """Return the keys that plain paths such as `body.lines[].sku` read, or None if any key could matter."""
    if not all(map(_PATH.fullmatch, expressions)):
        return None
    return {*_STRUCTURAL_KEYS, *(name.strip('"') for name in re.findall(_NAME, " ".join(expressions)))}


def read_document(view: MaskedLetter, keys: Set[str] | None = None) -> dict[str, Any]:
    """Return the document that expressions search. `keys` is the result of `list_keys`."""
    payload = _drop_masked(view.payload.value)
    document = {"arguments": _unwrap(name_arguments(payload, view.parameters))}
    match payload:
        case [args, dict(kwargs), _] | {"args": args, "kwargs": kwargs}:  # Celery's protocol 2 or 1.
            document |= {"args": _unwrap(args), "kwargs": _unwrap(kwargs)}
    document["body"] = payload
    for name in ("headers", "properties"):
        if (keys is None or name in keys) and (part := view.metadata.get(name)):
            document[name] = _drop_masked(part.value)
    return document


def evaluate(rule: SubjectRule, document: Mapping[str, Any], limit: int = DEFAULT_LIMITS.subjects) -> list[Subject]:
    """Return the first distinct subjects that a rule finds in the result of `read_document`."""
    try:
        result = jmespath.search(rule.expression, document, _OPTIONS)
    except (TypeError, ValueError, ArithmeticError):  # Such as length() of a missing field. A retry would not help.
        return []
    values = result if isinstance(result, list) else [result]
    ids = dict.fromkeys(excerpt(str(value), DEFAULT_LIMITS.subject) for value in values if is_id(value))
    # An expression can join harmless values into a secret, and a subject's type can name one.
    subjects = (
        Subject(rule.subject_type, subject_id)
        for subject_id in ids
        if mask_subject(rule.subject_type, subject_id) == subject_id
    )
    return list(islice(subjects, limit))


def is_id(value: object) -> bool:
    """Return True if a value can be a subject's ID. "null" is what to_string() makes of a missing or masked value."""
    return isinstance(value, str | int | float | Decimal) and not isinstance(value, bool) and value not in ("", "null")


def _drop_masked(value: Any) -> Any:
    """Replace each text that is masked in any part by None, leave out masked keys, and parse the numbers."""
    match value:
        case str() if MASK in value:
            return None
        case RawJSON():
            try:
                return int(value.text) if value.text.lstrip("-").isdigit() else _DECIMALS.create_decimal(value.text)
            except (ValueError, ArithmeticError):
                return None
        case dict():
            return {key: _drop_masked(item) for key, item in value.items() if MASK not in key}
        case list():
            return [_drop_masked(item) for item in value]
    return value


def _unwrap(value: Any) -> Any:
    """Replace the objects with which kombu represents UUIDs, decimals and dates by their text."""
    match value:
        case {"__type__": "uuid", "__value__": {"hex": str(digits)}}:
            with suppress(ValueError):
                return str(UUID(digits))
        case {"__type__": _, "__value__": inner}:
            return _unwrap(inner)
        case dict():
            return {key: _unwrap(item) for key, item in value.items()}
        case list():
            return [_unwrap(item) for item in value]
    return value
