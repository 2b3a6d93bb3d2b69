"""Template tags for failure groups and common attributes."""

from collections.abc import Sequence
from math import ceil

from django import template

from deadletters.base.filters import LetterFilter
from deadletters.reports.common_attributes import CommonAttribute
from deadletters.triage.groups.queries.group_rows import GroupRow

register = template.Library()

SPARKLINE_HEIGHT = 24


@register.filter
def sparkline_path(counts: Sequence[int], peak: int = 0) -> str:
    """Return an SVG path with one bar per count, 4 pixels apart. The highest, or `peak`, is `SPARKLINE_HEIGHT` high."""
    peak = peak or max(counts, default=0)
    bars = []
    for index, count in enumerate(counts):
        if count:
            height = max(ceil(count * SPARKLINE_HEIGHT / peak), 2)
            # Start at the bottom edge, go up by `height`, 3 pixels to the right, and back down.
            bars.append(f"M{index * 4} {SPARKLINE_HEIGHT}v-{height}h3V{SPARKLINE_HEIGHT}z")
    return "".join(bars)


@register.filter
def percent(share: float) -> int:
    """Convert a share to a whole percentage. Only none is 0, and only all is 100."""
    percentage = round(share * 100)
    if share in (0, 1):
        return percentage
    return min(max(percentage, 1), 99)


@register.simple_tag
def finding_query(filters: LetterFilter, finding: CommonAttribute) -> str:
    """Return the query string for the letters that match both the filter and a finding."""
    return filters.query(**finding.terms)


@register.filter
def row_ids(rows: Sequence[GroupRow]) -> str:
    """Return the concatenated hexadecimal IDs of the rows' groups."""
    return "".join(row.group.pk.hex for row in rows)
