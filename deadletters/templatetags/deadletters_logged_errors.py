"""Template tags about the tasks that log their errors. Each makes at most one query."""

from collections.abc import Iterable
from functools import partial
from typing import Any

from django import template

from deadletters.base.display.sections import load_section
from deadletters.common.failures.reasons import SourceReason
from deadletters.models import DeadLetter
from deadletters.reports.logged_errors import list_logged_errors

register = template.Library()

_LOGGED_REASONS = (SourceReason.EXCEPTION_LOGGED, SourceReason.ERROR_LOGGED)


@register.inclusion_tag("deadletters/overview/_logged_errors.html")
def uncaptured_errors(source: str | None = None) -> dict[str, Any]:
    """Point out the sources whose logged errors get no letters."""
    section = load_section("logged errors", partial(list_logged_errors, source or None))
    sources = section.value or []
    return {
        "has_failed": bool(section.error),
        "with_tasks": [errors for errors in sources if errors.undecided_tasks],
    }


@register.filter
def first_logged_error(letters: Iterable[DeadLetter]) -> DeadLetter | None:
    """Return the first of the letters that a logged error has made."""
    return next((letter for letter in letters if letter.source_reason in _LOGGED_REASONS), None)


@register.inclusion_tag("deadletters/components/opt_out.html")
def logged_error_opt_out(letter: DeadLetter | None, *, is_open: bool = False) -> dict[str, Any]:
    """Show the line that opts a letter's task out, if a logged error has made the letter."""
    if not letter or letter.source_reason not in _LOGGED_REASONS:
        return {}
    sources = load_section("opt-out", partial(list_logged_errors, letter.source_table, max_tasks=0)).value
    if not sources:
        return {}
    errors, task = sources[0], letter.message_type
    return {
        "is_open": is_open,
        "task": task,
        "errors": errors,
        "line": None if errors.is_opted_out(task) else errors.format_opt_out([task]),
        "can_accept": letter.source_reason == SourceReason.EXCEPTION_LOGGED,
    }
