"""Template tags for failure groups: their small charts, and the attributes that their letters have in common."""

from collections.abc import Sequence
from math import ceil

from django import template

from deadletters.base.filters import LetterFilter
from deadletters.base.labels import display_name
from deadletters.groups.queries.group_rows import GroupRow
from deadletters.letters.queries.common_attributes import CommonAttribute
from deadletters.models import DeadLetterSubject, FailureGroup
from queues.masking.text import mask_subject

register = template.Library()

SPARKLINE_HEIGHT = 24


@register.filter
def sparkline_path(counts: Sequence[int], peak: int = 0) -> str:
    """Return the SVG path of a small bar chart, with one bar for each count.

    `peak` is the count whose bar has the chart's full height. It defaults to the largest count.
    """
    peak = peak or max(counts, default=0)
    bars = []
    for index, count in enumerate(counts):
        if count:
            height = max(ceil(count * SPARKLINE_HEIGHT / peak), 2)  # A small count stays visible.
            # A bar starts every 4 pixels. From the bottom edge, go up by `height`, 3 pixels to the right, and down.
            bars.append(f"M{index * 4} {SPARKLINE_HEIGHT}v-{height}h3V{SPARKLINE_HEIGHT}z")
    return "".join(bars)


@register.filter
def last_bar_path(counts: Sequence[int]) -> str:
    """Return the part of `sparkline_path` that draws the last count."""
    return sparkline_path([0] * (len(counts) - 1) + [counts[-1]], max(counts))


@register.filter
def percent(share: float) -> int:
    """Convert a fraction between 0 and 1 to a whole percentage.

    The result is never rounded to 0 or 100, which would suggest "none" or "all". So 0.001 gives 1, and 0.999 gives 99.
    """
    percentage = round(share * 100)
    if share in (0, 1):
        return percentage
    return min(max(percentage, 1), 99)


@register.simple_tag
def finding_query(filters: LetterFilter, finding: CommonAttribute) -> str:
    """Return the query string that narrows `filters` to the letters with `finding`, an attribute that many share."""
    return filters.query(**finding.terms)


@register.filter
def name_and_value(finding: CommonAttribute) -> tuple[str, str]:
    """Return a finding's short name and value, such as ("country", "NO") for a payload field or a subject."""
    if finding.field == "subject":
        subject_type, _, subject_id = finding.value.partition(":")
        return subject_type, subject_id
    if finding.function:
        return finding.field.split(".", 2)[-1], finding.value
    return finding.field.removeprefix("payload.").removeprefix("arguments.").removeprefix("detail."), finding.value


@register.filter
def without_title(error_line: str, group: FailureGroup) -> str:
    """Remove the group's title, which the page already shows, from the start of a letter's error."""
    return error_line.removeprefix(f"{group.title}: ")


@register.filter
def masked_subject_id(subject: DeadLetterSubject) -> str:
    return display_name(mask_subject(subject.type, subject.id))


@register.filter
def row_ids(rows: Sequence[GroupRow]) -> str:
    """Return the IDs of the rows' groups in the format of the `ids` query parameter: hexadecimal, with no separator."""
    return "".join(row.group.pk.hex for row in rows)
