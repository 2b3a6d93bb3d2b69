"""Rows of the list of failure groups: titles with their data greyed, small charts, what is offered."""

import re
from collections.abc import Mapping
from datetime import datetime
from html import escape
from uuid import UUID

from django import template
from django.urls import reverse
from django.utils.safestring import SafeString
from django.utils.text import capfirst
from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from deadletters.core.labels import display_name, get_label
from deadletters.core.sparklines import Sparkline, build_sparkline
from deadletters.filters import GROUPED_BY, LetterFilter
from deadletters.groups.queries.group_rows import GroupRow
from deadletters.models import Disposition, FailureGroup, GroupState, RecoveryStatus
from deadletters.templatetags.deadletters import group_status_chip, icon, start_of_hour
from deadletters.templatetags.markup import fill
from deadletters.web.common.cli_hints import build_command

register = template.Library()

_DATA = re.compile(r"(<(?:address|email|host|id|items|name|number|path|time|url|value)>)")
_CHART = (
    '<svg class="sparkbars{of_again}" width="{width}" height="{height}" viewBox="0 0 {width} {height}" role="img"'
    ' aria-label="{said}"><title>{said}</title><path class="ground" d="M0 {height}H{width}"/>{layers}</svg>'
)
MAX_BUILD = 40
"""Characters of a build in a chip."""


@register.simple_tag
def row_labels() -> Mapping[str, str]:
    """Return what all rows of the list say and lead to: looked up once, not in each of them."""
    return {
        "letters": reverse("deadletters:letter_list"),
        "prepare": reverse("deadletters:run_create"),
        "unread": _("New since your last visit"),
        "open": _("Open"),
        "of": _("of"),
        "again": _("failed again"),
        "held": _("held"),
        "none": _("none"),
        "first": _("first"),
        "oldest": _("oldest"),
        "oldest_after": _("oldest after"),
        "owner": _("Owner"),
        "nobody": _("nobody"),
        "view_run": _("View run"),
        "recover": _("Recover"),
        "nothing_yet": _("Prepare a run; nothing is sent yet"),
        "more": _("More for"),
        "all_verbs": _("What can be done…"),
    }


@register.filter
def greyed(text: str) -> SafeString:
    """Render a message's template, masked already, with the data in it greyed."""
    parts = _DATA.split(text)
    parts[1::2] = [f'<i class="var">{escape(part)}</i>' for part in parts[1::2]]
    parts[::2] = map(escape, parts[::2])
    return SafeString("".join(parts))


def triage_state(group: FailureGroup) -> SafeString:
    """Render the state of a group's triage as a chip, with the build in which it is fixed."""
    if group.state != GroupState.FIXED or not group.fixed_in_generation:
        return group_status_chip(group)
    build = display_name(group.fixed_in_generation)
    short = build if len(build) <= MAX_BUILD else f"{build[: MAX_BUILD - 1]}…"
    said = _("Fixed in %(build)s") % {"build": short}
    return fill('<span class="chip group-fixed" title="{}">{}{}</span>', build, icon("group-fixed"), said)


@register.filter
def is_held(group: FailureGroup) -> bool:
    """Say whether a person holds the group's letters."""
    return group.operator_disposition == Disposition.HOLD_INDEFINITELY


@register.filter
def is_all_recovered(by_status: Mapping[int, int]) -> bool:
    """Say whether a group has letters, and each was handled. Whether its fault is gone is for a person to say."""
    return 0 < by_status.get(RecoveryStatus.RECOVERED, 0) == sum(by_status.values())


def bars_of(row: GroupRow, now: datetime) -> Sparkline:
    """Draw a group's occurrence_count of the last hours by build, the present hour last."""
    names = {build: display_name(build) or "–" for build in set().union(*row.hours)}
    named = [{names[build]: n for build, n in counts.items()} if counts else counts for counts in row.hours]
    return build_sparkline(named, width=96, height=26, ends_at=start_of_hour(now))


def again_bars(row: GroupRow, now: datetime) -> Sparkline:
    """Draw when a group's open letters died again after a recovery, in the last hours."""
    return build_sparkline(
        [{"": n} if n else {} for n in row.failed_again_hours], width=96, height=10, ends_at=start_of_hour(now)
    )


def drawn(bars: Sparkline, of: str = "") -> SafeString:
    """Render a small chart; `of`: what it counts, where that is not all occurrence_count."""
    layers = "".join([f'<path class="series-{layer.index}" d="{layer.path}"/>' for layer in bars.layers])
    return fill(
        _CHART,
        of_again=" of-again" if of else "",
        width=bars.width,
        height=bars.height,
        said=f"{of}: {bars.summary}" if of else bars.summary,
        layers=SafeString(layers),
    )


def open_letters(group_id: UUID) -> str:
    """Return the query string of a group's open letters."""
    return _opens(group_id).query()


@register.simple_tag
def open_query(group: FailureGroup) -> str:
    """Return the query string of a group's open letters."""
    return open_letters(group.group_id)


@register.simple_tag
def recover_command(group: FailureGroup) -> str:
    """Return the command that prepares what the row's button does."""
    return build_command("recover", filters=_opens(group.group_id))


def _opens(group_id: UUID) -> LetterFilter:
    return LetterFilter(group=str(group_id), status="open")


@register.filter
def grouping_name(by: str) -> str:
    """Return for people what letters are put together by."""
    return capfirst(str(GROUPED_BY[by]))


@register.filter
def spaced_reason(value: str, by: str) -> str:
    """Return a value as people read it: a reason is a name of the code."""
    return get_label(value) if by == "reason" else value


@register.simple_tag
def hold_words(n: int) -> str:
    """Say what to hold a group with so many open letters does; without a number where there is none."""
    if not n:
        return _("Hold its letters, new ones too")
    said = ngettext("Hold its %(n)s open letter, new ones too", "Hold its %(n)s open letters, new ones too", n)
    return said % {"n": f"{n:,}"}


@register.simple_tag
def release_words(n: int) -> str:
    """Say what to release a group with so many held letters does."""
    if not n:
        return _("Release it")
    return ngettext("Release it: %(n)s is held", "Release it: %(n)s are held", n) % {"n": f"{n:,}"}
