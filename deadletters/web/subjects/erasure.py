"""The page that previews and confirms the erasure of a subject, such as a customer.

An erasure deletes the subject's letters and the copies of their contents. It works for a limited time in each request,
so a large erasure takes several POST requests. See `deadletters.erasure.services`.
"""

from http import HTTPStatus
from typing import Any

from django import forms
from django.core.exceptions import ValidationError
from django.http import HttpRequest, HttpResponse
from django.shortcuts import render
from django.utils.translation import gettext_lazy
from django.views.decorators.http import require_http_methods

from deadletters.base import permissions
from deadletters.base.exceptions import error_message
from deadletters.base.fields import ReasonField
from deadletters.erasure import services as erasure
from deadletters.web.common.decorators import require_permission
from deadletters.web.common.forms import ActionForm
from deadletters.web.common.http import wants_fragment
from deadletters.web.common.params import allow_params
from deadletters.web.subjects.params import build_subject_url, get_subject_or_404


class EraseForm(ActionForm):
    """Confirms the erasure of a subject.

    `count` is the number of letters that the preview showed. The erasure does not start if there are more letters now.
    """

    count = forms.IntegerField(widget=forms.HiddenInput, min_value=0)
    unblock_streams = forms.BooleanField(
        label=gettext_lazy("Also erase the letters that block a stream, and unblock it"), required=False
    )
    reason = ReasonField(required=True, help_text=gettext_lazy("Recorded in the audit log, without the subject's ID."))


@require_permission(permissions.PURGE)
@require_http_methods(["GET", "HEAD", "POST"])
@allow_params("type", "id")
def erase(request: HttpRequest) -> HttpResponse:
    """Preview the erasure of a subject, or start or continue it. Return 409 if the preview is outdated."""
    subject_type, subject_id = get_subject_or_404(request)
    form = EraseForm(request.POST if request.method == "POST" else None)
    template = "deadletters/subjects/erase.html"
    if wants_fragment(request):
        template = "deadletters/subjects/_erasure.html"
    context: dict[str, Any] = {
        "subject_type": subject_type,
        "subject_id": subject_id,
        "form": form,
        "subject_url": build_subject_url("subject_detail", subject_type, subject_id),
        "erase_url": build_subject_url("subject_erase", subject_type, subject_id),
    }

    conflict_message = ""
    if form.is_valid():
        try:
            context["report"] = erasure.erase_subject(
                user=request.user, subject_type=subject_type, subject_id=subject_id, **form.cleaned_data
            )
        except ValidationError as error:
            conflict_message = error_message(error)
        else:
            return render(request, template, context)

    try:
        preview = erasure.preview_erasure(user=request.user, subject_type=subject_type, subject_id=subject_id)
    except ValidationError as error:
        context["obstacle"] = error_message(error)
        status = HTTPStatus.CONFLICT if form.is_bound else HTTPStatus.OK
        return render(request, template, context, status=status)

    # The preview leaves out the letters that block a stream. The user can choose to erase those too, so add them to the
    # form's `count`.
    blocking_count = 0
    for kept in preview.kept:
        if kept.code == "blocks_stream":
            blocking_count += kept.count or 0
    if not blocking_count:
        del form.fields["unblock_streams"]
    form.initial["count"] = preview.letters + blocking_count
    if conflict_message:
        form.add_conflict(message=conflict_message, count=form.initial["count"])
    context["report"] = preview
    return render(request, template, context, status=form.status_code)
