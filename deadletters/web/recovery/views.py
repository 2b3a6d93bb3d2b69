"""Recovery runs: their list, how one is prepared and started, and how it goes."""

from collections.abc import Callable, Mapping
from typing import Any
from uuid import UUID

from django.contrib import messages
from django.core.exceptions import ValidationError
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect, render
from django.urls import reverse
from django.utils import timezone
from django.utils.translation import gettext as _
from django.utils.translation import gettext_noop
from django.views.decorators.http import require_POST, require_safe
from django_htmx.http import HttpResponseClientRefresh, push_url, trigger_client_event

from deadletters.core import permissions
from deadletters.core.exceptions import StaleChange, error_field, error_message
from deadletters.filters import ITEM_STATES, RUN_KINDS, RUN_STATES, ItemFilter, RunFilter
from deadletters.filters.selection import Matching, fingerprint_in, parse_scope
from deadletters.groups.queries import filter_objects, lookup
from deadletters.letters.queries import listing, timeline
from deadletters.models import FailureGroup, RecoveryRun, RunKind, RunState
from deadletters.recovery import scheduler
from deadletters.recovery import services as service
from deadletters.recovery.plan import Plan
from deadletters.recovery.preview import Preview, build_preview
from deadletters.recovery.progress import Progress
from deadletters.recovery.queries import runs
from deadletters.web.common import cli_hints, selection
from deadletters.web.common.decorators import require_permission
from deadletters.web.common.errors import error_response
from deadletters.web.common.http import wants_fragment
from deadletters.web.common.params import allow_params
from deadletters.web.common.triage import get_reason
from deadletters.web.recovery import forms
from queues import heartbeat

INLINE = 2_000
"""Letters of a run up to which its preview is part of the page; above it comes after it."""

MAX_RISK_NAMES = 5
"""Names that a finding shows."""

DONE = {
    "pause": gettext_noop("Paused."),
    "resume": gettext_noop("Resumed."),
    "stop": gettext_noop("Stopped: nothing more is sent."),
}

CHANGES: Mapping[str, Callable[..., None]] = {
    "pause": service.pause,
    "resume": service.resume,
    "stop": service.stop,
}


@require_permission(permissions.VIEW)
@require_safe
def run_list(request: HttpRequest) -> HttpResponse:
    """Show a page of the runs; 400 with the reason for a filter that is not understood."""
    template = "_results.html" if wants_fragment(request) else "list.html"
    context: dict[str, Any] = {"now": timezone.now(), "states": tuple(RUN_STATES), "kinds": tuple(RUN_KINDS)}
    try:
        filters = RunFilter.parse(request.GET)
    except ValidationError as exc:
        wrong = {"filters": RunFilter(), "typed": request.GET.dict(), "error": error_message(exc)}
        return _render(request, template, context | wrong, status=400)
    region = runs.list_runs(filters)
    suspended = scheduler.get_status()
    known = filter_objects.get_filter_objects(filters)
    context |= {"filters": filters, "typed": vars(filters), "page": region}
    context |= {"named": known, "suspended": suspended, "schedule": suspended}
    if _is_poll(request, "results"):
        return _render(request, template, context)
    here = filters.query(after=str(filters.after or ""))
    return push_url(_render(request, template, context), f"{request.path}?{here}" if here else request.path)


@require_permission(permissions.RECOVER)
@require_POST
def prepare(request: HttpRequest) -> HttpResponse:
    """Freeze what is asked for as a new run and lead to it; 422 with the reason when nothing can be."""
    try:
        run_id = service.prepare(
            user=request.user, scope=selection.parse_selection(request.POST), reason=get_reason(request.POST)
        )
    except ValidationError as exc:
        return _render(request, "refused.html", {"error": error_message(exc)}, status=422)
    return redirect("deadletters:run_detail", run_id)


@require_permission(permissions.VIEW)
@require_safe
def run(request: HttpRequest, run_id: UUID) -> HttpResponse:
    """Show one run: what it would do before its start, how it goes after it; by htmx a page of its letters."""
    try:
        found = runs.get_run(run_id)
        filters = ItemFilter.parse(request.GET)
    except RecoveryRun.DoesNotExist:
        return _no_such_run(request)
    except ValidationError as exc:
        return _items_refused(request, found, error_message(exc))
    if not wants_fragment(request):
        return _page(request, found, filters=filters)
    is_active = _progress(found, runs.count_items(run_id)).is_active
    shown = {"run": found, "now": timezone.now(), "renews": is_active, **_items(found, filters)}
    response = _render(request, "_items.html", shown)
    if _is_poll(request, "items"):
        return response
    here = filters.query(after=str(filters.after or ""))
    return push_url(response, f"{request.path}?{here}" if here else request.path)


