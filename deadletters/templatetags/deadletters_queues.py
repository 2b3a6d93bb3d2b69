"""Template tags and filters for the built-in queues: their messages, perspectives, pauses and lanes."""

from collections.abc import Sequence
from datetime import datetime
from typing import Any
from urllib.parse import urlencode
from uuid import UUID

from django import template
from django.urls import reverse
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from deadletters.base.labels import display_name, format_time_unit
from deadletters.live_queues.queries.depth import COUNT_CAP
from deadletters.live_queues.queries.lanes import Lane
from deadletters.live_queues.queries.messages import MessagePage, QueuedMessage
from deadletters.live_queues.queries.pauses import LANE_KINDS
from deadletters.recovery.progress import format_duration
from deadletters.templatetags.deadletters_groups import sparkline_path
from deadletters.web.live_queues.forms import PAUSE_SCOPES
from queues.core import hooks
from queues.core.sources import ALL_STREAMS, SHORT_NAMES
from queues.masking.text import mask_text
from queues.models import PauseKind, Source, SourcePause
from queues.perspectives.status import State

register = template.Library()

SMALLEST_RATE = 0.001

_STATE_LABELS = {
    "unserved": gettext_lazy("No worker"),
    "waiting": gettext_lazy("Waiting"),
    "in_flight": gettext_lazy("In flight"),
    "retrying": gettext_lazy("Retrying"),
    "delayed": gettext_lazy("Delayed"),
    "held": gettext_lazy("Blocked"),
    "paused": gettext_lazy("Paused"),
    "stopped": gettext_lazy("Stopped"),
}
# The (CSS class, label) of each state of a perspective.
_PERSPECTIVE_STATES = {
    State.RETIRED: ("", gettext_lazy("Retired")),
    State.MISSING: ("health-bad", gettext_lazy("Missing")),
    State.POSSIBLE_RENAME: ("health-bad", gettext_lazy("Possible rename")),
    State.MISSING_TYPE: ("health-bad", gettext_lazy("Missing type")),
    State.NEEDS_REBUILD: ("health-bad", gettext_lazy("Needs rebuild")),
    State.BLOCKED: ("message-held", gettext_lazy("Blocked")),
    State.PAUSED: ("message-paused", gettext_lazy("Paused")),
    State.EVENT_STOPPED: ("message-paused", gettext_lazy("Event stopped")),
    State.NO_WORKER: ("health-bad", gettext_lazy("No worker")),
    State.AWAITING_TRANSACTIONS: ("", gettext_lazy("Awaiting transactions")),
    State.RETRYING: ("message-retrying", gettext_lazy("Retrying")),
    State.REBUILDING: ("message-in_flight", gettext_lazy("Rebuilding")),
    State.CATCHING_UP: ("message-in_flight", gettext_lazy("Catching up")),
    State.DEAD_LETTERS: ("state-open", gettext_lazy("Dead letters")),
    State.APPLYING: ("message-in_flight", gettext_lazy("Applying")),
    State.INCOMPLETE: ("state-open", gettext_lazy("Incomplete")),
    State.UP_TO_DATE: ("health-good", gettext_lazy("Up to date")),
}
# For each queue, the query parameter that filters its message list to one lane.
_LANE_FILTERS: dict[str, str] = {Source.INBOX: "type", Source.OUTBOX: "destination", Source.PERSPECTIVE: "perspective"}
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
    return {"css_class": f"message-{state}", "label": state_label(state)}


@register.filter
def shown_state(message: QueuedMessage) -> str:
    """Return "unserved" if a message waits only because no worker runs it, and otherwise its state."""
    return "unserved" if message.unserved is not None and message.state in ("waiting", "retrying") else message.state


@register.filter
def state_label(state: str) -> str:
    """Return the label of a queued message's state."""
    return str(_STATE_LABELS.get(state, _STATE_LABELS["waiting"]))


@register.filter
def type_label(name: str | None) -> str:
    """Return a message type for display. The type "dead_letter:shop.Pay" becomes "Dead-letter hook for shop.Pay"."""
    if name and name.startswith(hooks.PREFIX):
        return _("Dead-letter hook for %(type)s") % {"type": display_name(name.removeprefix(hooks.PREFIX))}
    return display_name(name or "")


@register.inclusion_tag("deadletters/components/state_chip.html")
def perspective_state(state: State) -> dict[str, Any]:
    """Render a state of a perspective."""
    css_class, label = _PERSPECTIVE_STATES[state]
    return {"css_class": css_class, "label": label}


@register.filter
def is_all_streams(stream_id: UUID | None) -> bool:
    """Return True if `stream_id` is the placeholder `ALL_STREAMS`, rather than the ID of a real stream.

    A perspective can be configured to apply the events of all streams in a single sequence. It then queues all its
    events under this placeholder.
    """
    return stream_id == ALL_STREAMS


