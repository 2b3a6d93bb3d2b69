"""Decide when a session ends, and make users set up a second factor if the settings require one.

A session ends at a fixed time after sign-in, after `IDLE_MINUTES` without activity, or when the user's second factors
change. To detect such a change, the session stores the user's factor version.
"""

import time
from collections.abc import Callable
from datetime import timedelta
from typing import Any

from allauth.mfa.utils import is_mfa_enabled
from django.conf import settings
from django.contrib import messages
from django.contrib.auth import logout
from django.contrib.sessions import middleware
from django.db import DatabaseError
from django.db.models import F
from django.http import HttpRequest, HttpResponse, HttpResponseBase
from django.shortcuts import redirect
from django.urls import reverse
from django.utils.cache import add_never_cache_headers
from django.utils.translation import gettext as _
from django_htmx.http import HttpResponseClientRedirect

from deadletters.audit.log import attribute_to
from deadletters.base.timeouts import statement_timeout
from deadletters.conf import conf
from deadletters.standalone.accounts.models import FactorVersion
from deadletters.web.common.errors import respond_to_database_error
from deadletters.web.common.http import wants_fragment

FACTOR_VERSION = "deadletters_factor_version"
"""The session entry that holds the user's factor version, as it was at the start of the sign-in."""
ACTIVE_AT = "deadletters_active_at"
"""The session entry that holds the Unix time of the user's latest activity. It is unused if `IDLE_MINUTES` is 0."""

ENROLMENT_URL_NAMES = {"mfa_index", "mfa_activate_totp", "account_reauthenticate", "logout"}
"""The only pages that a user can open until they have set up a required second factor."""


class SessionMiddleware(middleware.SessionMiddleware):
    """Keeps the response to a poll from deleting or overwriting a session cookie that is newer than its request.

    Changing a password or a second factor replaces the session key. A poll that the browser sends meanwhile still has
    the old key, so Django would delete the cookie, which by then holds the new key.
    """

    def process_response(self, request: HttpRequest, response: HttpResponse) -> HttpResponse:
        response = super().process_response(request, response)
        name = settings.SESSION_COOKIE_NAME
        cookie = response.cookies.get(name)
        # A session has a fixed deadline, so its cookie needs no renewal.
        if cookie is not None and cookie.value in ("", request.COOKIES.get(name)) and wants_fragment(request):
            del response.cookies[name]
        return response


class SessionPolicyMiddleware:
    """Signs out idle and outdated sessions, and redirects users who lack a required second factor to its set-up page.

    A session is outdated if the user's second factors have changed since the sign-in.

    The middleware sets `request.needs_second_factor`, which is True if the user still has to set up a second factor.
    """

    def __init__(self, get_response: Callable[[HttpRequest], HttpResponseBase]) -> None:
        self.get_response = get_response

    def __call__(self, request: Any) -> HttpResponseBase:
        request.needs_second_factor = False
        if settings.SESSION_COOKIE_NAME in request.COOKIES:
            try:
                # Loading the session and the user queries the database, so apply the same timeout as for a page.
                with statement_timeout(conf().page_timeout_seconds):
                    _check_session(request)
            except DatabaseError as error:
                return respond_to_database_error(request, error)
        # Add the client's address to audit entries, including those of sign-in and of other apps' admin pages.
        with attribute_to(request):
            return self.get_response(request)

    def process_view(self, request: Any, *_view: Any) -> HttpResponseBase | None:
        """Redirect a user who still has to set up a second factor to the page for that."""
        match = request.resolver_match
        if (
            not request.needs_second_factor
            or match.view_name in ENROLMENT_URL_NAMES
            or match.app_name == "deadletters_api"  # The API accepts only tokens, and ignores the session.
        ):
            return None
        url = reverse("mfa_index")
        response = HttpResponseClientRedirect(url) if wants_fragment(request) else redirect(url)
        add_never_cache_headers(response)
        return response


def is_second_factor_required(user: Any) -> bool:
    """Return True if the user must have a second factor.

    Users without a password are exempt. They sign in through the OpenID Connect provider, which applies its own rules.
    """
    return bool(settings.REQUIRE_SECOND_FACTOR and user.is_authenticated and user.has_usable_password())


def set_session_deadline(request: HttpRequest) -> None:
    """Make the session expire at a fixed time, `SESSION_COOKIE_AGE` seconds from now.

    By default, Django would postpone the expiry whenever the session is saved.
    """
    request.session.set_expiry(timedelta(seconds=settings.SESSION_COOKIE_AGE))


def record_activity(request: HttpRequest) -> None:
    """Store the current time as the user's latest activity, which restarts the idle timeout."""
    if not settings.IDLE_MINUTES:
        return
    now = int(time.time())
    if request.session.get(ACTIVE_AT) != now:  # Any assignment makes Django save the session.
        request.session[ACTIVE_AT] = now


def get_factor_version(user_id: int) -> int:
    """Return the user's count of second-factor changes. A session is valid only if it stores the same number."""
    return FactorVersion.objects.filter(pk=user_id).values_list("number", flat=True).first() or 0


def end_other_sessions(user_id: int, request: HttpRequest | None) -> None:
    """Invalidate a user's sessions and unfinished sign-ins, by increasing the user's `FactorVersion` number.

    If `request` comes from that user, its session stays valid and gets a new session key.
    """
    FactorVersion.objects.get_or_create(pk=user_id)
    FactorVersion.objects.filter(pk=user_id).update(number=F("number") + 1)
    if request and request.user.pk == user_id:
        request.session[FACTOR_VERSION] = get_factor_version(user_id)
        request.session.cycle_key()


def _check_session(request: Any) -> None:
    """Sign the user out if the session is idle or outdated.

    For a valid session, record any activity, and set `request.needs_second_factor`.
    """
    if not request.user.is_authenticated:
        return
    if message := _explain_expiry(request):
        logout(request)  # The view then leads to the sign-in page, as for any anonymous request.
        messages.info(request, message)
        return
    if _is_activity(request) or ACTIVE_AT not in request.session:
        record_activity(request)
    request.needs_second_factor = is_second_factor_required(request.user) and not is_mfa_enabled(request.user)


def _explain_expiry(request: Any) -> str:
    """Return the message that tells the user why the session must end, or "" if the session is still valid."""
    if request.session.get(FACTOR_VERSION, 0) != get_factor_version(request.user.pk):
        return _("You were signed out, because your two-factor authentication has changed.")
    if settings.IDLE_MINUTES:
        idle_seconds = time.time() - request.session.get(ACTIVE_AT, time.time())
        if idle_seconds > settings.IDLE_MINUTES * 60:
            return _("You were signed out, because you were inactive.")
    return ""


def _is_activity(request: HttpRequest) -> bool:
    """Return True if the user caused the request, as opposed to a page that refreshes itself.

    A POST or a request for a whole page always counts. An htmx GET request for a part of a page may be an automatic
    refresh. It counts only with the `X-User-Activity` header, which `polling.js` adds when the user caused the request.
    """
    return request.method == "POST" or not wants_fragment(request) or "X-User-Activity" in request.headers
