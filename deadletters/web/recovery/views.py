"""Pages and actions of recovery runs: the list, the review before the start, the patch, and the progress."""

from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from datetime import datetime
from functools import cache, partial
from http import HTTPStatus
from typing import Any
from uuid import UUID

from django.contrib import messages
from django.core.exceptions import ValidationError
from django.db import transaction
from django.http import HttpRequest, HttpResponse
from django.shortcuts import get_object_or_404, redirect, render
from django.urls import reverse
from django.utils import timezone
from django.utils.translation import gettext as _
from django.views.decorators.http import require_http_methods, require_POST, require_safe
from django_htmx.http import HttpResponseClientRedirect

from deadletters.audit.descriptions import FieldChange
from deadletters.audit.log import authorize
from deadletters.base import permissions
from deadletters.base.exceptions import StaleChange, error_field, error_message
from deadletters.base.filters import ItemFilter, LetterFilter, RunFilter
from deadletters.base.filters.runs import RunPageFilter
from deadletters.base.filters.selection import Matching, get_scope_fingerprint, parse_scope
from deadletters.base.rights import get_allowed_sources
from deadletters.contents.payloads.patches import Patch
from deadletters.lifecycle.transitions import Cancellation
from deadletters.models import DeadLetter, FailureGroup, ItemState, RecoveryRun, RunState
from deadletters.recovery import patching, services
from deadletters.recovery.preview import MAX_BREAKDOWN_ROWS, build_preview, load_notes
from deadletters.recovery.progress import Progress
from deadletters.recovery.queries import runs
from deadletters.recovery.queries.notes import get_run_notes
from deadletters.recovery.waits import WaitKind, get_wait
from deadletters.recovery.window import FAILED
from deadletters.reports.changes import get_letters_state, get_runs_state
from deadletters.triage.groups.queries import filter_objects, lookup
from deadletters.triage.letters.queries import timeline
from deadletters.triage.letters.queries.counts import count_letters
from deadletters.triage.letters.queries.rows import get_newest_rows
from deadletters.triage.letters.queries.sources import get_filter_value
from deadletters.web.common import cli_hints, selection
from deadletters.web.common.decorators import require_permission
from deadletters.web.common.errors import ERROR_TEMPLATE, error_response, invalid_request
from deadletters.web.common.forms import VersionedActionForm
from deadletters.web.common.http import get_referring_page, report_cancellation, wants_fragment
from deadletters.web.common.lists import bind_filter_form, render_list
from deadletters.web.common.params import allow_params
from deadletters.web.common.polling import skip_unchanged
from deadletters.web.recovery.forms import PatchForm, RunActionForm, StartForm
from queues.masking.text import mask_text
from queues.store.controls import database_now
from queues.workers import heartbeat

MAX_INLINE_PREVIEW = 2_000
"""The preview of a larger run loads after the page."""
MAX_LIVE_REASONS = 50_000
"""The skip reasons of a larger run are counted only once it has ended, because that reads all its items."""
MAX_RISK_NAMES = 5
GROWTH_KEY = "deadletters_growth"
MAX_OPEN_REVIEWS = 5
"""The number of runs for which the session remembers that their selection grew."""


@require_permission(permissions.VIEW)
@require_safe
@skip_unchanged(lambda _request: (get_letters_state(), get_runs_state()))
def run_list(request: HttpRequest) -> HttpResponse:
    """List the runs, newest first."""
    context = bind_filter_form(request, RunFilter, "group")
    if filters := context.get("filters"):
        context |= {
            "page": runs.list_runs(filters),
            "filter_objects": filter_objects.get_filter_objects(filters),
            "now": timezone.now(),
        }
    template = "_list_results.html" if wants_fragment(request) else "list.html"
    return render_list(request, f"deadletters/recovery/{template}", context)


