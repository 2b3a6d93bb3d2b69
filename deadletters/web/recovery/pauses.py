"""The views that pause and resume recovery and whole queues, from any page.

Both redirect back to the page on which their button was pressed.
"""

from django.contrib import messages
from django.core.exceptions import ValidationError
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect
from django.utils.translation import gettext as _
from django.views.decorators.http import require_POST

from deadletters.base import permissions
from deadletters.base.exceptions import error_message
from deadletters.recovery import joint_pauses, pausing
from deadletters.web.common.decorators import require_permission
from deadletters.web.common.errors import invalid_request
from deadletters.web.common.http import get_referring_page
from deadletters.web.recovery.forms import JointPauseForm, JointResumeForm


@require_permission(permissions.RECOVER, permissions.TRIAGE)
@require_POST
def pause(request: HttpRequest) -> HttpResponse:
    """Pause the targets that the user has ticked in the header's form."""
    form = JointPauseForm(request.POST)
    if not form.is_valid():
        return invalid_request(request, error_message(ValidationError(form.errors.as_data())))
    if not form.cleaned_data["targets"]:
        return _report(request, pausing.Result(is_changed=False, message=_("Nothing was paused. Tick what to pause.")))
    return _report(request, joint_pauses.pause(user=request.user, **form.cleaned_data))


@require_permission(permissions.RECOVER, permissions.TRIAGE)
@require_POST
def resume(request: HttpRequest) -> HttpResponse:
    """End the pause that one banner describes."""
    form = JointResumeForm(request.POST)
    if not form.is_valid():
        return invalid_request(request, error_message(ValidationError(form.errors.as_data())))
    return _report(request, joint_pauses.resume(user=request.user, **form.cleaned_data))


def _report(request: HttpRequest, result: pausing.Result) -> HttpResponse:
    """Show the result of a pause or resume as a message, and redirect to the previous page.

    The message is a warning in these cases:

    - The action changed nothing.
    - The pause came too late to cancel some of the queued recoveries.
    - The pause cancelled recoveries that an operator will have to start again.
    """
    is_complete = result.is_changed and not (result.withdrawals.too_late or result.withdrawals.need_attention)
    messages.add_message(request, messages.SUCCESS if is_complete else messages.WARNING, result.message)
    return redirect(get_referring_page(request, "deadletters:run_list"))
