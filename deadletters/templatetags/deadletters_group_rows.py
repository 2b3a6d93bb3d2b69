"""The rows of the list of failure groups, drawn here for the reason that those of letters are."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime
from uuid import UUID

from django import template
from django.template import RequestContext
from django.template.defaulttags import CsrfTokenNode
from django.template.loader import render_to_string
from django.utils.safestring import SafeString
from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from deadletters.core.labels import display_name, group_title
from deadletters.groups.queries.group_rows import STREAM_SAMPLE_SIZE, GroupRow
from deadletters.models import FailureGroup, RecoveryStatus
from deadletters.templatetags.deadletters import (
    icon,
    masked,
    mute_label,
    object_url,
    relative_time,
    thousands,
    web_link,
)
from deadletters.templatetags.deadletters_groups import (
    again_bars,
    bars_of,
    drawn,
    greyed,
    is_all_recovered,
    open_letters,
    row_labels,
    triage_state,
)
from deadletters.templatetags.markup import fill, row_said

register = template.Library()

NONE = UUID(int=0)
"""A placeholder id in URLs that are reversed once per page."""

_NONE = str(NONE)
_EMPTY = SafeString("")


@dataclass(frozen=True, kw_only=True)
class GroupWords:
    """What all rows have in common.

    `page`, `menu`: addresses, `opens`: the query string of the open letters, of the group NONE; `token`: what the forms
    of rows prove themselves with; `said`: what happened to the only row just now.
    """

    page: str
    menu: str
    opens: str
    may_recover: bool
    token: str
    said: str
    went_wrong: bool
    labels: Mapping[str, str] = field(default_factory=row_labels)


@register.simple_tag(takes_context=True)
def group_words(context: RequestContext) -> GroupWords:
    """Return what the rows of the list have in common that the page shows."""
    may_recover = context["perms"]["deadletters"]["recover"]
    return GroupWords(
        page=object_url("group_detail", NONE),
        menu=object_url("group_menu", NONE),
        opens=open_letters(NONE),
        may_recover=may_recover,
        token=CsrfTokenNode().render(context) if may_recover else "",
        said=context.get("said") or "",
        went_wrong=bool(context.get("went_wrong")),
    )


_ROW = """
<tr data-row id="group-{id}">
  <td class="state-cell">{unread}{state}{recovered}{quiet}</td>
  <td class="what">
    <a href="{page}" title="{title}">{title}</a>
    {template}
    <span class="type">{type}</span>{streams}
    {note}
    {said}
  </td>
  <td class="number" data-caption="{open_name}">{letters}</td>
  <td class="trend-cell">{trend}</td>
  <td class="seen">{seen}</td>
  <td class="owner" data-caption="{owner_name}">{owner}</td>
  <td class="group-acts">{acts}{menu}</td>
