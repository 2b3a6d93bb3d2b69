"""Template tags that display the filters of a list, and that carry its `source` parameter over to other URLs.

A filter can refer to a group, a run or a letter by its ID. The tags show a title instead of the ID. For that they take
`objects`, the result of `get_filter_objects()`, which maps each parameter's name to the object that it refers to.
"""

from collections.abc import Collection, Iterable, Mapping
from urllib.parse import urlencode

from django import template

from deadletters.base.fields import remove_maxlength
from deadletters.base.filters import LetterFilter, ListFilter, SubjectFilter, get_source_table, search
from deadletters.base.filters.base import Chip
from deadletters.base.filters.fields import UNASSIGNED
from deadletters.base.labels import display_name, source_label
from deadletters.common.text import escape_controls
from deadletters.groups.queries.filter_objects import FilterObject
from deadletters.letters.descriptions import group_title
from deadletters.letters.queries.autocomplete import find_nearest
from deadletters.letters.queries.sources import get_filter_value
from deadletters.models import FailureGroup, RecoveryRun
from deadletters.subjects.listing import find_exact
from deadletters.templatetags.deadletters import shorten
from deadletters.templatetags.deadletters_runs import run_title

MAX_TITLE_LENGTH = 80
MAX_SOURCE_NAMES = 3
NAME_TERMS = ("type", "owner", "generation", "destination", "perspective")

register = template.Library()
register.filter(remove_maxlength)
register.filter("suggest_correction", search.suggest_correction)
register.filter("source_value", get_filter_value)


@register.filter
def source_name(source: str) -> str:
    """Return the masked display name of the source that a `source` query parameter selects."""
    return display_name(source_label(get_source_table(source) or ""))


@register.filter
def source_names(tables: Collection[str]) -> str:
    """Return the display names of the first `MAX_SOURCE_NAMES` sources and a count of the rest, as in "A, B, C +2"."""
    names = ", ".join(display_name(source_label(table)) for table in list(tables)[:MAX_SOURCE_NAMES])
    return f"{names} +{len(tables) - MAX_SOURCE_NAMES}" if len(tables) > MAX_SOURCE_NAMES else names


@register.filter
def with_source(url: str, source: str) -> str:
    """Add the `source` query parameter to a URL. If `source` is empty, return the URL unchanged."""
    if not source:
        return url
    separator = "&" if "?" in url else "?"
    return f"{url}{separator}{urlencode({'source': source})}"


@register.filter
def and_source(source: str) -> str:
    """Return "&source=…" to append to a query string, or "" if `source` is empty."""
    return f"&{urlencode({'source': source})}" if source else ""


@register.simple_tag
def filter_chips(
    filters: ListFilter, objects: Mapping[str, FilterObject] | None = None, **display_values: str
) -> list[Chip]:
    """Return a chip for each active parameter of a filter.

    Args:
        filters: The filter of a list.
        objects: The groups, runs and letters that the filter refers to, by parameter name. Their chips show a title
            instead of an ID.
        **display_values: The text to show instead of a parameter's value, by parameter name.
    """
    return filters.chips(_get_titles(filters, objects) | display_values)


@register.inclusion_tag("deadletters/components/nearest_names.html")
def nearest_names(filters: ListFilter) -> dict[str, object]:
    """For a list without rows, link to the same list with a known name in place of each unknown one."""
    links = []
    for name, value in filters.terms.items():
        if name in NAME_TERMS and value != UNASSIGNED and (nearest := find_nearest(name, value)):
            links.append((nearest, filters.query(**{name: nearest})))
    if isinstance(filters, LetterFilter) and filters.q:  # A row is named after its subject, which is not in its text.
        for subject in find_exact(SubjectFilter(q=filters.q)):
            links.append((f"{subject.type} {subject.id}", filters.query(q="", subject=f"{subject.type}:{subject.id}")))
    return {"links": links}


@register.filter
def without(chips: Iterable[Chip], names: str) -> list[Chip]:
    """Drop the chips of the parameters that have a control of their own. `names` is separated by spaces."""
    return [chip for chip in chips if chip.name not in names.split()]


@register.simple_tag
def describe_filter(filters: ListFilter, objects: Mapping[str, FilterObject] | None = None) -> str:
    """Return a one-line summary of a filter, with titles in place of IDs."""
    return filters.describe(_get_titles(filters, objects))


def _get_titles(filters: ListFilter, objects: Mapping[str, FilterObject] | None) -> dict[str, str]:
    """Return the text to show for each group, run or letter in `objects`, by the name of its filter parameter."""
    titles = {}
    for name, obj in (objects or {}).items():
        if isinstance(obj, FailureGroup):
            title = f"“{shorten(escape_controls(group_title(obj)), MAX_TITLE_LENGTH)}”"
            # A `fingerprint` parameter selects one error hash of the group, so show that hash before the title.
            titles[name] = f"{filters.terms[name]}, {title}" if name == "fingerprint" else title
        elif isinstance(obj, RecoveryRun):
            titles[name] = f"“{shorten(run_title(obj, None), MAX_TITLE_LENGTH)}”"
        else:  # A letter.
            titles[name] = f"{shorten(display_name(obj.message_type), MAX_TITLE_LENGTH)} {str(obj.pk)[:8]}…"
    return titles
