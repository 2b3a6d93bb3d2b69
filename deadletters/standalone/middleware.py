"""Middleware that lets the stand-alone web server carry many workers and still serve operators."""

from collections.abc import Callable

from django.http import HttpRequest, HttpResponse
from django.urls import resolve

from deadletters.base.requests import IS_AUTHENTICATED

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
    """Tells the gateway which sessions and API tokens are valid. Only those get a queue of their own.

    It must follow `SessionPolicyMiddleware`, which loads the user within a timeout.
    """

    def __init__(self, get_response: Callable[[HttpRequest], HttpResponse]) -> None:
        self.get_response = get_response

    def __call__(self, request: HttpRequest) -> HttpResponse:
        response = self.get_response(request)
        request.META[IS_AUTHENTICATED] = request.user.is_authenticated  # The API sets the user in its views.
        return response
