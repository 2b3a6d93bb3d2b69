"""The Schedules tab, which lists the project's beat entries with their faults first."""

from collections import Counter

from django.core.paginator import Paginator
from django.http import HttpRequest, HttpResponse
from django.shortcuts import render
from django.urls import reverse
from django.views.decorators.http import require_safe

from deadletters.base import permissions
from deadletters.base.filters.fields import MAX_TEXT
from deadletters.letters.queries.sources import get_filter_value
from deadletters.monitoring.schedules.entries import MAX_ENTRIES
from deadletters.monitoring.schedules.status import Job, State, list_statuses
from deadletters.web.common.decorators import require_permission
from deadletters.web.common.http import wants_fragment
from deadletters.web.common.params import allow_params
from queues.masking.text import mask_text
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


@require_permission(permissions.VIEW)
@require_safe
@allow_params("after")
def schedule_list(request: HttpRequest) -> HttpResponse:
    """List the entries. `after` is the number of the page, under the name that the shared pagination uses."""
    now = database_now()
    statuses = list_statuses(now)
    page = Paginator(statuses, PAGE_SIZE).get_page(request.GET.get("after"))
    rows = [
        {
            "status": status,
            "chip_class": CHIP_CLASSES.get(status.state, ""),
            "next_run_at": status.get_next_run(now),
            "letters_url": _get_letters_url(status.job),
        }
        for status in page
    ]
    context = {
        "rows": rows,
        "counts": Counter(status.state for status in statuses).items() if page.has_other_pages() else (),
        "next_cursor": page.next_page_number() if page.has_next() else None,
        "limit": MAX_ENTRIES if len(statuses) >= MAX_ENTRIES else None,
        "now": now,
    }
    prefix = "_" if wants_fragment(request) else ""
    return render(request, f"deadletters/live_queues/{prefix}schedules.html", context)


def _get_letters_url(job: Job) -> str:
    """Return the URL of a job's open letters, or "" if a filter cannot name the job."""
    if not job.source or not job.name or mask_text(job.name)[:MAX_TEXT] != job.name:
        return ""
    query = {"source": get_filter_value(job.source), "type": job.name, "status": "open"}
    return reverse("deadletters:letter_list", query=query)
