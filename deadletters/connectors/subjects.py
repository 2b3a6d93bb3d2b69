"""Apply the SUBJECT_RULES setting, which finds the subjects of a message with JMESPath expressions."""

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from decimal import Decimal
from fnmatch import fnmatchcase
from typing import Any
from uuid import UUID

import jmespath
from jmespath.exceptions import JMESPathError

from deadletters.common.failures.failure import DEFAULT_LIMITS, Failure, Subject
from deadletters.common.text import excerpt
from deadletters.conf import conf
from deadletters.parsing.decoders import decode_body
from queues.conf import conf as queues_conf
from queues.core.exceptions import PayloadUnreadable
from queues.core.payloads import decode_payload
from queues.core.sources import SHORT_NAMES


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
    """Return `failure` with the subjects that the rules find, after those that it already has.

    Args:
        failure: The failure to extend.
        source: The letter's `source_table`.
        message_type: The message type or task name.
        body: The payload. Expressions see it as `body`, which is null unless it is JSON or can be decoded.
        metadata: The `headers` and `properties`, as the letter stores them.
        worker_view: See `decode_body`.
        variables: Any other names that expressions can use.
    """
    source = SHORT_NAMES.get(source, source)
    rules = [
        rule
        for rule in conf().subject_rules
        if fnmatchcase(message_type, rule.get("type", "*")) and fnmatchcase(source, rule.get("source", "*"))
    ]
    if not rules:
        return failure
    payload, limits = None, queues_conf().payload_limits()
    try:
        payload = decode_payload(None, body, limits=limits)
    except PayloadUnreadable:
        with suppress(PayloadUnreadable):
            text = decode_body(
                body, source=source, message_type=message_type, metadata=metadata, worker_view=worker_view
            )
            payload = decode_payload(text, None, limits=limits)
    document = {name: metadata.get(name) for name in ("headers", "properties")}
    document |= {"body": payload, **_read_arguments(payload), **(variables or {})}

    subjects = list(failure.subjects)
    for rule in rules:
        # A function such as to_number() can fail on one message's data. That must not stop the import.
        with suppress(JMESPathError, TypeError, ValueError, OverflowError):
            result = jmespath.search(rule["id"], document)
            values = result[: DEFAULT_LIMITS.subjects] if isinstance(result, list) else [result]
            ids = [excerpt(str(value), DEFAULT_LIMITS.subject) for value in values if _is_id(value)]
            subjects += [Subject(rule["subject"], subject_id) for subject_id in ids]
    return replace(failure, subjects=tuple(dict.fromkeys(subjects))[: DEFAULT_LIMITS.subjects])


def _read_arguments(payload: Any) -> dict[str, Any]:
    """Return the `args` and `kwargs` in the body of a Celery task."""
    match payload:
        case [args, dict(kwargs), _] | {"args": args, "kwargs": kwargs}:  # Protocol 2 or 1.
            return {"args": _unwrap_values(args), "kwargs": _unwrap_values(kwargs)}
    return {}


def _unwrap_values(value: Any) -> Any:
    """Replace the objects with which kombu represents UUIDs, decimals and dates by their text."""
    match value:
        case {"__type__": "uuid", "__value__": {"hex": str(digits)}}:
            with suppress(ValueError):
                return str(UUID(digits))
        case {"__type__": _, "__value__": inner}:
            return _unwrap_values(inner)
        case dict():
            return {key: _unwrap_values(item) for key, item in value.items()}
        case list():
            return [_unwrap_values(item) for item in value]
    return value


def _is_id(value: object) -> bool:
    return isinstance(value, str | int | float | Decimal) and not isinstance(value, bool) and value != ""