@register.filter
def stream_label(stream_id: UUID, name: str | None) -> str:
    """Return a stream's masked name. If the name is unknown, return the start of its ID."""
    if is_all_streams(stream_id):
        return _("All streams")
    return display_name(name) if name else _("Stream %(id)s") % {"id": stream_id.hex[:8]}


@register.filter
def first_unserved(pages: Sequence[MessagePage] | None) -> QueuedMessage | None:
    """Return the first message in `pages` that is due, but that no live worker runs."""
    return next((message for page in pages or () for message in page.rows if message.unserved is not None), None)


@register.filter
def age(since: datetime, now: datetime) -> str:
    """Format the time between `since` and `now`, for example as "5 min"."""
    return format_duration(max(int((now - since).total_seconds()), 0))


@register.filter
def milliseconds(duration_ms: float) -> str:
    """Format a handler's duration, for example as "12 ms", "1.5 s" or "3 min"."""
    if duration_ms < 999.5:
        return _("%(number)s ms") % {"number": round(duration_ms) or "<1"}
    return (
        format_time_unit(f"{duration_ms / 1000:.1f}", "s")
        if duration_ms < 9_950
        else format_duration(duration_ms / 1000)
    )


@register.filter
def delay_reason_label(reason: str) -> str:
    """Return the label that says why a queued message is not due yet, given its `QueuedMessage.delay_reason`."""
    return str(_DELAY_REASONS.get(reason) or _("Not due yet"))


@register.filter
def pause_scope_label(pause: SourcePause) -> str:
    """Return the label of a pause's scope: "Whole queue", "Destination", "Perspective" or "Message type"."""
    if pause.kind == PauseKind.SOURCE:
        return _("Whole queue")
    if pause.kind == PauseKind.DESTINATION:
        return _("Destination")
    return _("Perspective") if pause.source == Source.PERSPECTIVE else _("Message type")


@register.filter
def capped_count(count: int) -> str:
    """Format a count with thousands separators. A count above `COUNT_CAP` is shown as that limit with a "+"."""
    return f"{COUNT_CAP:,}+" if count > COUNT_CAP else f"{count:,}"


@register.filter
def rate(fraction: float) -> str:
    """Format a fraction above 0 as a percentage, such as "14.8%". Only 1 gives "100%"."""
    if fraction == 1:
        return "100%"
    if fraction < SMALLEST_RATE:
        return f"<{SMALLEST_RATE:.1%}"
    return f"{min(fraction, 1 - SMALLEST_RATE):.1%}".replace(".0%", "%")


@register.filter
def lane_count(lane: Lane, count: int) -> str:
    """Format one of a lane's counts. A lower bound is shown as "12+", or as "Unknown" if it is 0."""
    if count <= lane.count_cap and not lane.is_partial:
        return f"{count:,}"
    return f"{min(count, lane.count_cap):,}+" if count else _("Unknown")


@register.filter
def lane_url(lane: Lane) -> str:
    """Return the URL of the message list, filtered to one lane.

    If the lane's name is empty or contains a secret, return the URL of the whole queue's list instead.
    """
    query = {_LANE_FILTERS[lane.source]: lane.name} if is_nameable(lane) else {}
    return f"{reverse('deadletters:message_list', args=[SHORT_NAMES[lane.source]])}?{urlencode(query)}"


@register.filter
def is_nameable(lane: Lane) -> bool:
    """Return True if a lane's name can be used in a link or form. The name must be non-empty and free of secrets."""
    return bool(lane.name) and mask_text(lane.name) == lane.name


@register.filter
def pause_scope(lane: Lane) -> str:
    """Return the value of `PauseForm.scope` that pauses this lane, such as "destination" for a lane of the outbox."""
    return next(
        name
        for name, (source, kind, _label) in PAUSE_SCOPES.items()
        if (source, kind) == (lane.source, LANE_KINDS[Source(lane.source)])
    )


@register.inclusion_tag("deadletters/live_queues/_lane_chart.html")
def lane_chart(lane: Lane) -> dict[str, Any]:
    """Render a bar chart of a lane's attempts per hour. The lower part of each bar shows the failed attempts."""
    totals = [successes + failures for successes, failures in zip(lane.successes, lane.failures, strict=True)]
    return {"all_path": sparkline_path(totals), "failures_path": sparkline_path(lane.failures, max(totals))}


@register.inclusion_tag("deadletters/live_queues/_queue_trend.html")
def queue_trend(trend: Sequence[int | None]) -> dict[str, Any]:
    """Render a bar chart of a Celery queue's lengths. A time without a sample has no bar."""
    lengths = [length for length in trend if length is not None]
    return {"path": sparkline_path([length or 0 for length in trend]), "width": len(trend) * 4, "lengths": lengths}
