"""The views that create, start, pause, resume and stop a recovery run.

Recovering many letters takes two steps. `create` prepares a run and redirects to its review. The user confirms there,
which calls `start`. `change_state` handles the run's other buttons.
"""

from http import HTTPStatus
from uuid import UUID

from django.contrib import messages
from django.core.exceptions import ValidationError
from django.http import HttpRequest, HttpResponse
from django.shortcuts import get_object_or_404, redirect
from django.utils.translation import gettext as _
from django.views.decorators.http import require_POST

from deadletters.base import permissions
from deadletters.base.exceptions import StaleChange, error_field, error_message
from deadletters.lifecycle.transitions import Cancellation
from deadletters.models import RecoveryRun
from deadletters.recovery import services
from deadletters.recovery.preview import load_notes
from deadletters.recovery.queries import runs
from deadletters.web.common import selection
from deadletters.web.common.decorators import require_permission
from deadletters.web.common.errors import ERROR_TEMPLATE, error_response, invalid_request
from deadletters.web.common.http import get_referring_page, report_cancellation
from deadletters.web.recovery.detail import render_run, render_state_conflict
from deadletters.web.recovery.forms import RunActionForm, StartForm
from deadletters.web.recovery.patch import add_patch_conflict
from deadletters.web.recovery.review import remember_growth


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
    # The review warns the user if the filter now matches more letters than the list showed.
    remember_growth(request, run_id, selection.measure_growth(request, scope))
    return redirect("deadletters:run_detail", run_id)


@require_permission(permissions.RECOVER)
@require_POST
def start(request: HttpRequest, run_id: UUID) -> HttpResponse:
    """Start a prepared run with the options of `StartForm`.

    Respond with 409 if anything has changed since the user loaded the review page: the run has been started or
    discarded, its JSON Patch or destination has changed, or a note has been added.
    """
    run = get_object_or_404(RecoveryRun, pk=run_id)
    if not run.awaits_start:
        return render_state_conflict(request, run)
    form = StartForm(request.POST, letter_count=runs.count_waiting(run_id), run=run)
    form.set_run_notes(load_notes(run))
    if not form.is_valid_without_new_notes():
        return render_run(request, run, form=form, status=form.status_code)

    try:
        services.start(
            user=request.user,
            run_id=run_id,
            plan=form.get_plan(),
            reason=form.cleaned_data["reason"],
            count=form.cleaned_data["count"],
            row_version=form.cleaned_data["row_version"],
            acknowledge_warnings=True,  # The review always shows the run's warnings with this form.
        )
    except StaleChange:
        add_patch_conflict(form, run)
        return render_run(request, run, form=form, status=form.status_code)
    except ValidationError as error:
        if error_field(error) == "state":
            return render_state_conflict(request, run)
        form.add_service_error(error)
        return render_run(request, run, form=form, status=form.status_code)
    return redirect(run)


@require_permission(permissions.RECOVER)
@require_POST
def change_state(request: HttpRequest, run_id: UUID) -> HttpResponse:
    """Handle a button that changes a run's state. Respond with 409 if the state no longer allows the action.

    The POST field `action` is "pause", "resume", "stop", "discard" or "end_wait". "discard" stops a run that has not
    been started. "end_wait" makes a waiting run continue now.
    """
    form = RunActionForm(request.POST)
    if not form.is_valid():
        return invalid_request(request, _("Unknown action, or the comment is too long. Nothing was changed."))
    action = form.cleaned_data["action"]
    reason = form.cleaned_data["reason"]
    run = get_object_or_404(RecoveryRun.objects.select_for_update(), pk=run_id)
    if action == "discard" and run.starts_at is not None:  # The run has been started since the page was loaded.
        return render_state_conflict(request, run)

    cancellation = Cancellation()
    try:
        if action == "pause":
            cancellation = services.pause(user=request.user, run_id=run_id, reason=reason)
        elif action == "resume":
            services.resume(user=request.user, run_id=run_id, reason=reason)
        elif action == "end_wait":
            services.end_wait(user=request.user, run_id=run_id, reason=reason, seen_at=form.cleaned_data["seen_at"])
        else:  # "stop" or "discard"
            cancellation = services.stop(user=request.user, run_id=run_id, reason=reason)
    except ValidationError:
        return render_state_conflict(request, run)
    messages.success(request, _describe_state_change(action, run))
    report_cancellation(request, cancellation)
    return redirect(run)


def _describe_state_change(action: str, run: RecoveryRun) -> str:
    """Return the message for a successful action. `run` is the run before the action."""
    if action == "pause":
        return _("Paused the run. Recoveries that were still queued no longer count as sent, and wait for Resume.")
    if action == "resume":
        return _("Resumed the run.")
    if action == "end_wait":
        return _("Ended the wait.")
    if action == "discard":
        return _("Discarded the run. Nothing was sent.")
    if run.has_gate and not run.has_ended:  # `has_gate` identifies a run that the recovery policies started.
        return _("Stopped the run. Its letters are held until you release or recover them.")
    return _("Stopped the run.")
