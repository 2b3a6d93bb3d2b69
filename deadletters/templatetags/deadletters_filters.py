"""Template tags that display list filters.

`objects` is the result of `get_filter_objects()`: the groups, runs and letters that the filter refers to by ID.
"""

from collections.abc import Collection, Mapping
from urllib.parse import urlencode

from django import template

from deadletters.base.filters import ListFilter, get_source_table, search
from deadletters.base.filters.base import Chip
from deadletters.base.labels import display_name, source_label
from deadletters.common.text import escape_controls
from deadletters.models import FailureGroup, RecoveryRun
from deadletters.templatetags.deadletters import shorten
from deadletters.templatetags.deadletters_runs import run_title
from deadletters.triage.groups.queries.filter_objects import FilterObject
from deadletters.triage.letters.descriptions import group_title
from deadletters.triage.letters.queries.sources import get_filter_value

MAX_TITLE_LENGTH = 80
MAX_SOURCE_NAMES = 3

register = template.Library()
register.filter("suggest_correction", search.suggest_correction)
register.filter("source_value", get_filter_value)


@register.filter
def source_name(source: str) -> str:
    """Return the masked display name of a `source` parameter."""
    return display_name(source_label(get_source_table(source) or ""))


@register.filter
def source_names(tables: Collection[str]) -> str:
    """Return the masked display names of the first few source tables, and the number of the others."""
    names = ", ".join(display_name(source_label(table)) for table in list(tables)[:MAX_SOURCE_NAMES])
    return f"{names} +{len(tables) - MAX_SOURCE_NAMES}" if len(tables) > MAX_SOURCE_NAMES else names


@register.filter
def with_source(url: str, source: str) -> str:
    """Add the `source` parameter to a URL, unless it is empty."""
    if not source:
        return url
    separator = "&" if "?" in url else "?"
    return f"{url}{separator}{urlencode({'source': source})}"


@register.filter
def and_source(source: str) -> str:
    """Return the `source` parameter for the end of a query string, or "" if it is empty."""
    return f"&{urlencode({'source': source})}" if source else ""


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
