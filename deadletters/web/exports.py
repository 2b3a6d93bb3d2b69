"""Downloads: one letter, its payload's bytes, and the list as it is filtered."""

from uuid import UUID

from django.core.exceptions import ValidationError
from django.http import HttpRequest, HttpResponse, HttpResponseBase, StreamingHttpResponse
from django.utils import timezone
from django.utils.translation import gettext as _
from django.views.decorators.http import require_POST, require_safe

from deadletters.core import permissions
from deadletters.core.exceptions import error_message
from deadletters.models import DeadLetter
from deadletters.reports import export_letters
from deadletters.reports.export_letters import ExportFormat
from deadletters.web.common.decorators import require_permission
from deadletters.web.common.http import stream_with_timeout
from deadletters.web.common.params import allow_params
from deadletters.web.letters.detail import no_such_letter, whole
from deadletters.web.letters.listing import filters_of

PLAIN = "text/plain; charset=utf-8"
TYPES = {ExportFormat.JSON_LINES: "application/x-ndjson; charset=utf-8", ExportFormat.CSV: "text/csv; charset=utf-8"}


@require_permission(permissions.VIEW)
@require_safe
def letter_list(request: HttpRequest, form: str) -> HttpResponseBase:
    """Stream the list that the filter names; 400 with the reason for a filter that is not understood."""
    now = timezone.now()
    known = ExportFormat(form)
    try:
        export = export_letters.export_letters(filters=filters_of(request), form=known, user=request.user, now=now)
    except ValidationError as exc:
        return HttpResponse(error_message(exc), status=400, content_type=PLAIN)
    response = StreamingHttpResponse(stream_with_timeout(export.lines), content_type=TYPES[known])
    return named(response, f"dead-letters-{now:%Y%m%d-%H%M%S}.{known}")


@require_permission(permissions.VIEW)
@require_safe
@allow_params()
def letter(request: HttpRequest, dead_letter_id: UUID) -> HttpResponseBase:
    """Send one letter as JSON, masked."""
    try:
        text = export_letters.export_letter(dead_letter_id=dead_letter_id, user=request.user)
    except DeadLetter.DoesNotExist:
        return _missing()
    return named(HttpResponse(text, content_type="application/json"), f"dead-letter-{dead_letter_id}.json")


@require_permission(permissions.REVEAL)
@require_POST
def payload(request: HttpRequest, dead_letter_id: UUID) -> HttpResponseBase:
    """Stream a payload's bytes, as JSON only where they are the database's own rendering; 422 without a reason."""
    reason = request.POST.get("reason", "")
    try:
        stored = export_letters.export_payload(dead_letter_id=dead_letter_id, user=request.user, reason=reason)
    except DeadLetter.DoesNotExist:
        return no_such_letter(request)
    except ValidationError as exc:
        return whole(request, dead_letter_id, status=422, download_error=error_message(exc))
    kind, ending = ("application/octet-stream", "bin") if stored.is_exact else ("application/json", "json")
    response = StreamingHttpResponse(stream_with_timeout(stored.pieces()), content_type=kind)
    response["Content-Length"] = str(stored.size)
    return named(response, f"payload-{dead_letter_id}.{ending}")


def named(response: HttpResponseBase, name: str) -> HttpResponseBase:
    """Let a browser save the answer, and never show it: it holds what others wrote."""
    response["Content-Disposition"] = f'attachment; filename="{name}"'
    response["X-Content-Type-Options"] = "nosniff"
    return response


def _missing() -> HttpResponse:
    return HttpResponse(_("There is no such dead letter."), status=404, content_type=PLAIN)