@require_permission(permissions.RECOVER)
@require_POST
def create(request: HttpRequest) -> HttpResponse:
    """Prepare a run for the submitted selection and redirect to its review. Nothing is sent yet."""
    try:
        scope = selection.parse_selection(request.POST)
        run_id = services.prepare(user=request.user, scope=scope, reason=request.POST.get("reason", "").strip())
    except ValidationError as error:
        return error_response(
            request,
            ERROR_TEMPLATE,
            error_message(error),
            status=HTTPStatus.UNPROCESSABLE_ENTITY,
            title=_("No recovery run was created"),
            back_url=get_referring_page(request, "deadletters:letter_list"),
        )
    if growth := selection.measure_growth(request, scope):
        # Not a message, because the review of a large run is shown only several requests later.
        earlier = request.session.get(GROWTH_KEY, [])
        request.session[GROWTH_KEY] = [*earlier, [str(run_id), growth]][-MAX_OPEN_REVIEWS:]
    return redirect("deadletters:run_detail", run_id)


@require_permission(permissions.VIEW)
@require_safe
def detail(request: HttpRequest, run_id: UUID) -> HttpResponse:
    """Show a run's review or its progress. A poll sends the version that it has, and gets 204 if that is current."""
    run = get_object_or_404(RecoveryRun, pk=run_id)
    try:
        filters = RunPageFilter.parse(request.GET)
    except ValidationError as error:
        return invalid_request(request, error_message(error))
    if wants_fragment(request) and request.headers.get("HX-Target") == "noted-letters":
        context = {"run": run, "notes": get_run_notes(run, int(filters.notes_page)), "now": timezone.now()}
        return render(request, "deadletters/recovery/_notes.html", context)
    if not (wants_fragment(request) and "X-Version" in request.headers):
        return _render_run(request, run, filters=filters)
    if run.awaits_start:  # The letters have been selected since the page was loaded.
        return HttpResponseClientRedirect(run.get_absolute_url())
    status = _get_status(run)
    if request.headers["X-Version"] == status["version"]:
        return HttpResponse(status=HTTPStatus.NO_CONTENT)
    return render(request, "deadletters/recovery/_progress.html", _get_context(request, run, status, filters))


@require_permission(permissions.VIEW)
@require_safe
@allow_params()
def preview(request: HttpRequest, run_id: UUID) -> HttpResponse:
    """Show the summary and warnings of a large run. Without htmx, show the whole review with them."""
    run = get_object_or_404(RecoveryRun, pk=run_id)
    if wants_fragment(request):
        context = {"run": run, "progress": _get_status(run)["progress"], **_get_preview(run)}
        return render(request, "deadletters/recovery/_preview.html", context)
    return _render_run(request, run, with_preview=True)


@require_permission(permissions.RECOVER)
@require_POST
def start(request: HttpRequest, run_id: UUID) -> HttpResponse:
    """Start a run. Answers 409 if it has been started, discarded or given a patch or a note since the review."""
    run = get_object_or_404(RecoveryRun, pk=run_id)
    if not run.awaits_start:
        return _render_state_conflict(request, run)
    form = StartForm(request.POST, letter_count=runs.count_waiting(run_id), run=run)
    form.set_run_notes(load_notes(run))
    if form.is_valid_without_new_notes():
        try:
            services.start(
                user=request.user,
                run_id=run_id,
                plan=form.get_plan(),
                reason=form.cleaned_data["reason"],
                count=form.cleaned_data["count"],
                row_version=form.cleaned_data["row_version"],
                acknowledge_warnings=True,  # They never change, and the form is always shown with them.
            )
        except StaleChange:
            _add_patch_conflict(form, run)
        except ValidationError as error:
            if error_field(error) == "state":
                return _render_state_conflict(request, run)
            form.add_service_error(error)
        else:
            return redirect(run)
    return _render_run(request, run, form=form, status=form.status_code)


