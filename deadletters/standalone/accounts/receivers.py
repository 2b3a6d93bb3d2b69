"""React to sign-in events: start and end sessions, and write audit entries and log records."""

from typing import Any

from allauth.account import signals as account_signals
from allauth.core import context
from allauth.mfa import signals as mfa_signals
from allauth.mfa.models import Authenticator
from django.contrib.auth import user_logged_in
from django.db.models.signals import post_delete, post_save
from django.dispatch import Signal, receiver
from django.http import HttpRequest

from deadletters.audit.log import Actor, record, record_refusal
from deadletters.base.requests import get_client_address
from deadletters.standalone.accounts import sessions
from queues.logs import get_logger

log = get_logger(__name__)

EVENTS = {
    account_signals.user_logged_in: ("signed_in", "account_sign_in"),
    mfa_signals.authentication_failed: ("second_factor_failed", "account_sign_in_code_failed"),
    mfa_signals.authenticator_added: ("second_factor_added", "account_factor_added"),
    mfa_signals.authenticator_removed: ("second_factor_removed", "account_factor_removed"),
    mfa_signals.authenticator_reset: ("recovery_codes_replaced", "account_codes_replaced"),
}
"""Maps each allauth signal to the name of its log event and the name of its audit action."""


@receiver(user_logged_in)
def start_session(request: HttpRequest, user: Any, **_: Any) -> None:
    """Set a new session's deadline and activity time, and store the user's `FactorVersion` number in the session."""
    sessions.set_session_deadline(request)
    sessions.record_activity(request)
    request.session.setdefault(sessions.FACTOR_VERSION, sessions.get_factor_version(user.pk))
    request.session.clear_expired()  # Delete all expired sessions, so that nobody has to run `clearsessions`.


@receiver([post_save, post_delete], sender=Authenticator)
def handle_factor_change(instance: Authenticator, created: bool = True, raw: bool = False, **_: Any) -> None:
    """End a user's other sessions when an authenticator is added or deleted.

    This listens to model signals, so it also covers changes by an administrator or a script. `post_delete` does not
    send `created`, so the default of True makes a deletion count as a change.
    """
    # Ignore updates, because allauth saves the row whenever a code is used. Also ignore `loaddata`, which sets `raw`.
    if not created or raw:
        return
    if instance.type == Authenticator.Type.TOTP:  # Any existing recovery codes belong to the previous app.
        Authenticator.objects.filter(user_id=instance.user_id, type=Authenticator.Type.RECOVERY_CODES).delete()
    sessions.end_other_sessions(instance.user_id, context.request)


@receiver(list(EVENTS))
def record_event(signal: Signal, request: HttpRequest, user: Any, authenticator: Any = None, **_: Any) -> None:
    """Write the log record and the audit entry for one of the signals in `EVENTS`."""
    event, action = EVENTS[signal]
    log.info(event, username=user.get_username(), ip=get_client_address(request))
    actor = Actor(name=user.get_username(), id=str(user.pk))
    if signal is mfa_signals.authentication_failed:
        record_refusal(actor=actor, action=action)  # Unlike `record`, this limits the number of entries.
        return
    if signal is mfa_signals.authenticator_added and authenticator.type != Authenticator.Type.TOTP:
        return  # Setting up an authenticator app also adds recovery codes, which need no audit entry of their own.
    record(actor=actor, action=action)
