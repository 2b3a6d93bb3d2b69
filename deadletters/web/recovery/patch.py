"""The page that sets a run's JSON Patch (RFC 6902), with which an operator corrects many payloads at once.

The run applies the patch to the payload of each letter that it sends.
"""

from uuid import UUID

from django.core.exceptions import ValidationError
from django.http import HttpRequest, HttpResponse
from django.shortcuts import get_object_or_404, redirect, render
from django.utils.translation import gettext as _
from django.views.decorators.http import require_http_methods

from deadletters.audit.changes import FieldChange
from deadletters.audit.log import authorize
from deadletters.base import permissions
from deadletters.base.exceptions import StaleChange
from deadletters.letters.services.edit import can_reveal
from deadletters.models import RecoveryRun
from deadletters.recovery import patching, services
from deadletters.recovery.forecast import get_forecast
from deadletters.recovery.plan import Plan
from deadletters.recovery.queries.runs import get_groups
from deadletters.web.common.decorators import require_permission
from deadletters.web.common.forms import VersionedActionForm
from deadletters.web.common.params import allow_params
from deadletters.web.recovery.detail import render_state_conflict
from deadletters.web.recovery.forms import PatchForm
from queues.masking.text import mask_text


@require_permission(permissions.EDIT_PAYLOAD)
@require_http_methods(["GET", "HEAD", "POST"])
@allow_params()
def edit_patch(request: HttpRequest, run_id: UUID) -> HttpResponse:
    """Preview, save or remove the JSON Patch of a run that has not started.

    The POST field `step` names the button that was pressed: "save" or "remove". Any other value shows a dry run of the
    patch, and saves nothing.
    """
    run = get_object_or_404(RecoveryRun, pk=run_id)
    authorize(request.user, permissions.EDIT_PAYLOAD, sources=run.sources)
    if not run.awaits_start:
        if request.method == "POST":
            return render_state_conflict(request, run)
        return redirect(run)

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
        run.patcher_can_reveal = can_reveal(request.user, run.sources)  # As `set_patch` would store it.
        forecast = get_forecast(run, Plan(include_held=run.selects_held_letters), patch)
        return _render_patch(request, run, form, dry_run=forecast.dry_run)
    try:
        services.set_patch(user=request.user, run_id=run_id, patch=patch, row_version=form.cleaned_data["row_version"])
    except StaleChange:
        add_patch_conflict(form, run)
        return _render_patch(request, run, form)
    except ValidationError:  # The run has been started or discarded in the meantime.
        return render_state_conflict(request, run)
    return redirect(run)


def _render_patch(
    request: HttpRequest, run: RecoveryRun, form: PatchForm, dry_run: patching.DryRun | None = None
) -> HttpResponse:
    context = {"run": run, "group": get_groups([run]).get(run.pk), "form": form, "dry_run": dry_run}
    return render(request, "deadletters/recovery/patch.html", context, status=form.status_code)


def add_patch_conflict(form: VersionedActionForm, run: RecoveryRun) -> None:
    """Add a conflict error to a form whose run has changed since the page was loaded.

    Only two options can change before a run starts: its JSON Patch and its destination. The error shows who has set the
    current patch, and the current destination.
    """
    run.refresh_from_db()
    patch = _("Set by %(user)s") % {"user": run.patched_by} if run.patch else _("None")
    destination = mask_text(run.destination) or _("Default")
    changes = [FieldChange(_("JSON Patch"), None, patch), FieldChange(_("Destination"), None, destination)]
    form.add_conflict(changes, row_version=run.row_version)
