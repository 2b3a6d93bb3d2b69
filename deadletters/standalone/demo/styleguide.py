"""A page for developers that shows the dashboard's shared UI components. It is only served when DEBUG is on."""

from django import forms
from django.conf import settings
from django.http import Http404, HttpRequest, HttpResponse
from django.shortcuts import render
from django.utils import timezone
from django.views.decorators.http import require_http_methods

from deadletters.audit.changes import FieldChange
from deadletters.base import permissions
from deadletters.base.display.sections import Section, SectionError
from deadletters.base.fields import LocalDateTimeField, ReasonField
from deadletters.models import Note, RecoveryStatus
from deadletters.web.common.decorators import require_permission
from deadletters.web.common.forms import ActionForm, VersionedActionForm


class ExampleForm(ActionForm):
    owner = forms.CharField(max_length=150, help_text="A user or a team.")
    until = LocalDateTimeField(label="Mute until", required=False)
    reason = ReasonField()
    include_held = forms.BooleanField(label="Include held letters", required=False)


class ExampleVersionedForm(VersionedActionForm):
    owner = forms.CharField(max_length=150)


@require_permission(permissions.VIEW)
@require_http_methods(["GET", "HEAD", "POST"])
def styleguide(request: HttpRequest) -> HttpResponse:
    """Render an example of each UI component. Submitting the example form validates it, but saves nothing."""
    if not settings.DEBUG:
        raise Http404
    popover_form = ExampleForm(request.POST or None, auto_id="popover_%s")
    conflict_form = ExampleVersionedForm({"owner": "payments", "row_version": "1"})
    conflict_form.add_conflict([FieldChange("Owner", "", "olga"), FieldChange("Status", "Open", "Held")], row_version=2)
    context = {
        "now": timezone.now(),
        "notes": [Note(pk=1, author="tomasz", text="The rates are fixed.", written_at=timezone.now())],
        "statuses": RecoveryStatus.values,
        "popover_form": popover_form,
        "invalid_form": ExampleForm({"reason": "Waiting for the bank"}),
        "conflict_form": conflict_form,
        "sections": [Section(name="example", value=None, error=error) for error in SectionError],
    }
    return render(request, "deadletters/styleguide/index.html", context, status=popover_form.status_code)