</tr>"""


@register.simple_tag
def group_row(row: GroupRow, words: GroupWords, now: datetime) -> SafeString:
    """Draw the row of a group."""
    group, title = row.group, fill("{}", group_title(row.group))
    opens = fill("{}", words.opens.replace(_NONE, str(group.group_id)))
    return fill(
        _ROW,
        id=SafeString(group.group_id.hex),
        unread=fill(_UNREAD, unread=words.labels["unread"]) if row.is_unread else _EMPTY,
        state=triage_state(group),
        recovered=_recovered() if is_all_recovered(row.by_status) else _EMPTY,
        quiet=quiet_chip(group, now),
        page=words.page.replace(_NONE, str(group.group_id)),
        title=title,
        template=_template(group),
        type=_type(row),
        streams=_streams(row) if row.streams else _EMPTY,
        note=fill(_NOTE, icon("note"), masked(row.note)) if row.note else _EMPTY,
        said=row_said(words.said, went_wrong=words.went_wrong) if words.said else _EMPTY,
        open_name=words.labels["open"],
        letters=_letters(row, opens, words.labels),
        trend=_trend(row, words.labels, now),
        seen=_seen(row, words.labels, now),
        owner_name=words.labels["owner"],
        owner=_owner(group, words.labels),
        acts=_acts(row, opens, words),
        menu=_menu(group, title, words),
    )


_UNREAD = '<span class="unread" title="{unread}"><span class="unseen">{unread}</span></span>'
_NOTE = '<span class="note-line">{}{}</span>'


def _recovered() -> SafeString:
    return fill('<span class="hush">{}{}</span>', icon("state-recovered"), _("all recovered"))


def quiet_chip(group: FailureGroup, now: datetime) -> SafeString:
    """Say until when a group is quiet, if it is."""
    until = mute_label(group, now)
    return fill('<span class="hush">{}{} {}</span>', icon("quiet"), _("quiet"), until) if until else _EMPTY


def _template(group: FailureGroup) -> SafeString:
    text = masked(group.template)
    return fill('<span class="error-line" title="{}">{}</span>', text, greyed(text)) if text else _EMPTY


def _type(row: GroupRow) -> str:
    destination = f" → {display_name(row.destination)}" if row.destination else ""
    place = f" · {display_name(row.group.place)}" if row.group.place else ""
    return f"{display_name(row.group.message_type)}{destination}{place}"


def _streams(row: GroupRow) -> SafeString:
    said = ngettext("%(n)s stream", "%(n)s streams", row.streams) % {"n": row.streams}
    if row.total > STREAM_SAMPLE_SIZE:
        said = _("%(streams)s in its newest %(n)s letters") % {"streams": said, "n": STREAM_SAMPLE_SIZE}
    return fill(' <span class="type">{}</span>', said)


_LETTERS = '<a class="count" href="{}?{}">{}</a> <span class="quiet">{} {}</span>{}{}'
_HELD = ' <a class="held" href="{}?status=held&amp;group={}">{} {}</a>'
_AGAIN = """
    <a class="again" href="{}?{}&amp;again=yes">{} {}</a>"""


def _letters(row: GroupRow, opens: SafeString, labels: Mapping[str, str]) -> SafeString:
    again = _EMPTY
    if row.failed_again:
        n = "1,000+" if row.is_failed_again_capped else thousands(row.failed_again)
        again = fill(_AGAIN, labels["letters"], opens, n, labels["again"])
    n_open, total = thousands(row.open), thousands(row.total)
    return fill(_LETTERS, labels["letters"], opens, n_open, labels["of"], total, again, _held(row, labels))


def _held(row: GroupRow, labels: Mapping[str, str]) -> SafeString:
    n = row.by_status.get(RecoveryStatus.HELD)
    return fill(_HELD, labels["letters"], row.group.group_id, thousands(n), labels["held"]) if n else _EMPTY


def _trend(row: GroupRow, labels: Mapping[str, str], now: datetime) -> SafeString:
    bars, again = bars_of(row, now), _EMPTY
    if row.failed_again_hours:
        chart, mark = again_bars(row, now), icon("group-regressed")
        said = '<span class="again-trend">{} {}{}</span>'
        again = fill(said, drawn(chart, labels["again"]), mark, thousands(chart.total))
    total = thousands(bars.total) if bars.total else labels["none"]
    return fill('{} <span class="quiet">{}</span>{}', drawn(bars), total, again)


def _seen(row: GroupRow, labels: Mapping[str, str], now: datetime) -> SafeString:
    oldest = _EMPTY
    if row.open and row.oldest:
        label = labels["oldest"] if row.oldest.is_exact else labels["oldest_after"]
        oldest = fill(' <span class="quiet">{} {}</span>', label, relative_time(row.oldest.at, now))
    last, first = relative_time(row.group.last_seen_at, now), relative_time(row.group.first_seen_at, now)
    return fill('{} <span class="quiet">{} {}</span>{}', last, labels["first"], first, oldest)


def owner_of(group: FailureGroup, labels: Mapping[str, str]) -> SafeString:
    """Name the owner of a group."""
    if not group.owner:
        return fill('<span class="quiet">{}</span>', labels["nobody"])
    return fill('<span class="clamp" title="{owner}">{owner}</span>', owner=display_name(group.owner))


def _owner(group: FailureGroup, labels: Mapping[str, str]) -> SafeString:
    owner, ticket = owner_of(group, labels), _EMPTY
    if group.ticket:
        link = web_link(group.ticket)
        ticket = fill(' <span class="ticket clamp" title="{}">{}</span>', masked(group.ticket), link)
    return fill("{}{}", owner, ticket)


_RECOVER = """<form method="post" action="{}">{}<input type="hidden" name="scope" value="matching"><input type="hidden"
 name="filter" value="{}"><button class="compact" title="{}">{}{} {}…</button></form>"""


def _acts(row: GroupRow, opens: SafeString, words: GroupWords) -> SafeString:
    """Draw the way to the run of the group that is under way, else to one of its open letters."""
    labels = words.labels
    if row.active_run:
        return render_to_string("deadletters/groups/_running.html", {"running": row.active_run, "labels": labels})
    if not (row.open and words.may_recover):
        return _EMPTY
    said, n = labels["nothing_yet"], thousands(row.open)
    return fill(_RECOVER, labels["prepare"], words.token, opens, said, icon("recover"), labels["recover"], n)


_MENU = """
<details class="menu row-menu"><summary aria-label="{more} {title}" title="{more}"{focus}
  ><b aria-hidden="true">⋮</b></summary>
  <div class="menu-body" hx-get="{menu}" hx-trigger="toggle from:closest details once"><a href="{menu}">{verbs}</a>
  </div></details>
"""


def _menu(group: FailureGroup, title: SafeString, words: GroupWords) -> SafeString:
    return fill(
        _MENU,
        more=words.labels["more"],
        title=title,
        focus=SafeString(" autofocus") if words.said else _EMPTY,
        menu=words.menu.replace(_NONE, str(group.group_id)),
        verbs=words.labels["all_verbs"],
    )
