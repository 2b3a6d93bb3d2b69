"""Find the subjects of a message with JMESPath expressions, for `SubjectRule` and the SUBJECT_RULES setting.

Expressions see only the masked view, without its masked parts, so no function can derive a subject from a secret.
"""

import json
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from decimal import Decimal
from fnmatch import fnmatchcase
from typing import Any
from uuid import UUID

import jmespath

from deadletters.common.calls import get_parameters, name_arguments
from deadletters.common.failures.failure import DEFAULT_LIMITS, Failure, Subject
from deadletters.common.text import excerpt
from deadletters.conf import conf
from deadletters.models import SubjectRule
from deadletters.payloads.masked import MAX_PAYLOAD_BYTES, mask_payload
from queues.core.json_text import RawJSON
from queues.core.sources import SHORT_NAMES
from queues.masking.documents import mask_json
from queues.masking.text import MASK, mask_subject


def has_subject_rules() -> bool:
    return bool(conf().subject_rules)


def add_subjects(
    failure: Failure,
    *,
    source: str,
    message_type: str,
    body: bytes,
    metadata: Mapping[str, Any],
    worker_view: str | None = None,
    variables: Mapping[str, Any] | None = None,
) -> Failure:
    """Return `failure` with the subjects that the SUBJECT_RULES setting finds, after those that it already has.

    Args:
        failure: The failure to extend.
        source: The letter's `source_table`.
        message_type: The message type or task name.
        body: The payload. Expressions see it as `body`, which is null unless it is JSON or can be decoded.
        metadata: The letter's `metadata`.
        worker_view: See `decode_body`.
        variables: Any other names that expressions can use.
    """
    rules = [
        SubjectRule(subject_type=rule["subject"], expression=rule["id"])
        for rule in conf().subject_rules
        if fnmatchcase(message_type, rule.get("type", "*"))
        and fnmatchcase(SHORT_NAMES.get(source, source), rule.get("source", "*"))
    ]
    if not rules:
        return failure
    parameters, metadata_text = get_parameters(metadata), json.dumps(metadata, default=str)
    payload = mask_payload(
        body[: MAX_PAYLOAD_BYTES + 1],
        source=source,
        message_type=message_type,
        metadata=metadata_text,
        worker_view=worker_view,
        parameters=parameters,
    )
    document = build_document(payload.value, mask_json(metadata_text).value, parameters)
    if variables:
        document |= _drop_masked(mask_json(json.dumps(dict(variables), default=str, skipkeys=True)).value) or {}
    subjects = dict.fromkeys([*failure.subjects, *find_subjects(rules, document)])
    return replace(failure, subjects=tuple(subjects)[: DEFAULT_LIMITS.subjects])


def build_document(payload: Any, metadata: Any, parameters: str) -> dict[str, Any]:
    """Return the names that expressions can use, from the masked values of a payload and its metadata."""
    payload, metadata = _drop_masked(payload), _drop_masked(metadata)
    document = {"arguments": _unwrap(name_arguments(payload, parameters))}
    match payload:
        case [args, dict(kwargs), _] | {"args": args, "kwargs": kwargs}:  # Celery's protocol 2 or 1.
            document |= {"args": _unwrap(args), "kwargs": _unwrap(kwargs)}
    document["body"] = payload
    return document | {name: metadata.get(name) for name in ("headers", "properties") if isinstance(metadata, dict)}


def find_subjects(rules: Iterable[SubjectRule], document: Mapping[str, Any]) -> list[Subject]:
    """Return the distinct subjects that the rules find in the result of `build_document`."""
    subjects = []
    for rule in rules:
        # A function such as length() can fail on one message's data. JMESPathError is a ValueError.
        with suppress(TypeError, ValueError, ArithmeticError, RecursionError):
            result = jmespath.search(rule.expression, document)
            values = result[: DEFAULT_LIMITS.subjects] if isinstance(result, list) else [result]
            for subject_id in (excerpt(str(value), DEFAULT_LIMITS.subject) for value in values if is_id(value)):
                # An expression can join harmless values into a secret, and a subject's type can name one.
                if mask_subject(rule.subject_type, subject_id) == subject_id:
                    subjects.append(Subject(rule.subject_type, subject_id))
    return list(dict.fromkeys(subjects))[: DEFAULT_LIMITS.subjects]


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
                return json.loads(value.text, parse_float=Decimal)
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
