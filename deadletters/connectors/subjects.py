"""Apply the SUBJECT_RULES setting, which finds the subjects of a message with JMESPath expressions."""

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from decimal import Decimal
from fnmatch import fnmatchcase
from typing import Any

import jmespath
from jmespath.exceptions import JMESPathError

from deadletters.common.failures.failure import DEFAULT_LIMITS, Failure, Subject
from deadletters.common.text import excerpt
from deadletters.conf import conf
from queues.conf import conf as queues_conf
from queues.core.exceptions import PayloadUnreadable
from queues.core.payloads import decode_payload


def has_subject_rules() -> bool:
    return bool(conf().subject_rules)


def add_subjects(
    failure: Failure, *, source: str, message_type: str, body: bytes, variables: Mapping[str, Any]
) -> Failure:
    """Return `failure` with the subjects that the rules find, after those that it already has.

    Args:
        failure: The failure to extend.
        source: A connector's name, "inbox", "outbox" or "perspectives".
        message_type: The message type or task name.
        body: The payload. Expressions see it as `body`, which is null unless the payload is JSON.
        variables: The other names that expressions can use, such as `headers`.
    """
    rules = [
        rule
        for rule in conf().subject_rules
        if fnmatchcase(message_type, rule.get("type", "*")) and fnmatchcase(source, rule.get("source", "*"))
    ]
    if not rules:
        return failure
    document = {"body": None, **variables}
    with suppress(PayloadUnreadable):
        document["body"] = decode_payload(None, body, limits=queues_conf().payload_limits())

    subjects = list(failure.subjects)
    for rule in rules:
        # A function such as to_number() can fail on one message's data. That must not stop the import.
        with suppress(JMESPathError, TypeError, ValueError, OverflowError):
            result = jmespath.search(rule["id"], document)
            values = result[: DEFAULT_LIMITS.subjects] if isinstance(result, list) else [result]
            ids = [excerpt(str(value), DEFAULT_LIMITS.subject) for value in values if _is_id(value)]
            subjects += [Subject(rule["subject"], subject_id) for subject_id in ids]
    return replace(failure, subjects=tuple(dict.fromkeys(subjects))[: DEFAULT_LIMITS.subjects])


def _is_id(value: object) -> bool:
    return isinstance(value, str | int | float | Decimal) and not isinstance(value, bool) and value != ""
