"""Error responses: a full page for a browser, or one line of plain text for htmx."""

from http import HTTPStatus
from typing import Any

from django.core.exceptions import DisallowedHost, RequestDataTooBig
from django.db import DatabaseError
from django.http import HttpRequest, HttpResponse
from django.shortcuts import render
from django.utils.cache import add_never_cache_headers, patch_vary_headers
from django.utils.translation import gettext as _

from deadletters.audit.log import record_denied
from deadletters.base import permissions
from deadletters.base.exceptions import UnreadableBody
from deadletters.base.source_permissions import SourceDenied
from deadletters.base.timeouts import is_timeout
from deadletters.conf import conf
from deadletters.web.common.http import get_parent_page, wants_fragment
from queues import upgrading
from queues.logs import get_logger

log = get_logger(__name__)

ERROR_TEMPLATE = "deadletters/errors/error.html"
RETRY_AFTER_SECONDS = 10


def error_response(
    request: HttpRequest, template: str, message: str, *, status: int = 404, **context: Any
) -> HttpResponse:
    """Render `template` with `message` and `context`. An htmx request gets only `message`, as plain text."""
    if wants_fragment(request):
        response = HttpResponse(message, status=status, content_type="text/plain; charset=utf-8")
    else:
        # Context processors load the session and the user, which must not happen when the database has just failed.
        is_server_error = status >= HTTPStatus.INTERNAL_SERVER_ERROR
        template_request = None if is_server_error else request
        response = render(template_request, template, {"message": message, **context}, status=status)
    patch_vary_headers(response, ["HX-Request"])
    add_never_cache_headers(response)
    return response


def invalid_request(request: HttpRequest, message: str) -> HttpResponse:
    """Return 400 with a message that explains the problem."""
    return error_response(request, ERROR_TEMPLATE, message, status=400, title=_("Invalid request"))


def bad_request(request: HttpRequest, exception: Exception) -> HttpResponse:
    """Return 400, or 413 for an oversized request body. Usable as `handler400`."""
    if isinstance(exception, RequestDataTooBig):
        message = _("The form is too large. Nothing was changed. Shorten the text and try again.")
        return error_response(request, ERROR_TEMPLATE, message, status=413, title=_("Request too large"))
    if isinstance(exception, DisallowedHost):
        return invalid_request(request, _("This host name is not allowed. The server's log says how to allow it."))
    return invalid_request(request, _("The request was invalid. Nothing was changed."))


def unreadable_body(request: HttpRequest, error: UnreadableBody) -> HttpResponse:
    """Return 400, 411 or 415 for a body that cannot be read."""
    return error_response(request, ERROR_TEMPLATE, str(error), status=error.status, title=_("Nothing was changed"))


def permission_denied(request: HttpRequest, exception: Exception | None = None) -> HttpResponse:
    """Audit the denial and return 403. Usable as `handler403`."""
    record_denied(request)
    user = getattr(request, "user", None)  # A middleware can deny a request before authentication.
    if user and user.is_authenticated and not user.has_perm(permissions.VIEW):
        message = _("You are signed in as “%(name)s”. Ask an administrator to give you access to the dashboard.")
        message %= {"name": user.get_username()}
        return error_response(request, ERROR_TEMPLATE, message, status=403, title=_("No access"), offers_sign_out=True)
    message = _("You do not have permission to do this. Ask an administrator for access.")
    if isinstance(exception, SourceDenied):
        message = str(exception)
    return error_response(request, ERROR_TEMPLATE, message, status=403, title=_("Permission denied"))


def csrf_failure(request: HttpRequest, reason: str = "") -> HttpResponse:
    """Return 403 for a missing or outdated CSRF token. Usable as `CSRF_FAILURE_VIEW`."""
    message = _("This page is out of date. Nothing was changed. Reload it and try again.")
    return error_response(request, ERROR_TEMPLATE, message, status=403, title=_("Page expired"))


def page_not_found(request: HttpRequest, exception: Exception | None = None) -> HttpResponse:
    """Return 404. Usable as `handler404`."""
    message = _("This page does not exist. The link may be incomplete, or the item may have been deleted.")
    return error_response(request, ERROR_TEMPLATE, message, status=404, title=_("Page not found"))


def method_not_allowed(request: HttpRequest, *, allowed: str) -> HttpResponse:
    """Return 405 with a link to the parent page, typically because a user opened a form's action URL."""
    message = _("This URL cannot be opened this way. Nothing was changed. Go back and submit the form again.")
    response = error_response(
        request, ERROR_TEMPLATE, message, status=405, title=_("Method not allowed"), back_url=get_parent_page(request)
    )
    response["Allow"] = allowed
    return response


def server_error(request: HttpRequest) -> HttpResponse:
    """Return 500. Usable as `handler500`."""
    message = _("A server error occurred and was logged. Check whether your change was saved before trying again.")
    return error_response(request, ERROR_TEMPLATE, message, status=500, title=_("Server error"))


def respond_to_database_error(request: HttpRequest, error: DatabaseError) -> HttpResponse:
    """Return 503 if an upgrade or a timeout has rolled back a request's transaction. Otherwise raise `error`."""
    if upgrading.is_caused_by_upgrade(error):
        return upgrade_under_way(request)
    if not is_timeout(error):
        raise error
    seconds = conf().page_timeout_seconds
    log.warning("request_timed_out", path=request.path, method=request.method, limit_seconds=seconds)
    return timed_out(request)


def upgrade_under_way(request: HttpRequest) -> HttpResponse:
    """Return 503 for a request that reached this web server after a later release had migrated the database."""
    message = upgrading.get_message()
    retry_url = request.get_full_path()
    if request.method == "POST":
        message = _("An upgrade of Deadletters is under way. Nothing was changed. Try again shortly.")
        retry_url = ""
    response = error_response(
        request, ERROR_TEMPLATE, message, status=503, title=_("Upgrade under way"), retry_url=retry_url
    )
    return upgrading.add_retry_after(request, response)


def timed_out(request: HttpRequest) -> HttpResponse:
    """Return 503 for a request whose transaction was rolled back by a statement timeout."""
    if request.method == "POST":
        message = _("The database took too long to respond. Nothing was changed. Try again.")
        retry_url = ""
    else:
        message = _("The database took too long to respond. Try again or use a narrower filter.")
        retry_url = request.get_full_path()
    response = error_response(
        request, ERROR_TEMPLATE, message, status=503, title=_("Request timed out"), retry_url=retry_url
    )
    response["Retry-After"] = str(RETRY_AFTER_SECONDS)
    return response
