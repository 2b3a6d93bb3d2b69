"""Find the field that a validation error is about. One line validates every field, so the frames cannot tell.

Only the first field counts, or each combination would have a group. Names that the sender chose do not count.
"""

import re
from collections.abc import Callable

from deadletters.common.stack_traces import ParsedException
from deadletters.contents.errors.codes import MAX_SEARCHED_LENGTH
from deadletters.contents.errors.statements import mask_source

_VALIDATION_TYPE = re.compile(r"(?:Validation(?:Error|Exception)|Invalid|\ATypeError)\Z")
_RULES = [
    re.compile(pattern)
    for pattern in (
        # Pydantic
        r"\A\d+ validation errors? for (?!(?:RootModel\[)?dict\[).*\n(?P<path>\S.*)\n  (?P<problem>[^\[\n]*)",
        # Django, Django REST framework and marshmallow
        r"\A(?P<path>(?>(?:\[(?>\{\}, )*+)?\{(?:'[^']*'|\d+): )++)(?P<problem>[^\]]*)",
        r"\A'(?P<path>[^']*)' is a (?P<problem>required) property",  # jsonschema
        r"\nFailed validating '(?P<problem>\w+)' in schema(?:\['items'\])?\['properties'\](?P<path>\['\w+'\])",
        r"\AObject (?P<problem>missing) required field `(?P<path>\w+)`",  # msgspec
        r"\A(?P<problem>.*) - at `\$(?P<path>.*)`",
        r"\A(?>(?P<problem>.*) @ data(?=\[))(?P<path>\[.*\])",  # voluptuous
        r"\A\S+__init__\(\) (?P<problem>missing) \d+ required \S+ arguments?: '(?P<path>\w+)'",  # dataclasses and attrs
    )
]
_SEGMENT = re.compile(r"(?<=')[^' \[\]]+(?=')|\w[\w@-]*")  # A quoted key is one segment, even if it has dots.
_FIELD_NAME = re.compile(r"(?=.*[a-z])[A-Za-z_]{1,40}\d?")
_REQUIRED_NAME = re.compile(r"(?:[^\W\d]|-){1,40}\d?")
_MISSING = re.compile("required|missing", re.IGNORECASE)
_UNDECLARED = re.compile("extra (?:inputs|fields|keys)|unknown field|unexpected keyword", re.IGNORECASE)


def find_invalid_field(exception: ParsedException, hide: Callable[[str], str]) -> str:
    """Return a masked name such as "age" or "address.country", or "" if the error names no field."""
    if not _VALIDATION_TYPE.search(exception.type):
        return ""
    text = "\n".join([exception.message, *exception.details])[:MAX_SEARCHED_LENGTH]
    match = next(filter(None, (rule.search(text) for rule in _RULES)), None)
    if not match or _UNDECLARED.search(match["problem"]):
        return ""
    path = [segment for segment in _SEGMENT.findall(match["path"]) if not segment.isdigit()]
    # A missing name comes from the schema. Any other could be a dictionary key, so only a plain outer name counts.
    is_missing = path and _MISSING.search(match["problem"]) and _REQUIRED_NAME.fullmatch(path[-1])
    missing = [path.pop()] if is_missing else []
    field = ".".join([*filter(_FIELD_NAME.fullmatch, path[:1]), *missing])
    return field and mask_source(hide(field))