@require_permission(permissions.RECOVER)
@require_POST
def change_state(request: HttpRequest, run_id: UUID) -> HttpResponse:
    """Pause, resume, stop or discard a run, or end its wait. Answers 409 if its state no longer allows that."""
    form = RunActionForm(request.POST)
    if not form.is_valid():
        return invalid_request(request, _("Unknown action, or the comment is too long. Nothing was changed."))
    action = form.cleaned_data["action"]
    actions: dict[str, tuple[Callable[..., Cancellation | None], str]] = {
        "pause": (
            services.pause,
            _("Paused the run. Its letters wait for Resume. Recoveries that have left will still complete."),
        ),
        "resume": (services.resume, _("Resumed the run.")),
        "end_wait": (partial(services.end_wait, seen_at=form.cleaned_data["seen_at"]), _("Ended the wait.")),
        "stop": (services.stop, _("Stopped the run.")),
        "discard": (services.stop, _("Discarded the run. Nothing was sent.")),
    }
    service, message = actions[action]
    with transaction.atomic(), suppress(ValidationError):
        run = get_object_or_404(RecoveryRun.objects.select_for_update(), pk=run_id)
        if action != "discard" or run.starts_at is None:  # Another user may have started it.
            cancellation = service(user=request.user, run_id=run_id, reason=form.cleaned_data["reason"])
            if action == "stop" and run.is_by_policy and not run.has_ended:
                message = _("Stopped the run. Its letters are held until you release or recover them.")
            messages.success(request, message)
            report_cancellation(request, cancellation or Cancellation())
            return redirect(run)
    return _render_state_conflict(request, run)


@require_permission(permissions.EDIT_PAYLOAD)
@require_http_methods(["GET", "HEAD", "POST"])
@allow_params()
def edit_patch(request: HttpRequest, run_id: UUID) -> HttpResponse:
    """Preview, save or remove the JSON Patch of a run that has not started. The `step` button says which."""
    run = get_object_or_404(RecoveryRun, pk=run_id)
    authorize(request.user, permissions.EDIT_PAYLOAD, sources=run.sources)
    if not run.awaits_start:
        return _render_state_conflict(request, run) if request.method == "POST" else redirect(run)

    # A patch may contain a secret, so only its author sees the text.
    own_patch = run.patch if run.patched_by == request.user.get_username() else ""
    form = PatchForm(request.POST or None, initial={"row_version": run.row_version, "patch": own_patch})
    step = request.POST.get("step")
    if step == "remove":
        form.fields["patch"].required = False
    if not form.is_valid():
        return _render_patch(request, run, form)
    patch = form.cleaned_data["patch"]
    if patch and step != "save":
        return _render_patch(request, run, form, dry_run=patching.dry_run(run, patch))
    try:
        services.set_patch(user=request.user, run_id=run_id, patch=patch, row_version=form.cleaned_data["row_version"])
    except StaleChange:
        _add_patch_conflict(form, run)
        return _render_patch(request, run, form)
    except ValidationError:
        return _render_state_conflict(request, run)
    return redirect(run)


def _render_patch(
    request: HttpRequest, run: RecoveryRun, form: PatchForm, dry_run: patching.DryRun | None = None
) -> HttpResponse:
    context = {"run": run, "group": _get_group(run), "form": form, "dry_run": dry_run}
    return render(request, "deadletters/recovery/patch.html", context, status=form.status_code)


def _add_patch_conflict(form: VersionedActionForm, run: RecoveryRun) -> None:
    """Report a stale form. Only the patch and the destination of a run can change before its start."""
    run.refresh_from_db()
    patch = _("Set by %(user)s") % {"user": run.patched_by} if run.patch else _("None")
    destination = mask_text(run.destination) or _("Default")
    changes = [FieldChange(_("JSON Patch"), None, patch), FieldChange(_("Destination"), None, destination)]
    form.add_conflict(changes, row_version=run.row_version)


def _render_state_conflict(request: HttpRequest, run: RecoveryRun) -> HttpResponse:
    run.refresh_from_db()
    message = _("The state of the run changed after you loaded the page. Your action had no effect.")
    return _render_run(request, run, conflict=message, status=HTTPStatus.CONFLICT)


