"""Describe a message as a set of attributes, for comparing and filtering letters by their content.

An attribute is a string such as `payload.address.country=CH`, `payload.items[].sku=A1` or `header.tenant=north`.
Attributes are taken from the masked message, so a secret can be neither reported nor guessed with a filter.
"""

import json
from collections.abc import Collection, Iterator

from queues.core.json_text import MAX_DEPTH, dump_json
from queues.core.masking import mask_json
from queues.core.payloads import measure_depth
from queues.core.redaction import MASK

MAX_JSON_LENGTH = 16_000
"""Characters in the longest payload or set of headers that is examined."""
MAX_ATTRIBUTE_LENGTH = 190
"""The values of longer attributes are ignored, so that every attribute fits in a filter."""
MISSING = "!"
"""The prefix that turns a field name into the attribute "does not have this field", as in `!payload.country`."""


def extract_attributes(payload: str, headers: str) -> set[str] | None:
    """Return the attributes of a message, including the bare name of every field that it has.

    Args:
        payload: The payload as JSON text.
        headers: The headers as JSON text.

    Returns:
        The attributes, or None if either text is too long or too deeply nested.
    """
    attributes: set[str] = set()
    for root, text in (("payload", payload), ("header", headers)):
        if len(text) > MAX_JSON_LENGTH or measure_depth(text) > MAX_DEPTH:
            return None
        attributes.update(_flatten(root, mask_json(text).value))
    return attributes - {"payload", "header"}


def has_attribute(attributes: Collection[str], attribute: str) -> bool:
    """Return True if a message with these attributes matches `field`, `field=value` or `!field`."""
    if attribute.startswith(MISSING):
        return attribute.removeprefix(MISSING) not in attributes
    return attribute in attributes


def _flatten(field: str, value: object) -> Iterator[str]:
    if len(field) > MAX_ATTRIBUTE_LENGTH:
        return
    if not field.endswith("[]"):
        yield field
    if isinstance(value, dict):
        for key, item in value.items():
            if key and key == key.strip() and key.isprintable() and "=" not in key and MASK not in key:
                yield from _flatten(f"{field}.{key}", item)
    elif isinstance(value, list) and value:
        for item in value:
            yield from _flatten(f"{field}[]", item)
    else:
        # Quotes keep an empty string, surrounding whitespace and control characters visible.
        if isinstance(value, str):
            text = value if value and value == value.strip() and value.isprintable() else json.dumps(value)
        else:
            text = dump_json(value)
        if MASK not in str(value) and len(field) + len(text) < MAX_ATTRIBUTE_LENGTH:
            yield f"{field}={text}"
