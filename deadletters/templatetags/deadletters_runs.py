"""Template tags and filters for recovery runs."""

from collections.abc import Mapping
from datetime import datetime
from typing import Any

from django import template
from django.utils.translation import gettext as _

from deadletters.base.filters.selection import get_scope_fingerprint
from deadletters.base.labels import MAX_NAME
from deadletters.common.text import escape_controls, truncate
from deadletters.models import FailureGroup, ItemState, RecoveryRun, RunState
from deadletters.recovery import progress
from deadletters.recovery.queries.runs import describe_scope
from deadletters.templatetags.deadletters import masked, shorten
from deadletters.templatetags.deadletters_health import is_recovery_paused
from deadletters.triage.letters.descriptions import group_title

register = template.Library()
register.filter(describe_scope)
register.filter("duration", progress.format_duration)

MAX_GROUP_TITLE = 120
METER_WIDTH = 300

_ITEM_ICONS = {
    "recovered": "state-recovered",
    "redelivered": "state-redelivered",
    "failed_again": "group-regressed",
    "failed_differently": "state-given-up",
    "timed_out": "clock",
    "skipped": "skip",
    "sent": "state-recovering",
}
_RUN_ICONS = {"ready": "clock", "paused": "pause", "stopped": "stop", "finished": "state-recovered"}


@register.inclusion_tag("deadletters/components/state_chip.html", takes_context=True)
def run_state(context: Any, run: RecoveryRun) -> dict[str, Any]:
    """Render the state of a run. A running run is shown as "Recovery paused" while all its sources are paused."""
    # A run that has a `stop_reason` is already stopping, so it is not shown as paused.
    if run.state == RunState.RUNNING and not run.stop_reason and is_recovery_paused(context, run.sources):
        return {"css_class": "run-paused", "icon_name": "pause", "label": _("Recovery paused")}
    icon_name = _RUN_ICONS.get(run.state, "state-recovering")
    return {"css_class": f"run-{run.state}", "icon_name": icon_name, "label": run.get_state_display()}


@register.inclusion_tag("deadletters/components/state_chip.html")
def item_state(state: str) -> dict[str, Any]:
    """Render the state of a letter in a run."""
    icon_name = _ITEM_ICONS.get(state, "arrow")
    return {"css_class": f"outcome-{state}", "icon_name": icon_name, "label": ItemState(state).label}


@register.simple_tag
def meter(counts: Mapping[str, int], width: int = METER_WIDTH, height: int = 12) -> progress.Meter:
    """Compute the segments of a stacked bar that shows how many of a run's letters are in each state."""
    return progress.meter(counts, width=width, height=height)


@register.inclusion_tag("deadletters/recovery/_outcome_bar.html")
def outcome_bar(counts: Mapping[str, int]) -> dict[str, Any]:
    """Render a small stacked bar with a legend, which shows how many of a run's letters are in each state."""
    return {"meter": meter(counts), "with_legend": True}


@register.filter
def run_duration(run: RecoveryRun, now: datetime) -> str:
    """Format the time that a run has taken so far. Returns "" if it has not started."""
    if run.started_at is None:
        return ""
    end = run.finished_at or now
    return progress.format_duration((end - run.started_at).total_seconds())


@register.filter
def run_title(run: RecoveryRun, group: FailureGroup | None) -> str:
    """Return a masked title for a run, which describes the letters that the run was created for.

    The title describes `run.scope`, the stored selection of letters. If the run's `group` is given, the title names
    that group by its error instead of by its ID.
    """
    title = masked(describe_scope(run))
    if group:
        quoted = f"“{shorten(group_title(group), MAX_GROUP_TITLE)}”"
        if run.has_gate:  # A recovery policy started this run, so `title` names only the source.
            title = f"{title}: {quoted}"
        elif run.scope == {"filter": {"group": str(run.group_id)}}:  # The group is the only filter.
            title = _("Group %(title)s") % {"title": quoted}
        elif run.group_id:  # `title` contains the group's ID, with or without hyphens.
            title = title.replace(str(run.group_id), quoted).replace(run.group_id.hex, quoted)
        elif fingerprint := get_scope_fingerprint(run.scope):  # `title` contains an error's hash. Add the error.
            title = title.replace(fingerprint, f"{fingerprint}, {quoted}")
    return escape_controls(truncate(title, MAX_NAME))
