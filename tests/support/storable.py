"""Check that PostgreSQL can store a value, independently of the code under test."""

import json
from collections.abc import Iterator
from typing import Any

from deadletters.common.failures.failure import Failure


def is_storable(text: str) -> bool:
    """Return True if the text has no NUL and no lone surrogate."""
    return "\x00" not in text and text == text.encode("utf-8", "replace").decode()


def is_failure_storable(failure: Failure) -> bool:
    """Return True if PostgreSQL can store all strings in `failure`. Raise `ValueError` if its JSON contains NaN."""
    structure = failure.structure()
    json.dumps(structure, allow_nan=False)
    return all(map(is_storable, [failure.text, *iter_strings(structure)]))


def iter_strings(value: Any) -> Iterator[str]:
    """Yield every string in a JSON value, including keys."""
    match value:
        case str():
            yield value
        case dict():
            for part in (*value, *value.values()):
                yield from iter_strings(part)
        case list():
            for part in value:
                yield from iter_strings(part)
