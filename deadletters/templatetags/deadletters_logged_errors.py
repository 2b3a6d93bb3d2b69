"""The overview's notice about the tasks that log their errors. It makes one query."""

from functools import partial
from typing import Any

from django import template

from deadletters.base.display.sections import load_section
from deadletters.reports.logged_errors import list_logged_errors

register = template.Library()


@register.inclusion_tag("deadletters/overview/_logged_errors.html")
def uncaptured_errors(source: str | None = None) -> dict[str, Any]:
    """Point out the sources whose logged errors get no letters."""
    section = load_section("logged errors", partial(list_logged_errors, source or None))
    sources = section.value or []
    return {
        "has_failed": bool(section.error),
        "with_tasks": [errors for errors in sources if errors.undecided_tasks],
    }
