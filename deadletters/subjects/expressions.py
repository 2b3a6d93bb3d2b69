"""Evaluate a subject rule's JMESPath expression, such as `arguments.order_id`, on a letter.

`read_document` builds the dictionary that an expression searches, and `evaluate` turns the result into subjects. Masked
values are removed from that dictionary, so an expression cannot derive a subject from a secret. Only the check for
legal holds sees those values, through `read_unmasked_document`.
"""

import re
from collections.abc import Callable, Mapping, Set
from contextlib import suppress
from decimal import MAX_PREC, Context, Decimal
from functools import lru_cache
from itertools import islice
from typing import Any
from uuid import UUID

import jmespath
from jmespath import functions

from deadletters.common.calls import name_arguments
from deadletters.common.failures.failure import DEFAULT_LIMITS, Subject, shorten_id
from deadletters.common.json_text import Gap, JSONObject, RawJSON
from deadletters.contents.payloads.letters import MaskedLetter
from deadletters.models import SubjectRule
from queues.masking.documents import Masked
from queues.masking.text import MASK, mask_subject

MAX_JOINED_LENGTH = 10_000

# Keeps every digit of a number, but limits its exponent.
_DECIMALS = Context(prec=MAX_PREC, Emax=308)  # JMESPath's to_number() would take minutes to expand 1e9999999.
_NAME = r'(?:\w++|"[\w.-]++")'
# A plain path without functions or filters, such as `body.lines[].sku` or `body.id || body.ref`.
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
    """Return the JSON keys that the expressions can read, so that the rest of a letter need not be masked.

    The keys are known only if every expression is a plain path such as `body.lines[].sku`. Otherwise return None, which
    means all keys.
    """
    if not all(map(_PATH.fullmatch, expressions)):
        return None
    return {*_STRUCTURAL_KEYS, *(name.strip('"') for name in re.findall(_NAME, " ".join(expressions)))}


def read_document(view: MaskedLetter, keys: Set[str] | None = None) -> dict[str, Any]:
    """Return a masked letter as the dictionary that a rule's expression searches.

    It has "body" (the payload) and "arguments" (a task's arguments by name). Depending on the letter, it also has
    "args", "kwargs", "headers" and "properties". Pass the result of `list_keys` as `keys` to skip unused metadata.
    """
    return _build_document(view, keys, _drop_masked)


def read_unmasked_document(view: MaskedLetter, keys: Set[str] | None = None) -> dict[str, Any]:
    """Return the dictionary of `read_document` with the original values. Nothing from it may be stored or shown."""
    return _build_document(view, keys, _restore_masked)


def _build_document(view: MaskedLetter, keys: Set[str] | None, convert: Callable[[Any], Any]) -> dict[str, Any]:
    payload = convert(view.payload.value)
    document = {"arguments": _unwrap(name_arguments(payload, view.parameters))}
    match payload:
        case [args, dict(kwargs), _] | {"args": args, "kwargs": kwargs}:  # Celery's protocol 2 or 1.
            document |= {"args": _unwrap(args), "kwargs": _unwrap(kwargs)}
    document["body"] = payload
    for name in ("headers", "properties"):
        if (keys is None or name in keys) and (part := view.metadata.get(name)):
            document[name] = convert(part.value)
    return document


def find_ids(rule: SubjectRule, document: Mapping[str, Any]) -> list[str]:
    """Return the distinct IDs that a rule finds in a document, including those that must not be shown."""
    try:
        result = jmespath.search(rule.expression, document, _OPTIONS)
    except TypeError, ValueError, ArithmeticError:  # Such as length() of a missing field. A retry would not help.
        return []
    values = result if isinstance(result, list) else [result]
    return list(dict.fromkeys(shorten_id(str(value)) for value in values if is_id(value)))


def evaluate(rule: SubjectRule, document: Mapping[str, Any], limit: int = DEFAULT_LIMITS.subjects) -> list[Subject]:
    """Return up to `limit` distinct subjects that a rule finds in a `document` from `read_document`."""
    # Drop IDs that would be masked. An expression can join harmless values into a secret, and a subject type such as
    # "password" marks its ID as a secret.
    subjects = (
        Subject(rule.subject_type, subject_id)
        for subject_id in find_ids(rule, document)
        if mask_subject(rule.subject_type, subject_id) == subject_id
    )
    return list(islice(subjects, limit))


def is_id(value: object) -> bool:
    """Return True if a value can be a subject's ID: a number or a non-empty string.

    The string "null" is excluded, because JMESPath's `to_string()` returns it for a missing or masked value.
    """
    return isinstance(value, str | int | float | Decimal) and not isinstance(value, bool) and value not in ("", "null")


def _drop_masked(value: Any) -> Any:
    """Return a copy of masked JSON for expressions to search.

    A string that contains a mask becomes None, a masked key is left out, and numbers are parsed.
    """
    match value:
        case str() if MASK in value:
            return None
        case RawJSON():
            return _parse_number(value)
        case dict():
            return {key: _drop_masked(item) for key, item in value.items() if MASK not in key}
        case list():
            return [_drop_masked(item) for item in value]
    return value


def _restore_masked(value: Any) -> Any:
    """Return a copy of masked JSON in which each masked key and value is the original again, and numbers are parsed."""
    match value:
        case Masked():
            return _restore_masked(value.original)
        case Gap():
            return None
        case RawJSON():
            return _parse_number(value)
        case dict() | JSONObject():
            return {_restore_masked(key): _restore_masked(item) for key, item in dict(value).items()}
        case list():
            return [_restore_masked(item) for item in value]
    return value


def _parse_number(number: RawJSON) -> int | Decimal | None:
    try:
        return int(number.text) if number.text.lstrip("-").isdigit() else _DECIMALS.create_decimal(number.text)
    except ValueError, ArithmeticError:
        return None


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
