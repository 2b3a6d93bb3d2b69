"""Filters in words: what an id among them stands for is named, masked and cut."""

from collections.abc import Mapping, Sequence

from django import template

from deadletters.filters import search
from deadletters.filters.base import ListFilter
from deadletters.groups.queries.filter_objects import FilterObject
from deadletters.models import FailureGroup, RecoveryRun
from deadletters.templatetags.deadletters import display_name, group_title, shorten
from deadletters.templatetags.deadletters_runs import run_title
from queues.core.text import escape_controls

register = template.Library()

MAX_TITLE = 80
"""Characters of a title among other words."""

ID_SHOWN = 8
"""Characters of an id that tell letters of one type apart."""


@register.simple_tag
def phrases(filters: ListFilter, named: Mapping[str, FilterObject] | None = None) -> Sequence[tuple[str, str]]:
    """Return the filters in force as (name, words)."""
    return [(chip.name, str(chip)) for chip in filters.chips(_names(filters, named))]


@register.simple_tag
def filter_words(filters: ListFilter, named: Mapping[str, FilterObject] | None = None) -> str:
    """Say a whole filter."""
    return filters.describe(_names(filters, named))


@register.filter
def meant(text: str) -> str:
    """Return the search that was perhaps meant by a text in which a filter is almost one; empty where none is."""
    return search.suggest_correction(text)


def _names(filters: ListFilter, named: Mapping[str, FilterObject] | None) -> Mapping[str, str]:
    return {key: _name(key, getattr(filters, key), one) for key, one in (named or {}).items()}


def _name(key: str, value: str, one: FilterObject) -> str:
    if isinstance(one, FailureGroup):
        title = f"“{shorten(escape_controls(group_title(one)), MAX_TITLE)}”"
        return f"{value}, {title}" if key == "fingerprint" else title
    if isinstance(one, RecoveryRun):
        return f"“{shorten(run_title(one, None), MAX_TITLE)}”"
    return f"{shorten(display_name(one.message_type), MAX_TITLE)} {str(one.pk)[:ID_SHOWN]}…"
