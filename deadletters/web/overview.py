"""The overview page. Each section is loaded and refreshed separately, so a slow query affects only its own section."""

from collections.abc import Callable
from datetime import datetime
from typing import Any, NamedTuple

from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect, render
from django.utils import timezone
from django.utils.translation import gettext_noop
from django.views.decorators.http import require_safe

from deadletters.audit.queries import get_actions_by_others
from deadletters.base import permissions
from deadletters.base.display import visits
from deadletters.base.display.sections import load_section
from deadletters.base.source_permissions import get_allowed_sources
from deadletters.models import DeadLetter
from deadletters.reports import backlog
from deadletters.reports import overview as queries
from deadletters.reports.changes import get_letters_state
from deadletters.reports.setup import get_setup
from deadletters.triage.groups.queries import trends
from deadletters.triage.letters.queries.sources import list_sources
from deadletters.triage.queues.pauses import name_authors
from deadletters.triage.queues.queries import depth, lanes, pauses, perspectives, streams
from deadletters.triage.queues.queries.usage import list_shown_queues
from deadletters.web.common.decorators import require_permission
from deadletters.web.common.http import wants_fragment
from deadletters.web.common.params import allow_params, one_of
from deadletters.web.common.polling import skip_unchanged
from deadletters.web.common.sources import check_source_param, get_source_filter
from queues.core.sources import OUTBOX, PERSPECTIVES, SOURCES
from queues.maintenance import stats


class SectionDefinition(NamedTuple):
    """A section's title, and the function that loads its data from the request, the time and the source."""

    title: str
    load: Callable[[HttpRequest, datetime, str | None], Any]


def _load_chart(request: HttpRequest, now: datetime, source: str | None) -> trends.Trend:
    return trends.get_overall_trend(request.GET.get("trend", ""), now=now, source=source)


def _load_groups(request: HttpRequest, now: datetime, source: str | None) -> Any:
    previous_visit = visits.get_previous_visit(request.session)
    limit = backlog.MAX_GROUPS if _wants_all_groups(request) else backlog.TOP_GROUPS
    return backlog.get_backlog(now=now, source=source, previous_visit=previous_visit, limit=limit)


def _load_recovered(request: HttpRequest, now: datetime, source: str | None) -> Any:
    return backlog.get_recoveries(now=now, source=source, check_all=_wants_all_groups(request))


def _wants_all_groups(request: HttpRequest) -> bool:
    return bool(request.GET.get("groups"))


def _load_activity(request: HttpRequest, _now: datetime, source: str | None) -> dict[str, Any]:
    since = visits.get_previous_visit(request.session)
    if since is None:
        return {}
    actions = () if source else get_actions_by_others(since, queries.LAST_ACTIONS, user=request.user)
    return {"since": since, "changes": queries.get_changes_since(since, source), "actions": actions}


def _load_retrying(_request: HttpRequest, now: datetime, source: str | None) -> dict[str, Any]:
    queues = [queue for queue in SOURCES if source in (None, queue)]
    return {
        "retrying": lanes.get_retrying(queues, now=now, limit=queries.TOP_RETRYING),
        # Their messages are tried again too, but use no attempts.
        "unreachable": streams.get_unreachable_destinations() if OUTBOX in queues else [],
    }


def _load_queues(_request: HttpRequest, now: datetime, source: str | None) -> Any:
    depths = stats.get_depths()
    pauses_by_queue = pauses.summarize(now).by_source
    return [
        {
            "source": queue,
            "depth": depths[queue],
            "oldest_due_at": depth.get_depth(queue, now=now, due_only=True).oldest_due_at,
            "paused_by": name_authors(pauses_by_queue.get(queue, ())),
            "perspectives": perspectives.summarize(now) if queue == PERSPECTIVES else None,
        }
        for queue in list_shown_queues()
        if source in (None, queue)
    ]


def _load_setup(request: HttpRequest, now: datetime, _source: str | None) -> dict[str, Any]:
    return {
        "setup": get_setup(now),
        "can_add_source": get_allowed_sources(request.user, permissions.ADD_SOURCE).is_all,
        "can_add_rule": request.user.has_perm(permissions.ADD_ALERT_RULE),
        "can_purge": request.user.has_perm(permissions.PURGE),
    }


