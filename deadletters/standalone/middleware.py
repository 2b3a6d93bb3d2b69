"""Middleware that lets the stand-alone web server carry many workers and still serve operators."""

from collections.abc import Callable

from django.http import HttpRequest, HttpResponse
from django.urls import resolve

from deadletters.base.requests import SENDER

PATHS = [f"/api/v1/worker/{name}/" for name in ("heartbeats", "claims", "records")]


class WorkerMiddleware:
    """Calls a worker's view directly. The later middleware is for browsers, and the view checks the token itself."""

    def __init__(self, get_response: Callable[[HttpRequest], HttpResponse]) -> None:
        self.get_response = get_response

    def __call__(self, request: HttpRequest) -> HttpResponse:
        if request.method != "POST" or request.path_info not in PATHS:
            return self.get_response(request)
        request.get_host()  # Checks ALLOWED_HOSTS, as CommonMiddleware would.
        response: HttpResponse = resolve(request.path_info).func(request)
        response["Content-Length"] = len(response.content)
        return response


class AuthenticatedSenderMiddleware:
    """Tells the gateway whose session or API token a request has. Each user gets one queue.

    It must follow `SessionPolicyMiddleware`, which loads the user within a timeout.
    """

    def __init__(self, get_response: Callable[[HttpRequest], HttpResponse]) -> None:
        self.get_response = get_response

    def __call__(self, request: HttpRequest) -> HttpResponse:
        response = self.get_response(request)
        user = request.user  # The API sets the user in its views.
        request.META.setdefault(SENDER, f"user {user.pk}" if user.is_authenticated else "")
        return response
