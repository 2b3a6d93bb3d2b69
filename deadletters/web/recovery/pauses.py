"""The views that pause and resume all recovery, rather than a single run.

Both redirect back to the page on which their button was pressed.
"""

from django.contrib import messages
from django.core.exceptions import ValidationError
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect
from django.views.decorators.http import require_POST

from deadletters.base import permissions
from deadletters.base.exceptions import error_message
from deadletters.recovery import pausing
from deadletters.web.common.decorators import require_permission
from deadletters.web.common.errors import invalid_request
from deadletters.web.common.http import get_referring_page
from deadletters.web.recovery.forms import PauseRecoveryForm, ResumeRecoveryForm


@require_permission(permissions.RECOVER)
@require_POST
def pause(request: HttpRequest) -> HttpResponse:
    """Pause the recovery of every source that the user may recover."""
    form = PauseRecoveryForm(request.POST)
    if not form.is_valid():
        return invalid_request(request, error_message(ValidationError(form.errors.as_data())))
    return _report(request, pausing.pause(user=request.user, reason=form.cleaned_data["reason"]))


@require_permission(permissions.RECOVER)
@require_POST
def resume(request: HttpRequest) -> HttpResponse:
    """Resume recovery for the sources in the POST field `source`. By default, resume all that the user may recover."""
    form = ResumeRecoveryForm(request.POST)
    if not form.is_valid():
        return invalid_request(request, error_message(ValidationError(form.errors.as_data())))
    try:
        result = pausing.resume(
            user=request.user, sources=request.POST.getlist("source"), seen_at=form.cleaned_data["seen_at"]
        )
    except ValidationError as error:
        return invalid_request(request, error_message(error))
    return _report(request, result)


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
