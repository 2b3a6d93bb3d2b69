"""Recovery runs in words, chips and meters."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime

from django import template
from django.templatetags.static import static
from django.urls import reverse
from django.utils.safestring import SafeString
from django.utils.text import capfirst
from django.utils.translation import gettext as _
from django.utils.translation import gettext_noop

from deadletters.core.labels import MAX_NAME, display_name, group_title, letter_count
from deadletters.filters.selection import fingerprint_in
from deadletters.models import FailureGroup, RecoveryRun, RunKind
from deadletters.recovery.preview import Preview
from deadletters.recovery.progress import STATE_LABELS, Meter, format_duration
from deadletters.recovery.progress import meter as draw_meter
from deadletters.recovery.queries.runs import describe_scope
from deadletters.templatetags.deadletters import icon, masked, shorten, thousands
from deadletters.templatetags.markup import fill, fill_each
from queues.core.text import escape_controls, truncate

register = template.Library()
register.filter(describe_scope)

MAX_TITLE = 120
"""Characters of a group's title inside other words."""

MAX_CHIP = 60
"""Characters of a name in a chip."""

ICONS = {
    "recovered": "state-recovered",
    "redelivered": "state-redelivered",
    "failed_again": "group-regressed",
    "failed_differently": "state-given-up",
    "timed_out": "clock",
    "skipped": "skip",
    "sent": "state-recovering",
    "waiting": "arrow",
}
_RUN_STATES = {
    "preparing": ("state-recovering", "state-recovering", gettext_noop("Collecting")),
    "ready": ("clock", "state-open", gettext_noop("Waits")),
    "running": ("state-recovering", "state-recovering", gettext_noop("Running")),
    "paused": ("pause", "state-held", gettext_noop("Paused")),
    "stopped": ("stop", "state-given-up", gettext_noop("Stopped")),
    "finished": ("state-recovered", "state-recovered", gettext_noop("Finished")),
}
_KINDS = {
    RunKind.MANUAL: gettext_noop("by a person"),
    RunKind.SCHEDULE: gettext_noop("by the schedule"),
    RunKind.REPLAY: gettext_noop("for a new build"),
}


@register.simple_tag
def run_state(run: RecoveryRun) -> SafeString:
    """Render the state of a run as a chip with a shape."""
    shape, key, name = _RUN_STATES[run.state]
    return fill('<span class="chip {}">{}{}</span>', key, icon(shape), _(name))


@register.simple_tag
def item_state(state: str) -> SafeString:
    """Render how a letter's recovery stands as a chip with a shape."""
    return fill('<span class="chip item-{}">{}{}</span>', state, icon(ICONS[state]), _name(state))


@register.filter
def item_name(state: str) -> str:
    """Return the name of a letter's state in a run for people."""
    return _name(state)


def _name(state: str) -> str:
    return _("Sent") if state == "sent" else capfirst(_(STATE_LABELS[state]))


@register.filter
def run_kind(run: RecoveryRun) -> str:
    """Say who began a run."""
    return _(_KINDS.get(RunKind(run.kind), run.kind))


@register.simple_tag
def meter(counts: Mapping[str, int], width: int = 600, height: int = 18) -> Meter:
    """Draw a run's letters by state."""
    return draw_meter(counts, width=width, height=height)


_METER = """<svg class="meter" viewBox="0 0 {width} {height}" preserveAspectRatio="none" role="img" aria-label="{said}"\
><title>{said}</title><rect class="meter-ground" width="{width}" height="{height}" rx="3"/>{parts}</svg>
{words}"""
_PART = '<rect class="item-{}" x="{}" width="{}" height="{}" rx="2"/>{}'
_MARK = '<svg class="meter-icon" x="{}" y="3" width="12" height="12"><use href="{}#{}"/></svg>'
_WORD = '<span class="meter-word item-{}">{}{} {}</span> '


@register.simple_tag
def meter_drawn(drawn: Meter, small: object = False) -> SafeString:
    """Render a meter; a small one has its marks in words below it."""
    sprite = static("deadletters/img/icons.svg")
    marks = [
        fill(_MARK, part.icon_x, sprite, ICONS[part.state]) if part.fits_icon and not small else ""
        for part in drawn.segments
    ]
    parts = (
        (part.state, part.x, part.width, drawn.height, mark) for part, mark in zip(drawn.segments, marks, strict=True)
    )
    words = ((part.state, icon(ICONS[part.state]), thousands(part.count), part.label) for part in drawn.segments)
    return fill(
        _METER,
        width=drawn.width,
        height=drawn.height,
        said=drawn.summary,
        parts=fill_each(_PART, parts),
        words=fill('<span class="meter-words">{}</span>', fill_each(_WORD, words)) if small else "",
    )


@register.simple_tag
def took(run: RecoveryRun, now: datetime) -> str:
    """Say how long a run has lasted; empty for one that has not begun."""
    if run.started_at is None:
        return ""
    return format_duration(((run.finished_at or now) - run.started_at).total_seconds())


@register.filter
def run_title(run: RecoveryRun, group: FailureGroup | None) -> str:
    """Say what a run is asked to bring back, with the title of its group where that is known, else its id."""
    words = masked(describe_scope(run))
    if not group:
        return escape_controls(truncate(words, MAX_NAME))
    title = f"“{shorten(group_title(group), MAX_TITLE)}”"
    if run.group_id is None:
        fingerprint = fingerprint_in(run.scope)
        return escape_controls(
            truncate(words.replace(fingerprint, f"{fingerprint}, {title}") if fingerprint else words, MAX_NAME)
        )
    for written in (str(run.group_id), run.group_id.hex):
        words = words.replace(written, title)
    return escape_controls(truncate(words, MAX_NAME))


@register.simple_tag
def fault(name: str, known: Mapping[str, FailureGroup]) -> SafeString:
    """Render what a risk was found by: the fingerprint of a known group as a link to it, else a chip."""
    group = known.get(name) if known else None
    if group is None:
        return fill('<bdi class="chip">{}</bdi>', shorten(display_name(name), MAX_CHIP))
    address = reverse("deadletters:group_detail", args=[group.group_id])
    return fill('<a class="chip" href="{}">{}</a>', address, shorten(group_title(group), MAX_TITLE))


@register.filter
def span(seconds: float) -> str:
    """Say a time in one unit."""
    return format_duration(seconds)


@dataclass(frozen=True, kw_only=True)
class Sendable:
    """How many of a run's waiting letters would be sent at most, as a number and as its button says it.

    `when`: "with-held" or "without-held" where that depends on whether the plan takes what a person holds.
    """

    n: int
    words: str
    when: str = ""


@register.simple_tag
def sendable(waiting: int, found: Preview | None) -> Sequence[Sendable]:
    """Return what would be sent of the waiting letters; "up to" all where not all of them were looked at."""
    if not waiting:
        return [_some_of(0, 0)]
    if not found or found.unsendable is None or found.scan_limit is not None:
        return [Sendable(n=waiting, words=_("Recover up to %(all)s") % {"all": letter_count(waiting)})]
    with_held = max(waiting - found.unsendable.changed, 0)
    without_held = max(with_held - found.unsendable.held, 0)
    if with_held == without_held:
        return [_some_of(with_held, waiting)]
    return [_some_of(without_held, waiting, "without-held"), _some_of(with_held, waiting, "with-held")]


def _some_of(some: int, waiting: int, when: str = "") -> Sendable:
    words = _("Recover %(all)s") if some == waiting else _("Recover %(some)s of %(all)s")
    return Sendable(n=some, words=words % {"some": thousands(some), "all": letter_count(waiting)}, when=when)
