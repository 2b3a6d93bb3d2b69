"""The sign-in rules for passwords, second factors and OpenID Connect, as django-allauth adapters."""

from typing import Any

import structlog
from allauth.account.adapter import DefaultAccountAdapter
from allauth.core import ratelimit
from allauth.core.exceptions import ImmediateHttpResponse
from allauth.mfa.adapter import DefaultMFAAdapter
from allauth.mfa.models import Authenticator
from allauth.mfa.utils import is_mfa_enabled
from allauth.socialaccount.adapter import DefaultSocialAccountAdapter
from django.conf import settings
from django.contrib.auth import logout
from django.contrib.auth.models import Group, User
from django.db import transaction
from django.http import HttpRequest
from django.shortcuts import redirect

from deadletters.audit.log import Actor, record_refusal
from deadletters.base.display import visits
from deadletters.base.permissions import LEADS
from deadletters.base.requests import get_client_address
from deadletters.standalone.accounts import sessions
from queues.logs import get_logger

log = get_logger(__name__)

THROTTLED = "too_many_login_attempts"
"""allauth's error code for a sign-in that exceeds a rate limit."""


class AccountAdapter(DefaultAccountAdapter):  # type: ignore[misc]  # allauth is untyped
    """Throttles and logs password sign-in. Nobody can sign up."""

    def is_open_for_signup(self, request: HttpRequest) -> bool:
        return False

    def get_client_ip(self, request: HttpRequest) -> str:
        """Return the IP address by which sign-in is throttled, which is the same address that the audit log records.

        Clients whose address is unknown all get "::", so they share one rate limit.
        """
        return get_client_address(request) or "::"

    def get_reauthentication_methods(self, user: Any) -> list[dict[str, Any]]:
        """Return the ways in which a signed-in user can confirm their identity before a sensitive action.

        The password is left out for a user who has a second factor. If it were offered, the password alone would be
        enough to remove the second factor or to see the recovery codes.
        """
        methods: list[dict[str, Any]] = super().get_reauthentication_methods(user)
        # "reauthenticate" is allauth's ID for the password method.
        return [method for method in methods if method["id"] != "reauthenticate" or not is_mfa_enabled(user)]

    def authenticate(self, request: HttpRequest, **credentials: Any) -> Any:
        """Check a password, with a rate limit for each username. Return the user, or None after auditing a failure."""
        username = credentials.get("username", "")
        # An unknown name is not logged, because it may be a password that was typed into the wrong field.
        user_id = User.objects.filter(username=username).values_list("pk", flat=True).first()
        known_name = username if user_id else None
        with structlog.contextvars.bound_contextvars(username=known_name):
            # allauth's own limit counts failures per username and Host header. A client could evade that limit by
            # varying the port in the header, so this second limit counts by username alone.
            if not ratelimit.consume(request, action="login_username", key=username):
                raise self.validation_error(THROTTLED)
            user = super().authenticate(request, **credentials)
        if user is None:
            log.warning("sign_in_failed", username=known_name, ip=self.get_client_ip(request))
            record_refusal(actor=Actor(name=known_name or "", id=str(user_id or "")), action="account_sign_in_failed")
        else:
            ratelimit.clear(request, action="login_username", key=username)
        return user

    def pre_login(self, request: HttpRequest, user: Any, **kwargs: Any) -> Any:
        """Store the user's factor version (a count of second-factor changes) in the session as a sign-in begins.

        A second factor may be added or removed before the sign-in completes, for example while allauth waits for an
        authenticator code. `login` detects that by comparing the stored version with the current version.
        """
        request.session[sessions.FACTOR_VERSION] = sessions.get_factor_version(user.pk)
        return super().pre_login(request, user, **kwargs)

    def login(self, request: HttpRequest, user: Any) -> None:
        """Complete the sign-in, or start it again if the user's second factors have changed since `pre_login`."""
        if request.session.get(sessions.FACTOR_VERSION) != sessions.get_factor_version(user.pk):
            logout(request)
            raise ImmediateHttpResponse(redirect("login"))
        # The dashboard keeps the time of the user's previous visit in the session, so a new session lacks that time.
        # Use the time of the previous sign-in instead. Read it first, because `super().login` overwrites it.
        last_login = user.last_login
        super().login(request, user)
        if last_login:
            request.session.setdefault(visits.SEEN_AT, last_login.isoformat())

    def validation_error(self, code: str, *args: Any) -> Any:
        if code == THROTTLED:  # Both passwords and authenticator codes end up here.
            log.warning("sign_in_throttled", ip=self.get_client_ip(self.request))
        return super().validation_error(code, *args)


class MFAAdapter(DefaultMFAAdapter):  # type: ignore[misc]  # allauth is untyped
    """Decides whether a user has a second factor, and keeps users from removing a required second factor."""

    def is_mfa_enabled(self, user: Any, types: Any = None) -> bool:
        """Return True if the user has set up an authenticator app. Recovery codes alone do not count.

        If `types` is given, the user must also have an authenticator of one of those types.
        """
        has_app = super().is_mfa_enabled(user, [Authenticator.Type.TOTP])
        return bool(has_app and (types is None or super().is_mfa_enabled(user, types)))

    def can_delete_authenticator(self, authenticator: Any) -> bool:
        return not sessions.is_second_factor_required(authenticator.user)


class OIDCAdapter(DefaultSocialAccountAdapter):  # type: ignore[misc]  # allauth is untyped
    """Creates a user at the first OpenID Connect sign-in, in the groups named by DEADLETTERS_OIDC_GROUPS."""

    def is_open_for_signup(self, request: HttpRequest, sociallogin: Any) -> bool:
        return True

    @transaction.atomic
    def save_user(self, request: HttpRequest, sociallogin: Any, form: Any = None) -> Any:
        user = super().save_user(request, sociallogin, form)
        groups = {group.name: group for group in Group.objects.filter(name__in=settings.OIDC_GROUPS)}
        user.groups.add(*groups.values())
        if LEADS in groups:
            user.is_staff = True
            user.save(update_fields=["is_staff"])
        if missing := sorted(set(settings.OIDC_GROUPS) - set(groups)):
            log.warning("oidc_groups_missing", groups=missing)
        return user

    def on_authentication_error(
        self, request: HttpRequest, provider: Any, error: Any = None, exception: Any = None, extra_context: Any = None
    ) -> None:
        # Log only the exception's type. Its message can quote the provider's response, tokens included.
        exception_type = exception and type(exception).__name__
        log.warning("oidc_sign_in_failed", error=str(error), exception_type=exception_type)
