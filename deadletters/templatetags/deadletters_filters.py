"""Template tags that display list filters.

`objects` is the result of `get_filter_objects()`: the groups, runs and letters that the filter refers to by ID.
"""

from collections.abc import Mapping

from django import template

from deadletters.common.text import escape_controls
from deadletters.core.labels import display_name, group_title
from deadletters.filters import Chip, ListFilter, search
from deadletters.groups.queries.filter_objects import FilterObject
from deadletters.models import FailureGroup, RecoveryRun
from deadletters.templatetags.deadletters import shorten
from deadletters.templatetags.deadletters_runs import run_title

MAX_TITLE_LENGTH = 80

register = template.Library()
register.filter("suggest_correction", search.suggest_correction)


@register.simple_tag
def filter_chips(
    filters: ListFilter, objects: Mapping[str, FilterObject] | None = None, **display_values: str
) -> list[Chip]:
    """Return the active terms, with titles in place of IDs. Keyword arguments override the text of other values."""
    return filters.chips(_get_titles(filters, objects) | display_values)


@register.simple_tag
def describe_filter(filters: ListFilter, objects: Mapping[str, FilterObject] | None = None) -> str:
    """Return a one-line summary of a filter, with titles in place of IDs."""
    return filters.describe(_get_titles(filters, objects))


def _get_titles(filters: ListFilter, objects: Mapping[str, FilterObject] | None) -> dict[str, str]:
    titles = {}
    for name, obj in (objects or {}).items():
        if isinstance(obj, FailureGroup):
            title = f"“{shorten(escape_controls(group_title(obj)), MAX_TITLE_LENGTH)}”"
            titles[name] = f"{filters.terms[name]}, {title}" if name == "fingerprint" else title
        elif isinstance(obj, RecoveryRun):
            titles[name] = f"“{shorten(run_title(obj, None), MAX_TITLE_LENGTH)}”"
        else:
            titles[name] = f"{shorten(display_name(obj.message_type), MAX_TITLE_LENGTH)} {str(obj.pk)[:8]}…"
    return titles
