"""Sign-in URLs. django-allauth's sign-up, password reset, e-mail and account linking pages are left out."""

from collections.abc import Iterable

from allauth.account import views as account_views
from django.conf import settings
from django.contrib.auth import views as auth_views
from django.urls import URLPattern, URLResolver, include, path
from django.utils.csp import CSP
from django.views.decorators.cache import never_cache
from django.views.decorators.csp import csp_override
from django.views.generic import RedirectView

from deadletters.standalone.accounts import views

_IMAGE_SOURCES = [*settings.SECURE_CSP.get("img-src", [CSP.SELF]), "data:"]

urlpatterns: list[URLPattern | URLResolver] = [
    path("login/", views.LoginView.as_view(), name="login"),
    path("login/", views.LoginView.as_view(), name="account_login"),  # The name that allauth reverses.
    path("logout/", auth_views.LogoutView.as_view(), name="logout"),
    path("inactive/", account_views.account_inactive, name="account_inactive"),
    path("reauthenticate/", account_views.reauthenticate, name="account_reauthenticate"),
    path("password_change/", views.PasswordChangeView.as_view(), name="password_change"),
    path(
        "password_change/done/",
        auth_views.PasswordChangeDoneView.as_view(template_name="deadletters/accounts/password_change_done.html"),
        name="password_change_done",
    ),
    path("2fa/", views.SecondFactorView.as_view(), name="mfa_index"),
    # The QR code on this page is a data URL.
    path(
        "2fa/totp/activate/",
        csp_override(settings.SECURE_CSP | {"img-src": _IMAGE_SOURCES})(views.ActivateTOTPView.as_view()),
        name="mfa_activate_totp",
    ),
    path("2fa/", include("allauth.mfa.urls")),
    path("oidc/cancelled/", RedirectView.as_view(pattern_name="login"), name="socialaccount_login_cancelled"),
    path("oidc/<slug:provider_id>/login/", views.oidc_login, name="openid_connect_login"),
    path("oidc/<slug:provider_id>/login/callback/", views.oidc_callback, name="openid_connect_callback"),
]


def _forbid_caching(patterns: Iterable[URLPattern | URLResolver]) -> None:
    """Apply `never_cache` to every view. Most of allauth's views lack it, even the page that shows the TOTP secret."""
    for pattern in patterns:
        if isinstance(pattern, URLResolver):
            _forbid_caching(pattern.url_patterns)
        else:
            pattern.callback = never_cache(pattern.callback)


_forbid_caching(urlpatterns)