def _render_run(
    request: HttpRequest,
    run: RecoveryRun,
    *,
    filters: RunPageFilter | None = None,
    form: StartForm | None = None,
    conflict: str = "",
    with_preview: bool = False,
    status: HTTPStatus = HTTPStatus.OK,
) -> HttpResponse:
    """Render the review if the run awaits its start, and otherwise its progress."""
    filters = filters or RunPageFilter()
    context = _get_context(request, run, _get_status(run), filters)
    context |= {"group": _get_group(run), "conflict": conflict}
    if not run.awaits_start:
        return render(request, "deadletters/recovery/detail.html", context, status=status)

    waiting = context["progress"].waiting
    context["notes"] = load_notes(run, int(filters.notes_page))  # Never deferred, because the button is shown at once.
    context["group_notes"] = context["notes"] and context["notes"].on_groups
    # The template calls this only if the run may have identical calls.
    context["unconfirmed_sources"] = cache(lambda: services.describe_unconfirmed_calls(run))
    context["growth"] = dict(request.session.get(GROWTH_KEY, [])).get(str(run.pk))
    # A run of only held letters would otherwise send nothing.
    initial = {"row_version": run.row_version, "include_held": run.scope.get("filter", {}).get("status") == "held"}
    context["form"] = form or StartForm(initial=initial, letter_count=waiting, run=run)
    context["form"].set_run_notes(context["notes"])
    if with_preview or waiting <= MAX_INLINE_PREVIEW:
        context |= _get_preview(run)
    if run.patch:
        context["dry_run"] = patching.dry_run(run, Patch(run.patch))
    return render(request, "deadletters/recovery/review.html", context, status=status)


def _get_status(run: RecoveryRun) -> dict[str, Any]:
    """Return the part of the context that every poll needs. `version` changes whenever the page should."""
    plan, counts = runs.get_plan(run), runs.count_items(run.pk)
    progress = Progress.for_run(run, counts, canary=plan.canary if plan else 0)
    is_build_missing = (
        run.is_build_retry
        and not run.generation_source
        and progress.waiting + progress.in_flight > 0
        and all(build.name != run.generation for build in heartbeat.get_live_builds())
    )
    wait = get_wait(run)
    wait_state = wait and (
        wait.kind,
        *(int(at.timestamp()) for at in (wait.until, wait.next_send_at, wait.due_at) if at),
    )
    version = ".".join(map(str, (run.state, run.row_version, is_build_missing, *counts.values(), *(wait_state or ()))))
    return {
        "plan": plan,
        "progress": progress,
        "wait": wait,
        "seen_at": wait and database_now(),
        "is_build_missing": is_build_missing,
        "version": version,
    }


def _get_context(request: HttpRequest, run: RecoveryRun, status: dict[str, Any], filters: ItemFilter) -> dict[str, Any]:
    now, plan, progress = timezone.now(), status["plan"], status["progress"]
    context = {
        **status,
        "run": run,
        "now": now,
        "filters": filters,
        "timeline": timeline.for_run(run),
        "audit_query": f"run={run.pk}",
        "commands": cli_hints.for_run(request, run),
        "can_recover": get_allowed_sources(request.user, permissions.RECOVER).covers(run.sources),
        "can_triage": get_allowed_sources(request.user, permissions.TRIAGE).covers(run.sources),
        "can_edit": get_allowed_sources(request.user, permissions.EDIT_PAYLOAD).covers(run.sources),
    }
    if filters.state or not run.awaits_start:
        context |= _get_items_context(run, filters)
    context |= _get_results_context(run, progress, now)
    if run.offers_policy:
        context["policy_url"] = _get_policy_url(request, run)
    is_stalled = status["is_build_missing"] or (status["wait"] and status["wait"].kind == WaitKind.RECOVERY_PAUSED)
    if run.started_at and not is_stalled and (progress.waiting or not status["wait"]):
        elapsed = (now - (run.opened_at or run.started_at)).total_seconds()
        context["seconds_left"] = progress.seconds_left(rate=plan.rate if plan else None, elapsed=elapsed)
    if not progress.is_active and (count := runs.count_new_matches(run)):
        scope = parse_scope(run.scope)
        if isinstance(scope, Matching):
            context |= {"new_match_count": count, "scope_query": scope.filters.query()}
    return context


