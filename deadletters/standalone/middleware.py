"""Middleware that keeps the stand-alone web server responsive while many workers report to it, and safe in upgrades."""

from collections.abc import Callable

from django.http import HttpRequest, HttpResponse, HttpResponseBase
from django.urls import resolve

from deadletters.base.requests import SENDER
from deadletters.web.common.decorators import dashboard_page
from deadletters.web.common.errors import upgrade_under_way
from queues import schema

PATHS = [f"/api/v1/worker/{name}/" for name in ("heartbeats", "claims", "records")]
"""The API endpoints to which the workers of connected services send their requests."""


class WorkerMiddleware:
    """Passes a POST to a worker API endpoint straight to its view, skipping the remaining middleware to save time.

    The skipped middleware (sessions, CSRF and so on) is only for browsers. The view checks the worker's token itself.
    """

    def __init__(self, get_response: Callable[[HttpRequest], HttpResponse]) -> None:
        self.get_response = get_response

    def __call__(self, request: HttpRequest) -> HttpResponse:
        if request.method != "POST" or request.path_info not in PATHS:
            return self.get_response(request)
        request.get_host()  # Checks ALLOWED_HOSTS, as CommonMiddleware would.
        response: HttpResponse = resolve(request.path_info).func(request)
        response["Content-Length"] = len(response.content)
        return response


class UpgradeMiddleware:
    """Answers 503 for the account and admin pages once a later release has migrated the database.

    These pages are those of Django and allauth, but here they write to the audit log. Signing out does not, so it stays
    possible. The dashboard and the API check the schema themselves. See `queues.upgrading`.
    """

    def __init__(self, get_response: Callable[[HttpRequest], HttpResponse]) -> None:
        self.get_response = get_response

    def __call__(self, request: HttpRequest) -> HttpResponseBase:
        is_audited = request.path_info.startswith(("/accounts/", "/admin/"))
        if is_audited and not request.path_info.endswith("/logout/") and schema.is_newer():
            return dashboard_page(upgrade_under_way)(request)
        return self.get_response(request)


class AuthenticatedSenderMiddleware:
    """Tells the gateway which user sent a request, by storing a name such as "user 7" in `request.META[SENDER]`.

    The gateway then recognises that user's later requests by their session or API token, and keeps the user from
    taking all the threads. A name that the view has already stored is kept.

    This middleware must come after `SessionPolicyMiddleware`, which loads the user with a statement timeout.
    """

    def __init__(self, get_response: Callable[[HttpRequest], HttpResponse]) -> None:
        self.get_response = get_response

    def __call__(self, request: HttpRequest) -> HttpResponse:
        response = self.get_response(request)
        user = request.user  # The API sets the user in its views.
        request.META.setdefault(SENDER, f"user {user.pk}" if user.is_authenticated else "")
        return response
