"""The audit log page."""

from typing import Any

from django import forms
from django.http import HttpRequest, HttpResponse
from django.shortcuts import render
from django.utils import timezone
from django.utils.translation import gettext as _
from django.views.decorators.http import require_safe

from deadletters.audit import queries
from deadletters.audit.action_texts import get_action_label
from deadletters.base import permissions
from deadletters.base.display.sections import load_section
from deadletters.base.filters import AuditFilter
from deadletters.groups.queries.filter_objects import get_filter_objects
from deadletters.web.common.decorators import require_permission
from deadletters.web.common.lists import bind_filter_form


def _bind_form(request: HttpRequest) -> dict[str, Any]:
    """Return the context of the filter bar. Links from other pages set its hidden fields, such as `letter`."""
    context = bind_filter_form(request, AuditFilter, "letter", "group", "run", "message")
    form = context["filter_form"]
    form.order_fields(["q", "actor", "action", "target", "since", "until"])
    form.fields["actor"].widget.attrs["list"] = "audit-users"
    for name, example in (("since", "24h"), ("until", timezone.localdate().isoformat())):
        form.fields[name].help_text = ""
        form.fields[name].widget.attrs["placeholder"] = example

    # Offer the actions that occur in the log, and the requested action even if it has no entries.
    codes = {*queries.get_distinct_values("action", user=request.user), request.GET.get("action", "")}
    codes.discard("")
    choices = [(code, get_action_label(code)) for code in sorted(codes, key=get_action_label)]
    form.fields["action"].widget = forms.Select(choices=[("", _("Any")), *choices])
    return context


@require_permission(permissions.VIEW)
@require_safe
def action_list(request: HttpRequest) -> HttpResponse:
    """Show a page of the audit log. An invalid filter gives status 400, field errors and no entries."""
    now = timezone.now()
    usernames = queries.get_distinct_values("actor", user=request.user)
    context = _bind_form(request)
    context |= {"usernames": usernames, "now": now, "more_filters": ("target", "since", "until")}
    if "filter_error" in context:
        return render(request, "deadletters/audit/list.html", context, status=400)

    filters = context["filters"]
    # If a search times out, the form must still render so that the user can narrow it.
    section = load_section("audit", lambda: queries.get_page(filters, user=request.user, now=now))
    context |= {
        "filter_objects": get_filter_objects(filters),
        "section": section,
        "page": section.value,
        "entries": queries.with_targets(section.value.rows) if section.value else [],
    }
    return render(request, "deadletters/audit/list.html", context)