def _get_policy_url(request: HttpRequest, run: RecoveryRun) -> str:
    """Return the URL of a new policy's form, filled in from a failed canary, or "" if the user could not save it."""
    allowed = get_allowed_sources(request.user, permissions.ADD_POLICY, permissions.RECOVER)
    canaries = run.items.filter(state__in=[*FAILED, ItemState.TIMED_OUT]).values("dead_letter_id")
    letters = DeadLetter.objects.filter(allowed.as_filter(), pk__in=canaries)
    letter = letters.only("source_table", "message_type", "error_fingerprint").first()
    if letter is None:
        return reverse("deadletters:policy_add") if allowed.covers(run.sources) else ""
    group = lookup.get_by_fingerprint(letter.error_fingerprint or "")
    if group is None or mask_text(letter.message_type) != letter.message_type:
        return reverse("deadletters:policy_add")
    query = {"group": str(group.pk), "source": get_filter_value(letter.source_table), "type": letter.message_type}
    return reverse("deadletters:policy_add", query=query)


def _get_items_context(run: RecoveryRun, filters: ItemFilter) -> dict[str, Any]:
    """Return a page of the run's items, each with its letter's row and the error of its pending retry."""
    items = runs.list_items(run.pk, filters, failures_first=True)
    rows = {row.letter.pk: row for row in get_newest_rows((item.dead_letter_id for item in items.rows), filters.size)}
    retrying = [item.dead_letter_id for item in items.rows if item.is_retrying and not item.ended_at]
    errors = runs.get_retry_errors(retrying)
    return {
        "items": [(item, rows.get(item.dead_letter_id), errors.get(item.dead_letter_id)) for item in items.rows],
        "next_cursor": items.next,
    }


def _get_results_context(run: RecoveryRun, progress: Progress, now: datetime) -> dict[str, Any]:
    """Return the details of the results so far. Each is queried only if the page can show it."""
    context: dict[str, Any] = {}
    if (run.stop_reason or run.has_ended) and (progress.in_flight or progress.counts.get(ItemState.TIMED_OUT)):
        context["has_queued_messages"] = runs.has_queued_messages(run)
    if progress.counts.get(ItemState.RECOVERED):
        warned = LetterFilter(status="recovered", logged_warning_in=str(run.pk))
        context |= {"logged_warnings": count_letters(warned, now=now), "logged_warnings_query": warned.query()}
    if progress.failed:
        context["errors"] = runs.count_errors(run.pk)
    if run.state != RunState.RUNNING or progress.total <= MAX_LIVE_REASONS:
        context["reasons"] = runs.count_reasons(run.pk)
    return context


def _get_preview(run: RecoveryRun) -> dict[str, Any]:
    """Return the preview, its letters by group, and its risks with (name, group or None) for their first few names."""
    result = build_preview(run.pk)
    errors = (result.errors or ())[:MAX_BREAKDOWN_ROWS]
    fingerprints = [name for risk in result.risks if risk.key == "failing_now" for name in risk.names[:MAX_RISK_NAMES]]
    groups = lookup.get_groups_by_fingerprint([*fingerprints, *(row.fingerprint for row in errors)])
    counts: Counter[FailureGroup] = Counter()
    for row in errors:
        if row.fingerprint in groups:
            counts[groups[row.fingerprint]] += row.count
    return {
        "preview": result,
        "group_counts": counts.most_common(),
        "other_errors": sum(row.count for row in result.errors or ()) - counts.total(),
        "risks": [(risk, [(name, groups.get(name)) for name in risk.names[:MAX_RISK_NAMES]]) for risk in result.risks],
        "now": result.now,
    }


def _get_group(run: RecoveryRun) -> FailureGroup | None:
    """Return the group that the run was created for, by id or by fingerprint."""
    if run.group_id:
        return lookup.get_groups_by_id([run.group_id]).get(run.group_id)
    fingerprint = get_scope_fingerprint(run.scope)
    return lookup.get_by_fingerprint(fingerprint) if fingerprint else None