def _items_refused(request: HttpRequest, found: RecoveryRun, error: str) -> HttpResponse:
    if not wants_fragment(request):
        return _page(request, found, status=400, filter_error=error)
    context = {"run": found, "filters": ItemFilter(), "filter_error": error}
    return _render(request, "_items.html", context, status=400)


def _is_poll(request: HttpRequest, element: str) -> bool:
    """Say whether a region renews itself: no step that a person took, so none for the browser's history."""
    return wants_fragment(request) and request.htmx.trigger == element  # type: ignore[attr-defined]


@require_permission(permissions.VIEW)
@require_safe
@allow_params("seen")
def live(request: HttpRequest, run_id: UUID) -> HttpResponse:
    """Return what changes by itself while a run goes on: its numbers, its state and what was done to it."""
    if not wants_fragment(request):
        return redirect("deadletters:run_detail", run_id)
    try:
        context = _context(request, runs.get_run(run_id))
    except RecoveryRun.DoesNotExist:
        return _no_such_run(request)
    seen = request.GET.get("seen", "")
    if seen == context["seen"]:
        return HttpResponse(status=204)
    if seen.partition(".")[0] == RunState.PREPARING and context["stage"] != "preparing":
        return HttpResponseClientRefresh()  # another page from now on: what it would do, and how it is started
    return _live(request, context)


@require_permission(permissions.VIEW)
@require_safe
@allow_params()
def run_preview(request: HttpRequest, run_id: UUID) -> HttpResponse:
    """Return what a run that waits for its start would do; without htmx the whole page with it."""
    try:
        found = runs.get_run(run_id)
    except RecoveryRun.DoesNotExist:
        return _no_such_run(request)
    shown = build_preview(run_id)
    if wants_fragment(request):
        context = {
            **_context(request, found),
            "preview": shown,
            "faulty": _faulty(shown),
            "now": shown.now,
        }
        return _render(request, "_previewed.html", context)
    return _page(request, found, preview=shown)


@require_permission(permissions.RECOVER)
@require_POST
def start(request: HttpRequest, run_id: UUID) -> HttpResponse:
    """Start a run on the plan that was typed; 422 with it when it cannot be, 409 when somebody was first."""
    try:
        found = runs.get_run(run_id)
        service.start(
            user=request.user,
            run_id=run_id,
            plan=forms.plan_of(request.POST),
            reason=get_reason(request.POST),
            count=forms.count_of(request.POST),
            row_version=_version(request),
        )
    except RecoveryRun.DoesNotExist:
        return _no_such_run(request)
    except ValidationError as exc:
        if error_field(exc) != "state":
            return _page(request, found, status=422, form=forms.refused(request.POST, exc))
        return _page(
            request, runs.get_run(run_id), status=409, said=_("It was started or discarded before. Nothing changed.")
        )
    except StaleChange:
        said = _("Somebody changed it meanwhile. Nothing was started.")
        return _page(request, runs.get_run(run_id), status=409, form=forms.refused(request.POST), said=said)
    messages.success(request, _("Started."))
    return redirect("deadletters:run_detail", run_id)


@require_permission(permissions.RECOVER)
@require_POST
def change(request: HttpRequest, run_id: UUID) -> HttpResponse:
    """Pause, resume or stop a run; 409 with its fresh state when it is in another one by now."""
    act = CHANGES.get(request.POST.get("action", ""))
    if act is None:
        return HttpResponse(_("There is no such action."), status=400, content_type="text/plain")
    status, said = 200, ""
    try:
        act(user=request.user, run_id=run_id, reason=get_reason(request.POST))
    except RecoveryRun.DoesNotExist:
        return _no_such_run(request)
    except (ValidationError, StaleChange):
        status, said = 409, _("It is in another state by now. Nothing was changed.")
    found = runs.get_run(run_id)
    said = said or _done(request.POST["action"], found)
    if wants_fragment(request):
        return _live(request, {**_context(request, found), "said": said}, status=status)
    if status != 200:
        return _page(request, found, status=status, said=said)
    messages.success(request, said)
    return redirect("deadletters:run_detail", run_id)


def _done(action: str, found: RecoveryRun) -> str:
    never_began = action == "stop" and found.started_at is None
    return _("Stopped before it began: nothing was sent.") if never_began else _(DONE[action])


def _live(request: HttpRequest, context: dict[str, Any], *, status: int = 200) -> HttpResponse:
    """Return the changed regions; why letters ended only once the run has, since it is counted over all of them."""
    run = context["run"]
    if run.state not in (RunState.STOPPED, RunState.FINISHED):
        return _render(request, "_live.html", context, status=status)
    return trigger_client_event(_render(request, "_live.html", context | _whys(run), status=status), "run-ended")


def _version(request: HttpRequest) -> int | None:
    """Return the version that the person saw; None when the form does not say."""
    seen = request.POST.get("row_version", "")
    return int(seen) if seen.isascii() and seen.isdigit() and len(seen) < 10 else None


