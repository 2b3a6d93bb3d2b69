"""JSON Pointers (RFC 6901), which identify the masked value that a user wants to reveal."""

import json
import re

from django.utils.translation import gettext as _

from deadletters.core.exceptions import field_error
from deadletters.parsing.masked_json import MAX_DEPTH, RawJSON, dump_json
from queues.core.payloads import measure_depth
from queues.core.redaction import find_secret_keys, is_secret_item, mask_text

MAX_POINTER = 500
"""The maximum length of a pointer, in characters."""


def join_pointer(pointer: str, key: str) -> str:
    """Return the pointer to member `key` of the object at `pointer`."""
    return f"{pointer}/{key.replace('~', '~0').replace('/', '~1')}"


def get_masked_value(text: str, pointer: str) -> str:
    """Return the original of the masked value at `pointer`: a string as it is, any other value as JSON.

    Raises:
        ValidationError: The text cannot be parsed, the pointer does not resolve, or the value is not masked.
    """
    if measure_depth(text) > MAX_DEPTH:
        raise field_error("field", _("is in a payload that is nested too deeply; download it"), code="too_deep")
    try:
        value = json.loads(text, parse_int=RawJSON, parse_float=RawJSON, parse_constant=RawJSON)
    except ValueError as exc:
        problem = _("is in a payload that is not valid JSON; download it")
        raise field_error("field", problem, code="invalid_json") from exc
    if pointer and not pointer.startswith("/"):
        raise field_error("field", _("is not a JSON Pointer"), code="invalid_pointer")

    under_secret_key = False
    for token in pointer.split("/")[1:]:
        key = token.replace("~1", "/").replace("~0", "~")
        if isinstance(value, dict) and key in value:
            under_secret_key = under_secret_key or key in find_secret_keys(value.items())
            value = value[key]
        elif isinstance(value, list) and re.fullmatch("[0-9]{1,9}", key) and int(key) < len(value):
            under_secret_key = under_secret_key or is_secret_item(value, int(key))
            value = value[int(key)]
        else:
            raise field_error("field", _("does not exist"), code="not_found")

    original = value if isinstance(value, str) else dump_json(value)
    if not under_secret_key and mask_text(original) == original:
        raise field_error("field", _("is not masked"), code="not_masked")
    return original
