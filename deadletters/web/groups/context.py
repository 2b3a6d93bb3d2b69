"""What the page of one failure group shows."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from django.http import HttpRequest
from django.urls import reverse
from django.utils import timezone
from django.utils.translation import gettext as _

from deadletters.core import permissions
from deadletters.filters import LetterFilter
from deadletters.groups.queries import lookup, recent, trends
from deadletters.groups.queries.counts import count_by_group
from deadletters.groups.queries.recent import RecentLetters
from deadletters.groups.queries.recovery_history import (
    PastRecovery,
    RecoverySummary,
    get_single_recoveries,
    summarize_recoveries,
)
from deadletters.letters import services
from deadletters.letters.queries import counts, timeline
from deadletters.letters.queries.rows import with_subjects
from deadletters.letters.services.changes import SETTABLE_STATES
from deadletters.models import FailureGroup, GroupState, RecoveryStatus
from deadletters.recovery.queries import runs
from deadletters.web.common import cli_hints
from deadletters.web.common.triage import get_triage_form

FIELDS = (
    "owner",
    "state",
    "fixed_in_generation",
    "operator_disposition",
    "muted_until",
    "muted_until_generation",
    "muted_until_count",
    "ticket",
    "runbook",
)
NEWEST = 20
"""Letters that the page lists."""
RUNS = 5
"""Runs that the page lists."""
LAST_NOTES = 2
"""Notes that stand beside what worked."""


@dataclass(frozen=True, kw_only=True)
class Worked:
    """The newest runs on a group, and what all its recoveries that are known came to."""

    runs: Sequence[runs.RunRow]
    results: Sequence[RecoverySummary]


def context(request: HttpRequest, found: FailureGroup) -> dict[str, Any]:
    """Return all that the page shows."""
    now = timezone.now()
    span = trends.choose_span(request.GET.get("trend", ""), found.last_seen_at, now=now)
    letter_counts = count_by_group([found.pk])[found.pk]
    newest = recent.get_recent_letters(found.group_id)
    worked = _worked(found, newest)
    notes = lookup.get_notes(found)
    by_status = letter_counts.by_status
    return {
        **triage_context(request, found, timeline_of=timeline.for_group(found.pk)),
        **notes_context(request, found, notes=notes),
        "counts": letter_counts,
        "trend": trends.get_group_trend(found, span, now=now),
        **status_context(by_status),
        "recoverable": counts.sum_statuses(by_status),
        "sample_letter": lookup.get_sample_letter(found),
        "fingerprints": lookup.get_fingerprints(found),
        "newest": newest,
        "worked": worked,
        "last_notes": notes[:LAST_NOTES],
        "shown": with_subjects(newest.letters[:NEWEST]),
        "span": span,
        "spans": tuple(trends.SPANS.values()),
        "filters": LetterFilter(group=str(found.group_id)),
        "commands": cli_hints.for_group(request, found),
        "retry": request.get_full_path()
        if request.method == "GET"
        else reverse("deadletters:group_detail", args=[found.pk]),
    }


def _worked(found: FailureGroup, newest: RecentLetters) -> Worked:
    rows = runs.list_group_runs(found.group_id)
    tries = [
        PastRecovery(kind=row.run.kind, actor=row.run.actor, started_at=row.run.created_at, totals=row.totals)
        for row in rows
    ]
    tries += get_single_recoveries(newest.letters)
    return Worked(
        runs=[replace(row, group=found if row.run.group_id else None) for row in rows[:RUNS]],
        results=summarize_recoveries(tries),
    )


def status_context(by_status: Mapping[int, int]) -> dict[str, Any]:
    """Return the numbers by which the head and the menu of a group say what can be done."""
    return {
        "by_status": by_status,
        "opens": by_status.get(RecoveryStatus.PENDING, 0),
        "helds": by_status.get(RecoveryStatus.HELD, 0),
    }


def triage_context(
    request: HttpRequest, found: FailureGroup, *, timeline_of: timeline.Timeline | None
) -> dict[str, Any]:
    """Return what the triage form and what hangs on it show; `timeline_of` is None where it could not be read."""
    return {
        "group": found,
        "form": get_triage_form(found, FIELDS),
        "states": _states(found),
        "timeline": timeline_of,
        "timeline_title": _("What was done"),
        "audited": f"group={found.group_id}",
        "may_triage": request.user.has_perm(permissions.TRIAGE),
        "now": timezone.now(),
    }


def notes_context(request: HttpRequest, found: FailureGroup, *, notes: Sequence[Any]) -> dict[str, Any]:
    """Return what the notes and their form show."""
    return {
        "notes": notes,
        "note_url": reverse("deadletters:group_add_note", args=[found.group_id]),
        "note_key": found.group_id,
        "may_triage": request.user.has_perm(permissions.TRIAGE),
        "max_note": services.MAX_NOTE,
        "now": timezone.now(),
    }


def _states(found: FailureGroup) -> Sequence[tuple[str, str]]:
    """Return the states that a person may choose, the present one among them."""
    return [(state.value, str(state.label)) for state in GroupState if state in SETTABLE_STATES or state == found.state]
