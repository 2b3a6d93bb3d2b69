"""The overview page, which is the dashboard's home page.

The page consists of the sections in `SECTIONS`, apart from "recovered", which is on the list of runs. Each is loaded
and refreshed separately, so a slow query affects only its own section. The `overview` view renders the whole page, and
the `section` view loads or refreshes one section. A section that has nothing to report is hidden, but keeps refreshing.

The parameter `list` selects one of the page's tabs. The sections behind the other tabs are loaded too, because they
supply the *slots*: the parts of the title, the second line and the tabs that are in `overview/slots/`.

The notice about work that is not running is a slot of "groups". The title depends on both, so one poll updates both.
"""

from collections.abc import Callable
from datetime import datetime, timedelta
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
from deadletters.groups.queries import trends
from deadletters.letters.queries.sources import list_sources
from deadletters.live_queues.queries import depth, lanes, pauses, perspectives, streams
from deadletters.live_queues.queries.usage import list_shown_queues
from deadletters.models import DeadLetter
from deadletters.signals import collect_overview_context
from deadletters.web.common.changes import get_letters_state
from deadletters.web.common.decorators import require_permission
from deadletters.web.common.http import wants_fragment
from deadletters.web.common.params import allow_params, one_of
from deadletters.web.common.polling import skip_unchanged
from deadletters.web.common.sources import check_source_param, get_source_filter
from deadletters.web.overview import backlog, not_running, queries
from deadletters.web.overview.checklist import get_setup
from queues.core.sources import OUTBOX, PERSPECTIVES, SOURCES

BACKLOG_AGE = timedelta(minutes=5)
"""How long a due message may wait for a worker before the overview mentions it."""


class SectionDefinition(NamedTuple):
    """The title of an overview section, and the function that loads its data.

    `load` takes the request, the current time, and the source that the page is filtered by (None for all sources).
    """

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
    """Return True if the URL has `?groups=all`, with which the user asks for more than the top groups."""
    return bool(request.GET.get("groups"))


def _load_activity(request: HttpRequest, _now: datetime, source: str | None) -> dict[str, Any]:
    """Return the data of the section "Since your last visit", or {} on a first visit or if nothing has changed.

    The section shows how the letters have changed, and what other users have done. A page that is filtered by source
    omits the users' actions.
    """
    since = visits.get_previous_visit(request.session)
    if since is None:
        return {}
    actions = () if source else get_actions_by_others(since, queries.LAST_ACTIONS, user=request.user)
    changes = queries.get_changes_since(since, source)
    if not actions and not any(changes.values()):
        return {}
    return {"since": since, "changes": changes, "actions": actions}


def _load_retrying(_request: HttpRequest, now: datetime, source: str | None) -> dict[str, Any]:
    """Return the failing messages of the built-in queues, and the outbox destinations that are unreachable."""
    queues = [queue for queue in SOURCES if source in (None, queue)]
    return {
        "retrying": lanes.get_retrying(queues, now=now, limit=queries.TOP_RETRYING),
        # Messages for an unreachable destination are retried too, but without using up their attempts.
        "unreachable": streams.get_unreachable_destinations() if OUTBOX in queues else [],
    }


def _load_queue_notices(_request: HttpRequest, now: datetime, source: str | None) -> dict[str, Any]:
    """Return the reasons why queued messages are held up, although they may have neither a retry nor a letter.

    The keys are:
        paused_lanes: The names of the paused message types and destinations.
        backlogs: For each queue in which a message has waited `BACKLOG_AGE` for a worker, when that message was due.
        perspectives: A `PerspectiveSummary`, or None if the page is filtered to another source.
    """
    queues = [queue for queue in list_shown_queues() if source in (None, queue)]
    active_pauses = pauses.summarize(now)
    backlogs = {}
    for queue in queues:
        due_at = depth.get_depth(queue, now=now, due_only=True).oldest_due_at
        if due_at and due_at < now - BACKLOG_AGE:
            backlogs[queue] = due_at
    lane_pauses = [newest for newest, *_older in active_pauses.lane_pauses if newest.source in queues]
    return {
        # A paused perspective is reported with the states of the perspectives.
        "paused_lanes": [pause.value for pause in lane_pauses if pause.source != PERSPECTIVES],
        "backlogs": backlogs,
        "perspectives": perspectives.summarize(now) if PERSPECTIVES in queues else None,
    }


def _load_setup(request: HttpRequest, now: datetime, _source: str | None) -> dict[str, Any]:
    """Return the progress of the "First steps" checklist, and the permissions that its links need."""
    setup = get_setup(now)
    optional = _collect_optional_context("setup", request)
    has_steps_left = not setup.has_failure or optional.get("has_optional_steps_left", False)
    return {
        **optional,
        "setup": setup,
        "is_unfinished": has_steps_left and not setup.is_established,
        "has_letters": DeadLetter.objects.exists(),
        "can_add_source": get_allowed_sources(request.user, permissions.ADD_SOURCE).is_all,
        "can_purge": request.user.has_perm(permissions.PURGE),
    }


def _load_status(request: HttpRequest, now: datetime, source: str | None) -> dict[str, Any]:
    return {**_collect_optional_context("status", request), **vars(queries.get_status(now=now, source=source))}


def _collect_optional_context(section: str, request: HttpRequest) -> dict[str, Any]:
    responses: list[tuple[Any, Any]] = collect_overview_context.send(None, section=section, request=request)
    return {key: value for _receiver, context in responses for key, value in context.items()}