SECTIONS = {
    "setup": SectionDefinition(gettext_noop("First steps"), _load_setup),
    "summary": SectionDefinition(
        gettext_noop("Summary"), lambda _request, now, source: queries.get_summary(now=now, source=source)
    ),
    "retrying": SectionDefinition(gettext_noop("Retrying"), _load_retrying),
    "failures": SectionDefinition(gettext_noop("Letters over time"), _load_chart),
    "groups": SectionDefinition(gettext_noop("Unfinished letters"), _load_groups),
    "recovered": SectionDefinition(gettext_noop("Recovered in the last 24 hours"), _load_recovered),
    "activity": SectionDefinition(gettext_noop("Since your last visit"), _load_activity),
    "runs": SectionDefinition(
        gettext_noop("Active runs"), lambda _request, _now, source: queries.get_unfinished_runs(source)
    ),
    "queues": SectionDefinition(gettext_noop("Queues"), _load_queues),
    "subjects": SectionDefinition(
        gettext_noop("Most affected subjects"), lambda _request, _now, source: queries.get_top_subjects(source)
    ),
    "builds": SectionDefinition(
        gettext_noop("Latest builds"), lambda _request, _now, source: queries.get_latest_builds(source)
    ),
}
"""The sections by name. Each is rendered by `overview/_<name>.html`."""

INLINE_SECTIONS = ("setup", "summary", "retrying", "failures", "groups", "recovered")
"""The sections that are sent with the page. The browser requests the others afterwards."""

LETTER_SECTIONS = ("failures", "groups", "recovered", "activity", "subjects")
"""The sections that change only with letters, actions and the clock. The others also follow workers and queues."""

_allow_filters = allow_params(
    trend=one_of(span.name for span in trends.SPANS), groups=one_of(["all"]), source=check_source_param
)


@require_permission(permissions.VIEW)
@require_safe
@_allow_filters
def overview(request: HttpRequest) -> HttpResponse:
    """Show the overview, with the first steps while they are useful, and record the visit."""
    visits.record_visit(request.session)
    previous_visit = visits.get_previous_visit(request.session)
    now = timezone.now()
    filters = get_source_filter(request)
    has_letters = load_section("has_letters", DeadLetter.objects.exists)
    is_empty = has_letters.value is False
    inline = ("setup", "summary", "retrying") if is_empty else INLINE_SECTIONS
    sections = {name: _get_section_context(request, name, now, load=name in inline) for name in SECTIONS}
    setup_data = sections["setup"]["result"].value
    has_steps = setup_data and setup_data["setup"].is_unfinished and (is_empty or setup_data["can_add_rule"])
    context = {
        "sections": sections,
        "has_steps": has_steps,
        "is_empty": is_empty,
        "previous_visit": previous_visit,
        "now": now,
        "source": filters.source,
        "sources": load_section("sources", list_sources).value or [],
        "has_queue": any(filters.source_table in (None, queue) for queue in list_shown_queues()),
    }
    return render(request, "deadletters/overview/overview.html", context)


@require_permission(permissions.VIEW)
@require_safe
@_allow_filters
@skip_unchanged(lambda _request, name: get_letters_state() if name in LETTER_SECTIONS else None)
def section(request: HttpRequest, name: str) -> HttpResponse:
    """Show one section: as a fragment for htmx, otherwise as a page."""
    now = timezone.now()
    template = "_section.html" if wants_fragment(request) else "section.html"
    context = {
        "section": _get_section_context(request, name, now, load=True),
        "source": get_source_filter(request).source,
        "now": now,
    }
    return render(request, f"deadletters/overview/{template}", context)


@require_permission(permissions.VIEW)
@require_safe
@allow_params()
def health_notice(request: HttpRequest) -> HttpResponse:
    """Refresh the notice about overdue work, which is part of every page."""
    if not wants_fragment(request):
        return redirect("deadletters:overview")
    return render(request, "deadletters/components/health.html")


def _get_section_context(request: HttpRequest, name: str, now: datetime, *, load: bool) -> dict[str, Any]:
    definition = SECTIONS[name]
    source = get_source_filter(request).source_table
    return {
        "name": name,
        "title": definition.title,
        "template": f"deadletters/overview/_{name}.html",
        "result": load_section(name, lambda: definition.load(request, now, source)) if load else None,
    }
