"""Live messages, pauses and destinations in words, chips and links."""

from datetime import UTC, datetime, timedelta

from django import template
from django.utils.safestring import SafeString
from django.utils.translation import gettext as _
from django.utils.translation import gettext_noop

from deadletters.core.labels import format_time_unit
from deadletters.filters import SOURCES
from deadletters.operations.queries.depth import Depth
from deadletters.operations.queries.messages import COUNT_CAP, QueuedMessage
from deadletters.templatetags.deadletters import ago, format_age, icon
from deadletters.templatetags.markup import fill
from queues.core.sources import STOPPED_UNTIL
from queues.models import CircuitState, Destination, PauseKind, SourcePause

register = template.Library()

_UNITS = ((86_400, "d", 3_600, "h"), (3_600, "h", 60, "min"), (60, "min", 1, "s"))
_STATES = {
    "in_flight": ("running", gettext_noop("In flight")),
    "waiting": ("arrow", gettext_noop("Waiting")),
    "delayed": ("clock", gettext_noop("Delayed")),
    "stopped": ("stop", gettext_noop("Stopped")),
    "held": ("state-held", gettext_noop("Held")),
    "paused": ("pause", gettext_noop("Paused")),
    "gone": ("state-recovered", gettext_noop("Gone")),
}
_WHY = {
    "sent": gettext_noop("as its sender asked"),
    "delayed": gettext_noop("as its handler asked"),
    "failure": gettext_noop("after a failure"),
    "worker_lost": gettext_noop("after a lost worker"),
    "unconfirmed": gettext_noop("unconfirmed"),
    "late": gettext_noop("finished after its lease was lost"),
    "released": gettext_noop("given back, not counted"),
}
_CIRCUITS = {
    CircuitState.CLOSED: ("state-recovered", "state-recovered", gettext_noop("Up")),
    CircuitState.OPEN: ("live-stopped", "state-given-up", gettext_noop("Down")),
    CircuitState.HALF_OPEN: ("state-recovering", "state-recovering", gettext_noop("Being tried")),
}


@register.simple_tag
def live_state(state: str) -> SafeString:
    """Render the state of a live message as a chip with a shape."""
    shape, name = _STATES.get(state, _STATES["waiting"])
    return fill('<span class="chip live-{}">{}{}</span>', state, icon(shape), _(name))


@register.simple_tag
def circuit(row: Destination) -> SafeString:
    """Render whether a destination is up as a chip with a shape."""
    key, shape, name = _CIRCUITS[CircuitState(row.state)]
    return fill('<span class="chip {}">{}{}</span>', key, icon(shape), _(name))


@register.simple_tag
def when(at: datetime | None, now: datetime) -> SafeString | str:
    """Render a past or a coming time: relative, with the absolute one in UTC behind it."""
    if at is None:
        return "–"
    if at >= STOPPED_UNTIL:
        return _("not by itself")
    utc = at.astimezone(UTC)
    said = ago(at, now) if at <= now else _ahead(at - now)
    return fill('<time datetime="{}" title="{} UTC">{}</time>', utc.isoformat(), f"{utc:%Y-%m-%d %H:%M:%S}", said)


def _ahead(span: timedelta) -> str:
    """Say when something comes, in two units: "in 1 h" alone could be in nearly two."""
    seconds = int(span.total_seconds())
    if seconds < 1:
        return _("now")
    for size, unit, part, smaller in _UNITS:
        if seconds >= size:
            rest = seconds % size // part
            said = format_time_unit(f"{seconds // size:,}", unit) + (
                f" {format_time_unit(rest, smaller)}" if rest else ""
            )
            return _("in %(span)s") % {"span": said}
    return _("in %(span)s") % {"span": format_time_unit(seconds, "s")}


@register.simple_tag
def lasting(since: datetime, now: datetime) -> SafeString:
    """Render how long something has lasted, with when it began behind it."""
    utc = since.astimezone(UTC)
    said = _lasted(since, now)
    return fill('<time datetime="{}" title="{} UTC">{}</time>', utc.isoformat(), f"{utc:%Y-%m-%d %H:%M:%S}", said)


def _lasted(since: datetime, now: datetime) -> str:
    seconds = int((now - since).total_seconds())
    if seconds < -60:
        return ago(since, now)
    return format_age(seconds) if seconds > 0 else _("a moment")


@register.filter
def short_source(source: str) -> str:
    """Return a source's name in addresses and filters."""
    return next((short for short, table in SOURCES.items() if table == source), source)


@register.filter
def why_words(live: QueuedMessage) -> str:
    """Say why a message waits for its time; empty when it is not known."""
    return _(_WHY.get(live.delay_reason, ""))


@register.filter
def covers(pause: SourcePause) -> str:
    """Say what kind of thing a pause covers."""
    if pause.kind == PauseKind.SOURCE:
        return _("the whole source")
    if pause.kind == PauseKind.DESTINATION:
        return _("destination")
    return _("perspective") if pause.source == SOURCES["perspectives"] else _("type")


@register.filter
def capped(number: int) -> str:
    """Write a count that ends where counting does."""
    return f"{COUNT_CAP:,}+" if number > COUNT_CAP else f"{number:,}"


@register.filter
def tiles(depth: Depth) -> list[dict[str, str]]:
    """Return the parts of a source as they are shown; "paused" only where something is."""
    return [
        {"state": state, "name": _(_STATES[state][1]), "number": _part(number, is_capped=state in depth.capped)}
        for state, number in depth.counts.items()
        if number or state != "paused"
    ]


def _part(number: int, *, is_capped: bool) -> str:
    """Write how many are in a state; of which none was among those that were counted, nothing is known."""
    return f"{number:,}{'+' if is_capped else ''}" if number or not is_capped else "?"
