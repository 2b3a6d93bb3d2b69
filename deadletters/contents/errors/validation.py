"""Find the field that a validation error is about, so that each invalid field gets its own group.

One line of code usually validates all the fields of a message, so the stack trace is the same for all of them. The
field's name is therefore read from the error message, with one rule for each library's format.

Only the first invalid field is used, because otherwise each combination of fields would get a group. Names that the
sender chose, such as unexpected fields and dictionary keys, are data and are ignored.
"""

import re
from collections.abc import Callable

from deadletters.common.stack_traces import ParsedException
from deadletters.contents.errors.codes import MAX_SEARCHED_LENGTH
from deadletters.contents.errors.constraints import find_constraint
from deadletters.contents.errors.statements import mask_source

_VALIDATION_TYPE = re.compile(r"(?:Validation(?:Error|Exception)|Invalid|\ATypeError)\Z")
# Each rule captures the `path` of the field and the description of its `problem`.
_RULES = [
    re.compile(pattern)
    for pattern in (
        # Pydantic: "1 validation error for User", then the path and the problem on one line each.
        r"\A\d+ validation errors? for (?!(?:RootModel\[)?dict\[).*\n(?P<path>\S.*)\n  (?P<problem>[^\[\n]*)",
        # Django, Django REST framework and marshmallow: {'age': ['This field is required.']}
        r"\A(?P<path>(?>(?:\[(?>\{\}, )*+)?\{(?:'[^']*'|\d+): )++)(?P<problem>[^\]]*)",
        r"\A'(?P<path>[^']*)' is a (?P<problem>required) property",  # jsonschema (this rule and the next)
        r"\nFailed validating '(?P<problem>\w+)' in schema(?:\['items'\])?\['properties'\](?P<path>\['\w+'\])",
        r"\AObject (?P<problem>missing) required field `(?P<path>\w+)`",  # msgspec (this rule and the next)
        r"\A(?P<problem>.*) - at `\$(?P<path>.*)`",
        r"\A(?>(?P<problem>.*) @ data(?=\[))(?P<path>\[.*\])",  # voluptuous
        r"\A\S+__init__\(\) (?P<problem>missing) \d+ required \S+ arguments?: '(?P<path>\w+)'",  # dataclasses and attrs
    )
]
# One name in a path such as `address.country` or `['address']['country']`. A quoted key may contain dots.
_SEGMENT = re.compile(r"(?<=')[^' \[\]]+(?=')|\w[\w@-]*")
# A name that looks like a declared field rather than data: "address2", but not "SKU" or "a1b2".
_FIELD_NAME = re.compile(r"(?=.*[a-z])[A-Za-z_]{1,40}\d?")
# The looser rule for the name of a missing field. It also allows upper case, hyphens and non-ASCII letters.
_REQUIRED_NAME = re.compile(r"(?:[^\W\d]|-){1,40}\d?")
_MISSING = re.compile("required|missing", re.IGNORECASE)
_UNDECLARED = re.compile("extra (?:inputs|fields|keys)|unknown field|unexpected keyword", re.IGNORECASE)


def find_invalid_field(exception: ParsedException, hide: Callable[[str], str]) -> str:
    """Return the masked name of the invalid field, such as "age" or "address.country", or "" if there is none.

    For a database's error, this is the violated constraint or the column.
    `hide` removes the payload's secrets from a text.
    """
    if not _VALIDATION_TYPE.search(exception.type):
        return find_constraint(exception.message)
    text = "\n".join([exception.message, *exception.details])[:MAX_SEARCHED_LENGTH]
    # Use the first rule that matches.
    match = next(filter(None, (rule.search(text) for rule in _RULES)), None)
    if not match or _UNDECLARED.search(match["problem"]):
        return ""
    path = [segment for segment in _SEGMENT.findall(match["path"]) if not segment.isdigit()]
    # A name in the path could be a dictionary key from the payload. Keep only the two names that come from the schema:
    # the first name, and the last name if the error says that this field is missing.
    is_missing = path and _MISSING.search(match["problem"]) and _REQUIRED_NAME.fullmatch(path[-1])
    missing = [path.pop()] if is_missing else []
    field = ".".join([*filter(_FIELD_NAME.fullmatch, path[:1]), *missing])
    return field and mask_source(hide(field))
