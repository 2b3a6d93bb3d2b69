"""The decorators that guard every dashboard view.

Most views need only `require_permission`. It applies `dashboard_page` and the CSRF check itself.
"""

from collections.abc import Callable
from contextlib import nullcontext
from functools import wraps
from http import HTTPStatus
from typing import Concatenate
from urllib.parse import urlsplit

from django.contrib.auth.views import redirect_to_login
from django.core.exceptions import PermissionDenied
from django.db import DatabaseError
from django.http import Http404, HttpRequest, HttpResponse, HttpResponseBase
from django.templatetags.static import static
from django.utils import timezone, translation
from django.utils.cache import add_never_cache_headers, patch_vary_headers
from django.views.decorators.cache import never_cache
from django.views.decorators.csrf import csrf_exempt, csrf_protect
from django_htmx.http import HttpResponseClientRedirect
from django_htmx.middleware import HtmxDetails

from deadletters.audit.log import attribute_to
from deadletters.base.display.sections import share_savepoints
from deadletters.base.exceptions import UnreadableBody
from deadletters.base.permissions import VIEW
from deadletters.base.requests import FORM_TYPES, check_body
from deadletters.base.source_permissions import has_permission
from deadletters.base.timeouts import statement_timeout
from deadletters.conf import conf
from deadletters.web.common import errors
from deadletters.web.common.http import (
    PAGE_URL_NAMES,
    get_referring_page,
    get_viewer_timezone,
    wants_fragment,
)
from deadletters.web.common.language import get_page_language, use_host_language
from deadletters.web.common.routing import get_login_url
from queues.read_cache import cache_reads

type View[**P] = Callable[Concatenate[HttpRequest, P], HttpResponseBase]

CONTENT_SECURITY_POLICY = (
    "default-src 'none'; script-src {assets}; style-src {assets}; img-src {assets}; font-src {assets}; "
    "connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
)


def dashboard_page[**P](view: View[P]) -> View[P]:
    """Make a view set `request.htmx`, render in one language and send a Content-Security-Policy header.

    A project that installs the dashboard therefore needs no middleware for these. If the project does use the CSP
    middleware of Django or django-csp, that middleware leaves the header unchanged.

    The header `X-Dashboard` lets `request-errors.js` tell the response from that of a login page or a proxy.
    """

    @wraps(view)
    def wrapper(request: HttpRequest, /, *args: P.args, **kwargs: P.kwargs) -> HttpResponseBase:
        request.htmx = HtmxDetails(request)  # type: ignore[attr-defined]
        language = get_page_language()
        with translation.override(language):
            response = view(request, *args, **kwargs)
        response["X-Dashboard"] = "true"
        response.setdefault("Content-Language", language or "en")
        if conf().send_content_security_policy:
            static_host = urlsplit(static("deadletters/img/favicon.svg")).netloc  # Empty unless a CDN serves the files.
            assets = f"'self' {static_host}".strip()
            response.setdefault("Content-Security-Policy", CONTENT_SECURITY_POLICY.format(assets=assets))
        return response

    return wrapper


def require_permission[**P](*permissions: str) -> Callable[[View[P]], View[P]]:
    """Restrict a view to signed-in users who have the view permission and at least one of `permissions`.

    The view runs in one transaction, with the PAGE_TIMEOUT_SECONDS statement timeout and in the viewer's time zone. Its
    response is never cached. The 403, 404, 405 and 503 pages are rendered here, so they do not depend on the host
    project's error handlers. Once a later release has migrated the database, the view does not run.
    """

    def decorator(view: View[P]) -> View[P]:
        @dashboard_page
        @_require_readable_body
        @wraps(view)
        def wrapper(request: HttpRequest, /, *args: P.args, **kwargs: P.kwargs) -> HttpResponseBase:
            seconds = conf().page_timeout_seconds
            try:
                with timezone.override(get_viewer_timezone(request)), statement_timeout(seconds, check_schema=True):
                    if not request.user.is_authenticated:
                        return _login_redirect(request)
                    # An action needs the view permission too, because its response shows the record.
                    is_permitted = any(has_permission(request.user, name) for name in permissions)
                    if not (is_permitted and request.user.has_perm(VIEW)):
                        raise PermissionDenied
                    reads = cache_reads() if request.method in ("GET", "HEAD") else nullcontext()
                    # `attribute_to` gives audit entries the request's IP address.
                    with attribute_to(request), share_savepoints(), reads:
                        response = view(request, *args, **kwargs)
            except PermissionDenied as exc:
                return errors.permission_denied(request, exc)
            except Http404:
                return errors.page_not_found(request)
            except DatabaseError as exc:
                return errors.respond_to_database_error(request, exc)
            if response.status_code == HTTPStatus.METHOD_NOT_ALLOWED:
                return errors.method_not_allowed(request, allowed=response["Allow"])
            patch_vary_headers(response, ["HX-Request"])
            add_never_cache_headers(response)
            return response

        return wrapper

    return decorator


def _require_readable_body[**P](view: View[P]) -> View[P]:
    """Make a view check that a POST's body is complete and readable, and then check the CSRF token.

    The order matters. `CsrfViewMiddleware` parses a multipart body and discards its bytes, so the body could not be
    checked afterwards. The view is therefore exempt from that middleware, and uses `csrf_protect` instead.
    """
    protected_view = csrf_protect(view)

    @wraps(view)
    def wrapper(request: HttpRequest, /, *args: P.args, **kwargs: P.kwargs) -> HttpResponseBase:
        if request.method == "POST":
            try:
                check_body(request, FORM_TYPES)
            except UnreadableBody as error:
                return errors.unreadable_body(request, error)
        return protected_view(request, *args, **kwargs)

    return csrf_exempt(wrapper)


@never_cache  # The redirect for htmx has the status 200, which a cache would store.
def _login_redirect(request: HttpRequest) -> HttpResponse:
    """Redirect to the login page, with `next` pointing to a page rather than to an action or a fragment."""
    with use_host_language(request):
        login_url = get_login_url()
    if wants_fragment(request):
        return HttpResponseClientRedirect(redirect_to_login(get_referring_page(request), login_url).url)
    if request.resolver_match and request.resolver_match.url_name in PAGE_URL_NAMES:
        url = request.get_full_path()
        if request.method == "POST":  # The form data is lost in the redirect, so prefer the page with the form.
            url = get_referring_page(request, default=url)
        return redirect_to_login(url, login_url)
    return redirect_to_login(get_referring_page(request), login_url)
