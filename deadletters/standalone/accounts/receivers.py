"""Session expiry, and log records for sign-in events."""

from datetime import timedelta
from typing import Any

import structlog
from allauth.account import signals as account_signals
from allauth.account.adapter import get_adapter
from allauth.mfa import signals as mfa_signals
from django.conf import settings
from django.dispatch import Signal, receiver
from django.http import HttpRequest

log = structlog.get_logger(__name__)

EVENTS = {
    account_signals.user_logged_in: "signed_in",
    mfa_signals.authentication_failed: "second_factor_failed",
    mfa_signals.authenticator_added: "second_factor_added",
    mfa_signals.authenticator_removed: "second_factor_removed",
}


def set_session_deadline(request: HttpRequest) -> None:
    """End the session at a fixed time. With Django's default, every write to the session would extend it."""
    request.session.set_expiry(timedelta(seconds=settings.SESSION_COOKIE_AGE))


@receiver(account_signals.user_logged_in)
def start_session(request: HttpRequest, **_: Any) -> None:
    set_session_deadline(request)
    request.session.clear_expired()  # Saves scheduling `clearsessions`.


@receiver(list(EVENTS))
def log_event(signal: Signal, request: HttpRequest, user: Any, **_: Any) -> None:
    log.info(EVENTS[signal], username=user.get_username(), ip=get_adapter().get_client_ip(request))
