"""Template tags and filters for queued messages and pauses."""

from datetime import datetime
from typing import Any
from uuid import UUID

from django import template
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from deadletters.templatetags.deadletters import format_age
from deadletters.triage.queues.queries.depth import COUNT_CAP, Depth
from queues.core.sources import ALL_STREAMS
from queues.models import PauseKind, Source, SourcePause
from queues.perspectives.status import State

register = template.Library()

_STATES = {
    "waiting": ("arrow", gettext_lazy("Waiting")),
    "in_flight": ("running", gettext_lazy("In flight")),
    "delayed": ("clock", gettext_lazy("Delayed")),
    "held": ("state-held", gettext_lazy("Blocked")),
    "paused": ("pause", gettext_lazy("Paused")),
    "stopped": ("stop", gettext_lazy("Stopped")),
}
_PERSPECTIVE_STATES = {
    State.RETIRED: ("", "stop", gettext_lazy("Retired")),
    State.MISSING: ("health-bad", "warning", gettext_lazy("Missing")),
    State.POSSIBLE_RENAME: ("health-bad", "warning", gettext_lazy("Possible rename")),
    State.MISSING_TYPE: ("health-bad", "warning", gettext_lazy("Missing type")),
    State.NEEDS_REBUILD: ("health-bad", "warning", gettext_lazy("Needs rebuild")),
    State.BLOCKED: ("message-held", "state-held", gettext_lazy("Blocked")),
    State.PAUSED: ("message-paused", "pause", gettext_lazy("Paused")),
    State.EVENT_STOPPED: ("message-paused", "pause", gettext_lazy("Event stopped")),
    State.NO_WORKER: ("health-bad", "warning", gettext_lazy("No worker")),
    State.AWAITING_TRANSACTIONS: ("message-delayed", "clock", gettext_lazy("Awaiting transactions")),
    State.RETRYING: ("message-delayed", "clock", gettext_lazy("Retrying")),
    State.REBUILDING: ("message-in_flight", "running", gettext_lazy("Rebuilding")),
    State.CATCHING_UP: ("message-in_flight", "running", gettext_lazy("Catching up")),
    State.DEAD_LETTERS: ("message-delayed", "envelope", gettext_lazy("Dead letters")),
    State.APPLYING: ("message-in_flight", "running", gettext_lazy("Applying")),
    State.INCOMPLETE: ("message-delayed", "warning", gettext_lazy("Incomplete")),
    State.UP_TO_DATE: ("health-good", "state-recovered", gettext_lazy("Up to date")),
}
_DELAY_REASONS = {
    "sent": gettext_lazy("Scheduled by the sender"),
    "delayed": gettext_lazy("Delayed by the handler"),
    "failure": gettext_lazy("Retry after a failure"),
    "worker_lost": gettext_lazy("Retry after a lost worker"),
    "unconfirmed": gettext_lazy("Retry after an unconfirmed attempt"),
    "late": gettext_lazy("Retry after an expired lease"),
    "released": gettext_lazy("Put back without using an attempt"),
}


@register.inclusion_tag("deadletters/components/state_chip.html")
def message_state(state: str) -> dict[str, Any]:
    """Render the state of a queued message."""
    icon_name, label = _STATES.get(state, _STATES["waiting"])
    return {"css_class": f"message-{state}", "icon_name": icon_name, "label": label}


@register.inclusion_tag("deadletters/components/state_chip.html")
def perspective_state(state: State) -> dict[str, Any]:
    """Render a state of a perspective."""
    css_class, icon_name, label = _PERSPECTIVE_STATES[state]
    return {"css_class": css_class, "icon_name": icon_name, "label": label}


@register.filter
def is_all_streams(stream_id: UUID | None) -> bool:
    """Return True for the single stream in which a sequential perspective queues its events."""
    return stream_id == ALL_STREAMS


@register.filter
def age(since: datetime, now: datetime) -> str:
    """Format the time that has passed, such as "5 min"."""
    return format_age(max(int((now - since).total_seconds()), 0))


@register.filter
def delay_reason_label(reason: str) -> str:
    """Explain a `QueuedMessage.delay_reason`."""
    return str(_DELAY_REASONS.get(reason) or _("Not due yet"))


@register.filter
def pause_scope_label(pause: SourcePause) -> str:
    """Name the kind of thing that a pause applies to."""
    if pause.kind == PauseKind.SOURCE:
        return _("Whole queue")
    if pause.kind == PauseKind.DESTINATION:
        return _("Destination")
    return _("Perspective") if pause.source == Source.PERSPECTIVE else _("Message type")


@register.filter
def capped_count(count: int) -> str:
    """Format the result of a count that stops above `COUNT_CAP`."""
    return f"{COUNT_CAP:,}+" if count > COUNT_CAP else f"{count:,}"


@register.filter
def state_counts(depth: Depth) -> list[tuple[str, Any, str]]:
    """Return (state, label, formatted count) for each state. A count from a partial scan is shown as "12+" or "?"."""
    rows = []
    for state, count in depth.counts.items():
        text = f"{count:,}"
        if state in depth.capped:
            text = f"{text}+" if count else "?"
        rows.append((state, _STATES[state][1], text))
    return rows