def _list_not_running(request: HttpRequest) -> list[not_running.Line]:
    """Return the lines of the notice about work that is not running, and cache them on the request."""
    if not hasattr(request, "deadletters_not_running"):
        lines = not_running.list_lines(now=timezone.now(), source=get_source_filter(request).source_table)
        request.deadletters_not_running = lines  # type: ignore[attr-defined]
    return request.deadletters_not_running  # type: ignore[attr-defined,no-any-return]


def _get_poll_state(request: HttpRequest, name: str) -> object:
    if name == "groups":
        return get_letters_state(), _list_not_running(request)
    return get_letters_state() if name in LETTER_SECTIONS else None


SECTIONS = {
    "setup": SectionDefinition(gettext_noop("First steps"), _load_setup),
    "status": SectionDefinition(gettext_noop("Workers and sources"), _load_status),
    "retrying": SectionDefinition(gettext_noop("Retrying"), _load_retrying),
    "failures": SectionDefinition(gettext_noop("Letters over time"), _load_chart),
    "groups": SectionDefinition(gettext_noop("Unfinished letters"), _load_groups),
    "recovered": SectionDefinition(gettext_noop("Recovered in the last 24 hours"), _load_recovered),
    "activity": SectionDefinition(gettext_noop("Since your last visit"), _load_activity),
    "runs": SectionDefinition(
        gettext_noop("Active runs"), lambda _request, _now, source: queries.get_unfinished_runs(source)
    ),
    "queues": SectionDefinition(gettext_noop("Paused and delayed queues"), _load_queue_notices),
}
"""The sections by name. Each is rendered by `overview/_<name>.html`."""

SECTIONS_WITH_SLOTS = ("status", "retrying", "groups", "runs")

LETTER_SECTIONS = ("failures", "recovered", "activity")
"""The sections that depend only on letters, audited actions and the time. Polls skip them while nothing changes.

"groups" is skipped if its notice is unchanged too. The others depend on workers or queues, and are always rendered.
"""

LISTS = ("attention", "automatic", "retrying", "runs")

_allow_filters = allow_params(
    trend=one_of([span.name for span in trends.SPANS]),
    groups=one_of(["all"]),
    list=one_of(LISTS),
    source=check_source_param,
)


@require_permission(permissions.VIEW)
@require_safe
@_allow_filters
def overview(request: HttpRequest) -> HttpResponse:
    """Show the overview, and record the user's visit for the section "Since your last visit"."""
    visits.record_visit(request.session)
    previous_visit = visits.get_previous_visit(request.session)
    now = timezone.now()
    filters = get_source_filter(request)
    # The browser requests the other sections afterwards.
    sections = {name: get_section_context(request, name, now, load=name in SECTIONS_WITH_SLOTS) for name in SECTIONS}
    groups = sections["groups"]["result"].value
    is_empty = groups is not None and not groups.has_letters
    if is_empty:
        sections["setup"] = get_section_context(request, "setup", now)
    # False if no built-in queue is shown, or if the page is filtered to another source, such as a connector.
    has_queue = any(filters.source_table in (None, queue) for queue in list_shown_queues())
    retrying = sections["retrying"]["result"].value
    has_only_retries = is_empty and retrying and retrying["retrying"].total
    context = {
        "sections": sections,
        "list": request.GET.get("list") or ("retrying" if has_only_retries else "attention"),
        "is_empty": is_empty,
        "previous_visit": previous_visit,
        "now": now,
        "source": filters.source,
        "sources": load_section("sources", list_sources).value or [],
        "has_queue": has_queue,
        "not_running": _list_not_running(request),
    }
    return render(request, "deadletters/overview/overview.html", context)


@require_permission(permissions.VIEW)
@require_safe
@_allow_filters
@skip_unchanged(_get_poll_state)
def section(request: HttpRequest, name: str) -> HttpResponse:
    """Show one section of the overview: as a fragment for htmx, otherwise as a page of its own."""
    now = timezone.now()
    template = "_section.html" if wants_fragment(request) else "section.html"
    context = {
        "section": get_section_context(request, name, now),
        "list": request.GET.get("list", ""),
        "updates_slots": wants_fragment(request) and "list" in request.GET,
        "source": get_source_filter(request).source,
        "now": now,
    }
    if name == "groups":
        context["not_running"] = _list_not_running(request)
    return render(request, f"deadletters/overview/{template}", context)


@require_permission(permissions.VIEW)
@require_safe
@allow_params()
def health_notice(request: HttpRequest) -> HttpResponse:
    """Return the banner about overdue periodic jobs and paused recovery, which every page refreshes with htmx."""
    if not wants_fragment(request):
        return redirect("deadletters:overview")
    return render(request, "deadletters/components/health.html")


def get_section_context(request: HttpRequest, name: str, now: datetime, *, load: bool = True) -> dict[str, Any]:
    """Return the template context of a section.

    If `load` is true, the key `result` holds the section's data. Otherwise `result` is None, and the browser requests
    the section later.
    """
    definition = SECTIONS[name]
    result = None
    if load:
        source = get_source_filter(request).source_table
        result = load_section(name, lambda: definition.load(request, now, source))
    return {
        "name": name,
        "title": definition.title,
        "template": f"deadletters/overview/_{name}.html",
        "slots_template": f"deadletters/overview/slots/_{name}.html" if name in SECTIONS_WITH_SLOTS else "",
        "result": result,
    }
