"""Template tags and filters for recovery runs."""

from collections.abc import Mapping
from datetime import datetime
from typing import Any

from django import template
from django.utils.translation import gettext as _

from deadletters.base.labels import MAX_NAME, letter_count
from deadletters.common.text import escape_controls, truncate
from deadletters.letters.descriptions import group_title
from deadletters.models import FailureGroup, ItemState, RecoveryRun, RunState
from deadletters.recovery import progress
from deadletters.recovery.forecast import Forecast
from deadletters.recovery.queries.runs import describe_scope, has_one_group
from deadletters.templatetags.deadletters import masked, shorten
from deadletters.templatetags.deadletters_health import is_recovery_paused

register = template.Library()
register.filter(has_one_group)
register.filter(progress.describe_stop)
register.filter("duration", progress.format_duration)

MAX_GROUP_TITLE = 120
METER_WIDTH = 300


@register.inclusion_tag("deadletters/components/state_chip.html", takes_context=True)
def run_state(context: Any, run: RecoveryRun) -> dict[str, Any]:
    """Render the state of a run. A running run is shown as "Recovery paused" while all its sources are paused."""
    # A run that has a `stop_reason` is already stopping, so it is not shown as paused.
    if run.state == RunState.RUNNING and not run.stop_reason and is_recovery_paused(context, run.sources):
        return {"css_class": "run-paused", "label": _("Recovery paused")}
    return {"css_class": f"run-{run.state}", "label": run.get_state_display()}


@register.inclusion_tag("deadletters/components/state_chip.html")
def item_state(state: str) -> dict[str, Any]:
    """Render the state of a letter in a run."""
    return {"css_class": f"outcome-{state}", "label": ItemState(state).label}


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
def status_class(run_progress: progress.Progress) -> str:
    """Return the class that colours a run's status. It is green only if every letter was recovered."""
    if run_progress.state == RunState.PAUSED:
        return "held"
    if run_progress.is_active:
        return "recovering"
    if run_progress.failed or run_progress.counts.get(ItemState.TIMED_OUT):
        return "open"
    recovered = run_progress.counts.get(ItemState.RECOVERED, 0)
    return "recovered" if recovered and recovered == run_progress.total else ""


@register.filter
def run_title(run: RecoveryRun, group: FailureGroup | None) -> str:
    """Return a masked title for a run, such as "Recover 28 letters: KeyError".

    The group's message is left out, because it comes from a sample letter that may not be in the run.
    Without a `group`, the title names the subject that selected the letters, if any.
    """
    if run.snapshot_size:
        title = _("Recover %(letters)s") % {"letters": letter_count(run.snapshot_size)}
    else:
        title = _("Recover letters")
    if group:
        title = f"{title}: {group_title(group)}"
    elif subject := _get_only_subject(run):
        title = f"{title}: {masked(subject).replace(':', ' ', 1)}"
    return escape_controls(truncate(title, MAX_GROUP_TITLE))


def _get_only_subject(run: RecoveryRun) -> str:
    """Return the subject of the run's filter, such as "order:42", or "" if more than a status narrows the filter."""
    match run.scope:
        case {"filter": {"subject": str(subject), **others}} if set(others) <= {"status"}:
            return subject
    return ""


@register.filter
def run_selection(run: RecoveryRun, group: FailureGroup | None) -> str:
    """Return a masked description of `run.scope`, the stored selection of letters.

    If the run's `group` is given, the description names that group by its error instead of by its ID. It is
    empty if the group is the whole selection.
    """
    text = masked(describe_scope(run))
    if group and not run.has_gate:  # The description of a policy's run names only its source.
        quoted = f"“{shorten(group_title(group), MAX_GROUP_TITLE)}”"
        if run.scope == {"filter": {"group": str(run.group_id)}}:  # The group is the only filter.
            return ""
        if run.group_id:  # `text` contains the group's ID, with or without hyphens.
            text = text.replace(str(run.group_id), quoted).replace(run.group_id.hex, quoted)
    return escape_controls(truncate(text, MAX_NAME))


@register.filter
def start_label(forecast: Forecast | None) -> str:
    """Return the label of the button that starts a run, with the number of letters as far as it is known."""
    if not forecast:
        return _("Recover letters")
    text = _("Recover %(letters)s") if forecast.is_exact else _("Recover up to %(letters)s")
    return text % {"letters": letter_count(forecast.count)}
