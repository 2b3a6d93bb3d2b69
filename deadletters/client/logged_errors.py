"""Validate and merge the option `logged_errors`, which gives letters to tasks that log an error and then return.

The option maps patterns of task names to values, as in `{"mail.*": "all", "*": "exceptions"}`. The first pattern that
matches a task decides which of the task's log records count as a failure:

- "all": every record of level ERROR or above.
- "exceptions": only those of these records that have an exception.
- "none": no record.
"""

from collections.abc import Mapping
from typing import Any

from deadletters.common.failures.reasons import SourceReason

REASONS = {"all": SourceReason.ERROR_LOGGED, "exceptions": SourceReason.EXCEPTION_LOGGED, "none": None}
"""The allowed values of the option, each with the reason that is stored on the resulting letters."""


def check(option: Any) -> None:
    """Validate the option `logged_errors`, and raise ValueError if it is invalid.

    The option must map patterns of task names to "all", "exceptions" or "none". The pattern "*" must come last.
    """
    if not isinstance(option, Mapping) or not all(isinstance(text, str) for item in option.items() for text in item):
        raise ValueError("logged_errors must map task patterns to strings, as in {'mail.*': 'all'}.")
    for pattern, value in option.items():
        if value not in REASONS:
            raise ValueError(f"logged_errors[{pattern!r}] must be 'all', 'exceptions' or 'none', not {value!r}.")
    if "*" in list(option)[:-1]:
        raise ValueError("'*' must come last in logged_errors, because the first pattern that matches decides.")


def merge(*options: Mapping[str, str]) -> dict[str, str]:
    """Combine several `logged_errors` mappings into one.

    Patterns keep their order, except that "*" moves to the end. A repeated pattern keeps its first value.
    """
    merged: dict[str, str] = {}
    for option in options:
        merged |= {pattern: value for pattern, value in option.items() if pattern not in merged}
    return dict(sorted(merged.items(), key=lambda item: item[0] == "*"))
