"""The Schedules tab, which lists the project's beat entries with their faults first, and its action Run now."""

from collections import Counter
from collections.abc import Sequence
from datetime import datetime
from http import HTTPStatus

from django import forms
from django.contrib import messages
from django.core.paginator import Paginator
from django.http import Http404, HttpRequest, HttpResponse
from django.shortcuts import redirect, render
from django.views.decorators.http import require_http_methods, require_safe

from deadletters.base import permissions
from deadletters.base.fields import ReasonField
from deadletters.base.source_permissions import AllowedSources, get_allowed_sources
from deadletters.monitoring.schedules import run_now, sending
from deadletters.monitoring.schedules.entries import MAX_ENTRIES
from deadletters.monitoring.schedules.letters import find_open_letters
from deadletters.monitoring.schedules.status import State, Status, list_statuses
from deadletters.web.common.decorators import require_permission
from deadletters.web.common.forms import ActionForm
from deadletters.web.common.http import wants_fragment
from deadletters.web.common.params import allow_params
from queues.maintenance import beat_watch
from queues.store.controls import database_now

PAGE_SIZE = 50
CHIP_CLASSES = {
    State.MISSED: "health-bad",
    State.FAILED: "state-open",
    State.PAUSED: "message-paused",
    State.RETRYING: "message-retrying",
    State.RUNNING: "message-in_flight",
    State.ON_TIME: "health-good",
}


class RunNowForm(ActionForm):
    version = forms.IntegerField(widget=forms.HiddenInput, min_value=0)
    reason = ReasonField()


@require_permission(permissions.VIEW)
@require_safe
@allow_params("after")
def schedule_list(request: HttpRequest) -> HttpResponse:
    """List the entries. `after` is the number of the page, under the name that the shared pagination uses."""
    now = database_now()
    statuses = list_statuses(now)
    page = Paginator(statuses, PAGE_SIZE).get_page(request.GET.get("after"))
    beat_seen_at = _find_beat_silence(statuses, now)
    rows = _build_rows(list(page), get_allowed_sources(request.user, permissions.RECOVER), now)
    name_counts = Counter(status.entry.schedule.name for status in statuses)
    context = {
        "rows": rows,
        "shared_names": {name for name, count in name_counts.items() if count > 1},
        "counts": Counter(status.state for status in statuses).items() if page.has_other_pages() else (),
        "next_cursor": page.next_page_number() if page.has_next() else None,
        "limit": MAX_ENTRIES if len(statuses) >= MAX_ENTRIES else None,
        "beat_seen_at": beat_seen_at,
        "is_beat_stopped": beat_seen_at and beat_watch.is_beat_stopped(),
        "now": now,
    }
    prefix = "_" if wants_fragment(request) else ""
    return render(request, f"deadletters/live_queues/{prefix}schedules.html", context)


def _build_rows(statuses: Sequence[Status], allowed: AllowedSources, now: datetime) -> list[dict[str, object]]:
    open_letters = find_open_letters([status.entry.schedule for status in statuses])
    obstacles = sending.explain_unavailable(status.entry for status in statuses)
    rows: list[dict[str, object]] = []
    for status, obstacle in zip(statuses, obstacles, strict=True):
        schedule = status.entry.schedule
        has_letters = schedule.pk in open_letters
        may_recover = allowed.covers(run_now.get_sources(schedule))
        rows.append(
            {
                "status": status,
                "chip_class": CHIP_CLASSES.get(status.state, ""),
                "next_run_at": status.get_next_run(now),
                "needs_run": status.state in (State.MISSED, State.FAILED) and not has_letters,
                "letters_query": f"schedule={schedule.pk}&status=open" if has_letters else "",
                "may_recover": may_recover,
                "run_key": run_now.get_key(schedule) if may_recover and not obstacle else "",
                "obstacle": obstacle if may_recover and schedule.is_enabled else "",
            }
        )
    return rows


def _find_beat_silence(statuses: Sequence[Status], now: datetime) -> datetime | None:
    """Return when beat was last seen, if it has been silent for too long to predict its next runs.

    `is_beat_stopped` is not enough, because only a free worker can prove that. A late tick is not enough either,
    because it may wait for a busy worker while beat records its sends.
    """
    if not beat_watch.is_tick_late():
        return None
    sends = [status.entry.schedule.beat_sent_at for status in statuses]
    seen_at = max(filter(None, [beat_watch.get_last_tick(), *sends]))
    return seen_at if seen_at < now - beat_watch.BEAT_PATIENCE else None


@require_permission(permissions.RECOVER)
@require_http_methods(["GET", "HEAD", "POST"])
@allow_params()
def run_schedule(request: HttpRequest, schedule_key: str) -> HttpResponse:
    """Ask for confirmation, and on POST send the entry. Respond with 409 if this process cannot send it."""
    now = database_now()
    statuses = list_statuses(now)
    status = next((each for each in statuses if run_now.get_key(each.entry.schedule) == schedule_key), None)
    if status is None:
        raise Http404
    schedule = status.entry.schedule
    run_now.authorize(request.user, schedule)
    data = request.POST if request.method == "POST" else None
    form = RunNowForm(data, initial={"version": run_now.get_version(schedule)})
    template = "deadletters/live_queues/run_schedule.html"
    try:
        if form.is_valid():
            result = run_now.send_entry(status, user=request.user, **form.cleaned_data)
            messages.add_message(request, messages.SUCCESS if result.is_sent else messages.ERROR, result.message)
            return redirect("deadletters:schedule_list")
        sending.load_call(status.entry)
    except sending.NotSent as error:
        return render(request, template, {"status": status, "obstacle": str(error)}, status=HTTPStatus.CONFLICT)
    context = {
        "status": status,
        "form": form,
        "warnings": run_now.list_warnings(status, now),
        "next_run_at": None if _find_beat_silence(statuses, now) else status.get_next_run(now),
        "now": now,
    }
    return render(request, template, context, status=form.status_code)
