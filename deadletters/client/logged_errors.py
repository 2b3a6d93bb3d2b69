"""Validate and convert the option `logged_errors`, which gives letters to tasks that log an error and then return.

The option maps patterns of task names to values, as in `{"mail.*": "all", "*": "exceptions"}`. The first pattern that
matches a task decides which of the task's log records count as a failure:

- "all": every record of level ERROR or above.
- "exceptions": only those of these records that have an exception.
- "none": no record.
"""

from collections.abc import Mapping, Sequence
from typing import Any

from deadletters.common.failures.reasons import SourceReason

REASONS = {"all": SourceReason.ERROR_LOGGED, "exceptions": SourceReason.EXCEPTION_LOGGED, "none": None}
"""The allowed values of the option, each with the reason that is stored on the resulting letters."""

_REPLACEMENTS = {
    "fail_on_logged_exception": "If it was true, add '*': 'exceptions' as the last entry of logged_errors.",
    "fail_on_logged_error": "Map its patterns to 'all' in logged_errors, as in {'mail.*': 'all'}.",
    "ignore_logged_errors": "Map its patterns to 'none' at the start of logged_errors, as in {'mail.*': 'none'}.",
}
"""The options that `logged_errors` has replaced, with advice on converting each."""


def reject_removed_options(options: Mapping[str, Any]) -> None:
    """Raise ValueError if `options` has one of the options that `logged_errors` has replaced."""
    for name, advice in _REPLACEMENTS.items():
        if name in options:
            raise ValueError(f"The option {name} has been removed. {advice}")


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


def convert_lists(ignored: Sequence[str], failing: Sequence[str]) -> dict[str, str]:
    """Convert the two lists of task patterns that a client of version 0.3.0 reports to a `logged_errors` mapping.

    Args:
        ignored: The old option `ignore_logged_errors`, which takes precedence.
        failing: The old option `fail_on_logged_error`.
    """
    if "*" in ignored:
        return {"*": "none"}
    return merge(dict.fromkeys(ignored, "none"), dict.fromkeys(failing, "all"))
