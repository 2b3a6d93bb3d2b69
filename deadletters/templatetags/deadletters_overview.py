"""The overview's numbers as they are written and linked; its 130 figures are drawn here as the rows of lists are."""

from collections.abc import Mapping, Sequence
from datetime import datetime
from functools import lru_cache

from django import template
from django.template.loader import render_to_string
from django.utils.safestring import SafeString
from django.utils.translation import gettext as _
from django.utils.translation import gettext_noop

from deadletters.core.labels import display_name, format_time_unit, get_label, group_title
from deadletters.filters import OTHER_SOURCES, STATUSES, LetterFilter, reason_name
from deadletters.groups.queries import trends
from deadletters.letters.queries.listing import COUNT_CAP
from deadletters.reports.overview import AGES, ReasonRow, SourceRow, TopGroup
from deadletters.templatetags.deadletters import group_status_chip, masked, object_url, relative_time, sparkline
from deadletters.templatetags.deadletters_group_rows import owner_of, quiet_chip
from deadletters.templatetags.deadletters_groups import open_letters
from deadletters.templatetags.markup import fill

register = template.Library()

_NAMES = {
    "": gettext_noop("All"),
    "inbox": gettext_noop("Inbox"),
    "outbox": gettext_noop("Outbox"),
    "perspectives": gettext_noop("Perspectives"),
    "broker": gettext_noop("Broker"),
    OTHER_SOURCES: gettext_noop("Others"),
}
_COLUMNS = ("open", "again", "held", "recovering", "given_up")
_HEATS = (1_000, 100, 10, 1)
_TOTAL, _EMPTY = SafeString(' class="total"'), SafeString("")


@register.filter
def up_to_cap(number: int) -> str:
    """Write a count that ends where counting does."""
    return f"{COUNT_CAP:,}+" if number > COUNT_CAP else f"{number:,}"


_ROW = '<tr{}><th scope="row">{}</th>{}</tr>'
_NOTHING = '<td class="number{}"><span class="quiet">0</span></td>'
_FIGURE = '<td class="number{}"><a class="figure{}" href="{}?{}">{}</a></td>'


@register.simple_tag
def source_row(line: SourceRow, letters: str) -> SafeString:
    """Draw the numbers of a source, each with its list; `letters`: the address of lists."""
    cells = [_source_cell(line, column, letters) for column in _COLUMNS]
    return fill(_ROW, _EMPTY if line.name else _TOTAL, _(_NAMES[line.name]), SafeString("".join(cells)))


def _source_cell(line: SourceRow, column: str, letters: str) -> SafeString:
    is_again = column == "again"
    number = line.failed_again if is_again else line.by_status.get(STATUSES[column], 0)
    if not number:
        return fill(_NOTHING, "")
    said = up_to_cap(number) if is_again else f"{number:,}"
    return fill(_FIGURE, "", f" of-{column}", letters, _source_query(line.name, column), said)


@lru_cache(maxsize=64)
def _source_query(source: str, column: str) -> str:
    if column == "again":
        return LetterFilter(source=source, status="open", again="yes").query()
    return LetterFilter(source=source, status=column).query()


@register.simple_tag
def age_row(line: ReasonRow, letters: str) -> SafeString:
    """Draw a reason's numbers by age, each with its list, the larger the darker; `letters`: the address of lists."""
    is_all = line.reason is None
    cells = []
    for age, number in zip((*AGES, ""), line.counts, strict=True):
        heat = "" if is_all else f" heat-{next((4 - at for at, least in enumerate(_HEATS) if number >= least), 0)}"
        said = f"{number:,}" if is_all and not age else up_to_cap(number)
        query = _age_query(line.reason, age)
        cells.append(fill(_FIGURE, heat, "", letters, query, said) if number else fill(_NOTHING, heat))
    named = _("All") if line.reason is None else get_label(reason_name(line.reason))
    return fill(_ROW, _TOTAL if is_all else _EMPTY, named, SafeString("".join(cells)))


@lru_cache(maxsize=512)
def _age_query(reason: int | None, age: str) -> str:
    return LetterFilter(status="open", reason="" if reason is None else reason_name(reason), since=age).query()


_GROUP = """
<tr data-row>
  <td class="state-cell">{state}{quiet}</td>
  <td class="what">
    <a href="{page}" title="{title}">{new}{title}</a>
    {template}
    <span class="type">{type}{place}</span>
  </td>
  <td class="number" data-caption="{open_name}"><a class="count" href="{letters}?{opens}">{n}</a></td>
  <td class="trend-cell">{line} <span class="quiet">{total}</span></td>
  <td class="seen">{last} <span class="quiet">{first_name} {first}</span></td>
  <td class="owner" data-caption="{owner_name}">{owner}</td>
</tr>"""
_NEW = '<span class="new-mark" title="{}">{}</span> '
_TEMPLATE = '<span class="error-line" title="{text}">{text}</span>'


@register.simple_tag
def top_group(row: TopGroup, labels: Mapping[str, str], now: datetime) -> SafeString:
    """Draw one of the groups with most open letters; `labels`: those of the rows of groups."""
    group, line = row.group, sparkline(row.hours, now)
    return fill(
        _GROUP,
        state=group_status_chip(group),
        quiet=quiet_chip(group, now),
        page=object_url("group_detail", group.group_id),
        title=group_title(group),
        new=fill(_NEW, _("new since your last visit"), _("new")) if row.is_new else _EMPTY,
        template=fill(_TEMPLATE, text=masked(group.template)) if group.template else _EMPTY,
        type=display_name(group.message_type),
        place=f" · {display_name(group.place)}" if group.place else "",
        open_name=labels["open"],
        letters=labels["letters"],
        opens=open_letters(group.group_id),
        n=f"{row.open:,}",
        line=render_to_string("deadletters/components/sparkline.html", {"chart": line}),
        total=f"{line.total:,}" if line.total else labels["none"],
        last=relative_time(group.last_seen_at, now),
        first_name=labels["first"],
        first=relative_time(group.first_seen_at, now),
        owner_name=labels["owner"],
        owner=owner_of(group, labels),
    )


@register.simple_tag
def ages() -> Sequence[str]:
    """Return the ages of the matrix for people."""
    return [format_time_unit(age[:-1], age[-1]) for age in AGES]


@register.simple_tag
def spans() -> Sequence[trends.Span]:
    """Return how far back the chart of occurrence_count may go."""
    return tuple(trends.SPANS.values())
