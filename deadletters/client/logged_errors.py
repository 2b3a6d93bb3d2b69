"""The option `logged_errors`, which says by task pattern which logged errors give a letter."""

from collections.abc import Mapping, Sequence
from typing import Any

from deadletters.common.failures.reasons import SourceReason

REASONS = {"all": SourceReason.ERROR_LOGGED, "exceptions": SourceReason.EXCEPTION_LOGGED, "none": None}
"""The values of the option, with the reason of the letters that each gives."""

_REPLACEMENTS = {
    "fail_on_logged_exception": "If it was true, add '*': 'exceptions' as the last entry of logged_errors.",
    "fail_on_logged_error": "Map its patterns to 'all' in logged_errors, as in {'mail.*': 'all'}.",
    "ignore_logged_errors": "Map its patterns to 'none' at the start of logged_errors, as in {'mail.*': 'none'}.",
}


def reject_removed_options(options: Mapping[str, Any]) -> None:
    """Raise ValueError if `options` has one of the options that `logged_errors` has replaced."""
    for name, advice in _REPLACEMENTS.items():
        if name in options:
            raise ValueError(f"The option {name} has been removed. {advice}")


def check(option: Any) -> None:
    """Raise ValueError unless the option maps patterns to `REASONS`."""
    if not isinstance(option, Mapping) or not all(isinstance(text, str) for item in option.items() for text in item):
        raise ValueError("logged_errors must map task patterns to strings, as in {'mail.*': 'all'}.")
    for pattern, value in option.items():
        if value not in REASONS:
            raise ValueError(f"logged_errors[{pattern!r}] must be 'all', 'exceptions' or 'none', not {value!r}.")
    if "*" in list(option)[:-1]:
        raise ValueError("'*' must come last in logged_errors, because the first pattern that matches decides.")


def merge(*options: Mapping[str, str]) -> dict[str, str]:
    """Return one option in which the earlier ones decide first, except that "*" comes last."""
    merged: dict[str, str] = {}
    for option in options:
        merged |= {pattern: value for pattern, value in option.items() if pattern not in merged}
    return dict(sorted(merged.items(), key=lambda item: item[0] == "*"))


def convert_lists(ignored: Sequence[str], failing: Sequence[str]) -> dict[str, str]:
    """Return the option that has the effect of a 0.3.0 client's `ignore_logged_errors` and `fail_on_logged_error`."""
    if "*" in ignored:
        return {"*": "none"}
    return merge(dict.fromkeys(ignored, "none"), dict.fromkeys(failing, "all"))
