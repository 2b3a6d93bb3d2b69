"""File downloads. The export services check permissions and record each download in the audit log."""

from collections.abc import Callable, Iterator
from functools import partial
from uuid import UUID

from django.core.exceptions import ValidationError
from django.http import HttpRequest, HttpResponse, HttpResponseBase, QueryDict, StreamingHttpResponse
from django.utils import timezone
from django.utils.translation import gettext as _
from django.views.decorators.http import require_POST, require_safe

from deadletters.base import permissions
from deadletters.base.exceptions import error_message
from deadletters.base.filters import AffectedFilter, AuditFilter, ListFilter
from deadletters.exports import audit, letters
from deadletters.exports.formats import ExportFormat, IncompleteExport
from deadletters.letters.queries.sources import check_source
from deadletters.models import DeadLetter
from deadletters.web.common.decorators import require_permission
from deadletters.web.common.errors import ERROR_TEMPLATE, error_response
from deadletters.web.common.http import stream_with_timeout
from deadletters.web.common.params import allow_params
from deadletters.web.letters.action_forms import DownloadForm
from deadletters.web.letters.detail import get_letter_or_404, render_letter
from deadletters.web.letters.listing import parse_filters
from deadletters.web.subjects import affected_queries

PLAIN_TEXT = "text/plain; charset=utf-8"
CONTENT_TYPES = {"jsonl": "application/x-ndjson; charset=utf-8", "csv": "text/csv; charset=utf-8"}


@require_permission(permissions.VIEW)
@require_safe
def letter_list(request: HttpRequest, extension: str) -> HttpResponseBase:
    """Stream the matching letters as CSV or JSON Lines."""
    export = partial(letters.export_letters, file_format=ExportFormat(extension))
    return _download_list(request, export, parse_filters, "dead-letters", extension)


@require_permission(permissions.VIEW)
@require_safe
def audit_log(request: HttpRequest, extension: str) -> HttpResponseBase:
    """Stream the matching audit entries as CSV or JSON Lines."""
    export = partial(audit.export_actions, file_format=ExportFormat(extension))
    return _download_list(request, export, AuditFilter.parse, "audit", extension)


@require_permission(permissions.VIEW)
@require_safe
def affected_subjects(request: HttpRequest) -> HttpResponseBase:
    """Stream the subjects of the matching letters as CSV."""

    def parse(params: QueryDict) -> AffectedFilter:
        filters = AffectedFilter.parse(params)
        check_source(filters.source)
        return filters

    return _download_list(request, affected_queries.export_subjects, parse, "subjects", "csv")


def _download_list(
    request: HttpRequest,
    export: Callable[..., Iterator[str]],
    parse: Callable[[QueryDict], ListFilter],
    name: str,
    extension: str,
) -> HttpResponseBase:
    """Stream an export. An invalid filter gives status 400.

    If the file would be incomplete, respond with status 409 and a page that says why. That page links to the same URL
    with `incomplete=yes`, which downloads the file.
    """
    now = timezone.now()
    params = request.GET.copy()
    allow_incomplete = params.pop("incomplete", None) == ["yes"]
    try:
        chunks = export(filters=parse(params), user=request.user, now=now, allow_incomplete=allow_incomplete)
    except ValidationError as exc:
        return HttpResponse(error_message(exc), status=400, content_type=PLAIN_TEXT)
    except IncompleteExport as exc:
        params["incomplete"] = "yes"
        context = {"title": _("This export would be incomplete"), "download_url": f"?{params.urlencode()}"}
        return error_response(request, ERROR_TEMPLATE, str(exc), status=409, **context)
    response = StreamingHttpResponse(stream_with_timeout(chunks), content_type=CONTENT_TYPES[extension])
    suffix = "-incomplete" if allow_incomplete else ""
    return _as_attachment(response, f"{name}-{now:%Y%m%d-%H%M%S}{suffix}.{extension}")


@require_permission(permissions.VIEW)
@require_safe
@allow_params()
def letter(request: HttpRequest, dead_letter_id: UUID) -> HttpResponseBase:
    """Download one letter as JSON, with its secrets masked."""
    try:
        text = letters.export_letter(dead_letter_id=dead_letter_id, user=request.user)
    except DeadLetter.DoesNotExist:
        return HttpResponse(_("Dead letter not found."), status=404, content_type=PLAIN_TEXT)
    return _as_attachment(HttpResponse(text, content_type="application/json"), f"dead-letter-{dead_letter_id}.json")


@require_permission(permissions.REVEAL)
@require_POST
def payload(request: HttpRequest, dead_letter_id: UUID) -> HttpResponseBase:
    """Download a letter's payload with its secrets unmasked.

    The user must give a reason for the audit log. Without one, the letter's page is shown again with status 422.
    """
    dead_letter = get_letter_or_404(dead_letter_id, lock=True)
    form = DownloadForm(request.POST)
    if not form.is_valid():
        return render_letter(request, dead_letter, status=form.status_code, download_form=form)
    stored = letters.export_payload(dead_letter_id=dead_letter.pk, user=request.user, **form.cleaned_data)
    # With `is_exact`, the payload is the original bytes, which can have any format. Otherwise it is JSON text that
    # PostgreSQL has produced.
    content_type, extension = ("application/octet-stream", "bin") if stored.is_exact else ("application/json", "json")
    response = StreamingHttpResponse(stream_with_timeout(stored.iter_bytes()), content_type=content_type)
    response["Content-Length"] = str(stored.size)
    return _as_attachment(response, f"payload-{dead_letter_id}.{extension}")


def _as_attachment(response: HttpResponseBase, filename: str) -> HttpResponseBase:
    """Mark a response as a download. Its content is untrusted, so the browser must never render it."""
    response["Content-Disposition"] = f'attachment; filename="{filename}"'
    response["X-Content-Type-Options"] = "nosniff"
    return response