def _page(request: HttpRequest, found: RecoveryRun, *, status: int = 200, **more: Any) -> HttpResponse:
    filters = more.get("filters") or ItemFilter()
    context = _context(request, found)
    context |= {"renews": context["progress"].is_active, **_items(found, filters), **more}
    context["newcomers"] = runs.count_new_matches(found) if found.snapshot_at else 0
    context |= _whys(found)
    if context["stage"] == "wizard" and "preview" not in more and (found.snapshot_size or 0) <= INLINE:
        context["preview"] = build_preview(found.run_id)
    if "preview" in context:
        context["faulty"] = _faulty(context["preview"])
    return _render(request, "run.html", context, status=status)


def _context(request: HttpRequest, found: RecoveryRun) -> dict[str, Any]:
    now, plan = timezone.now(), runs.get_plan(found)
    counts = runs.count_items(found.run_id)
    progress = _progress(found, counts, plan)
    elapsed = (now - found.started_at).total_seconds() if found.started_at else 0
    awaited = _awaited(found, progress)
    told = timeline.for_run(found)
    return {
        "run": found,
        "group": _group(found),
        "plan": plan,
        "counts": counts,
        "progress": progress,
        "stage": _stage(found),
        "awaited": awaited,
        "left": None if awaited else progress.seconds_left(rate=plan.rate if plan else None, elapsed=elapsed),
        "form": forms.form_of(plan or Plan()),
        "confirm_above": service.CONFIRM_ABOVE,
        "retry": reverse("deadletters:run_detail", args=[found.run_id]),
        "timeline": told,
        "timeline_title": _("What was done"),
        "audited": f"run={found.run_id}",
        "seen": ".".join(map(str, (found.state, found.batch, found.row_version, int(bool(awaited)), *counts.values()))),
        "again": _again(found),
        "commands": cli_hints.for_run(request, found),
        "may_recover": request.user.has_perm(permissions.RECOVER),
        "now": now,
    }


def _progress(found: RecoveryRun, counts: Mapping[str, int], plan: Plan | None = None) -> Progress:
    return Progress(
        state="starting" if found.state == RunState.READY and found.starts_at else found.state,
        counts=counts,
        batch=found.batch,
        canary=plan.canary if plan else 0,
        stop_message=found.stop_message,
    )


def _group(found: RecoveryRun) -> FailureGroup | None:
    """Return the group that a run is of: by its id, or by the fingerprint that it was asked for."""
    if found.group_id:
        return lookup.get_groups_by_id([found.group_id]).get(found.group_id)
    fingerprint = fingerprint_in(found.scope)
    return lookup.get_by_fingerprint(fingerprint) if fingerprint else None


def _stage(found: RecoveryRun) -> str:
    if found.state == RunState.PREPARING:
        return "preparing"
    return "wizard" if found.state == RunState.READY and found.starts_at is None else "progress"


def _whys(found: RecoveryRun) -> dict[str, Any]:
    return {"whys": runs.count_reasons(found.run_id), "faults": runs.count_errors(found.run_id)}


def _faulty(shown: Preview) -> Mapping[str, FailureGroup]:
    """Return the groups of the fingerprints that a preview names."""
    return lookup.get_groups_by_fingerprint(
        name for risk in shown.risks if risk.key == "failing_now" for name in risk.names[:MAX_RISK_NAMES]
    )


def _awaited(found: RecoveryRun, progress: Progress) -> str:
    """Return the build that a replay's letters wait for, since no live worker runs it; empty when nothing waits so."""
    if found.kind != RunKind.REPLAY or not found.generation or not progress.waiting + progress.in_flight:
        return ""
    is_live = any(build.name == found.generation for build in heartbeat.get_live_builds())
    return "" if is_live else found.generation


def _again(found: RecoveryRun) -> str:
    """Return the filter that a run was asked for, to ask for it again with what came since; empty for another scope."""
    try:
        scope = parse_scope(found.scope)
    except ValidationError:
        return ""
    return scope.filters.query() if isinstance(scope, Matching) else ""


def _items(found: RecoveryRun, filters: ItemFilter) -> dict[str, Any]:
    """Return a page of a run's letters; whether they may change is found out first, so that the last are right."""
    page = runs.list_items(found.run_id, filters, failures_first=True)
    region = listing.get_summaries(item.dead_letter_id for item in page.rows)
    known = region
    return {
        "known": region,
        "filters": filters,
        "items": [(item, known.get(item.dead_letter_id)) for item in page.rows],
        "next": page.next,
        "item_states": ITEM_STATES,
    }


def _no_such_run(request: HttpRequest) -> HttpResponse:
    return error_response(request, "deadletters/recovery/missing.html", _("There is no such run."))


def _render(request: HttpRequest, template: str, context: dict[str, Any], *, status: int = 200) -> HttpResponse:
    return render(request, f"deadletters/recovery/{template}", context, status=status)
