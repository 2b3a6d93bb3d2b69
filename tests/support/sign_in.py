"""Helpers for tests of sign-in to the stand-alone product."""

import time

from allauth.mfa.totp.internal import auth as totp
from django.contrib.auth import get_user
from django.urls import reverse

from deadletters.standalone.environment import get_oidc_apps
from tests.support.factories import PASSWORD

TOTP_SECRET = "JBSWY3DPEHPK3PXP"


def log_in(client, password=PASSWORD, username="olga", **extra):
    """Submit the sign-in form and return True if the client is then signed in."""
    client.post(reverse("login"), {"login": username, "password": password}, **extra)
    return get_user(client).is_authenticated


def submit_code(client, code):
    """Submit a two-factor code, and return True if the client is then signed in."""
    client.post(reverse("mfa_authenticate"), {"code": code})
    return get_user(client).is_authenticated


def enable_totp(user) -> None:
    totp.TOTP.activate(user, TOTP_SECRET)


def get_totp_code(secret: str = TOTP_SECRET) -> str:
    """Return the code that an authenticator app shows now."""
    return totp.format_hotp_value(totp.hotp_value(secret, int(time.time()) // 30))


def configure_oidc(settings, monkeypatch, issuer: str) -> None:
    """Configure an OpenID Connect provider through the documented environment variables."""
    monkeypatch.setenv("DEADLETTERS_OIDC_ISSUER", issuer)
    monkeypatch.setenv("DEADLETTERS_OIDC_CLIENT_ID", "deadletters")
    monkeypatch.setenv("DEADLETTERS_OIDC_CLIENT_SECRET", "client-secret")
    provider = settings.SOCIALACCOUNT_PROVIDERS["openid_connect"]
    settings.SOCIALACCOUNT_PROVIDERS = {"openid_connect": {**provider, "APPS": get_oidc_apps()}}
