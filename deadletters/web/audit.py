"""The audit: everything that people did."""

from typing import Any

from django.core.exceptions import ValidationError
from django.http import HttpRequest, HttpResponse, HttpResponseBase, StreamingHttpResponse
from django.shortcuts import render
from django.utils import timezone
from django.utils.translation import gettext_lazy
from django.views.decorators.http import require_safe
from django_htmx.http import push_url

from deadletters.audit import queries
from deadletters.core import permissions
from deadletters.core.exceptions import error_message
from deadletters.filters import AuditFilter
from deadletters.groups.queries import filter_objects
from deadletters.reports import export_audit
from deadletters.reports.export_letters import ExportFormat
from deadletters.web.common.decorators import require_permission
from deadletters.web.common.http import stream_with_timeout, wants_fragment
from deadletters.web.common.params import parse_filter
from deadletters.web.exports import PLAIN, TYPES, named

TARGETS = {
    "letter": gettext_lazy("a dead letter"),
    "group": gettext_lazy("a group"),
    "run": gettext_lazy("a recovery run"),
    "message": gettext_lazy("a live message"),
    "other": gettext_lazy("none of these"),
}


@require_permission(permissions.VIEW)
@require_safe
def action_list(request: HttpRequest) -> HttpResponse:
    """Show a page of the audit; 400 with the reason for a filter that is not understood."""
    now = timezone.now()
    is_fragment = wants_fragment(request)
    template = "_results.html" if is_fragment else "list.html"
    context: dict[str, Any] = {"now": now, "targets": TARGETS}
    try:
        filters = parse_filter(request, AuditFilter)
    except ValidationError as exc:
        wrong = {"filters": AuditFilter(), "typed": request.GET.dict(), "error": error_message(exc)}
        return _render(request, template, context | wrong, status=400)
    names = (
        None
        if is_fragment
        else {
            "actors": queries.get_distinct_values("actor"),
            "verbs": queries.get_distinct_values("action"),
        }
    )
    page = queries.get_page(filters, now=now)
    rows = page.rows
    done_to = queries.with_targets(rows)
    known = filter_objects.get_filter_objects(filters)
    context |= {"filters": filters, "typed": vars(filters), "named": known, "names": names}
    context |= {"page": page, "done_to": done_to}
    context["rows"] = done_to or rows
    here = filters.query(after=str(filters.after or ""))
    return push_url(_render(request, template, context), f"{request.path}?{here}" if here else request.path)


@require_permission(permissions.VIEW)
@require_safe
def export(request: HttpRequest, form: str) -> HttpResponseBase:
    """Stream the actions that the filter names; 400 with the reason for a filter that is not understood."""
    now, known = timezone.now(), ExportFormat(form)
    try:
        filters = parse_filter(request, AuditFilter)
        exported = export_audit.export_actions(filters=filters, form=known, user=request.user, now=now)
    except ValidationError as exc:
        return HttpResponse(error_message(exc), status=400, content_type=PLAIN)
    response = StreamingHttpResponse(stream_with_timeout(exported.lines), content_type=TYPES[known])
    return named(response, f"audit-{now:%Y%m%d-%H%M%S}.{known}")


def _render(request: HttpRequest, template: str, context: dict[str, Any], *, status: int = 200) -> HttpResponse:
    return render(request, f"deadletters/audit/{template}", context, status=status)
