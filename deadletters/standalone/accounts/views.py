"""Sign-in views that differ from django-allauth's and Django's own."""

from typing import Any

from allauth.account import views as account_views
from allauth.account.adapter import get_adapter
from allauth.account.utils import get_next_redirect_url
from allauth.core import ratelimit
from allauth.mfa.base import views as mfa_views
from allauth.mfa.models import Authenticator
from allauth.mfa.totp import views as totp_views
from allauth.socialaccount.adapter import get_adapter as get_oidc_adapter
from allauth.socialaccount.helpers import render_authentication_error
from allauth.socialaccount.providers.openid_connect import views as oidc_views
from django.contrib.auth import views as auth_views
from django.core.exceptions import PermissionDenied
from django.db import transaction
from django.http import Http404, HttpRequest, HttpResponse
from django.shortcuts import redirect, render
from django.urls import reverse
from django.utils.translation import gettext as _
from django.views.decorators.cache import never_cache
from django.views.decorators.http import require_POST
from requests import RequestException

from deadletters.audit.log import Actor, record
from deadletters.standalone.accounts.sessions import is_second_factor_required, set_session_deadline
from deadletters.web.common.errors import ERROR_TEMPLATE, error_response
from queues.logs import get_logger

log = get_logger(__name__)


class LoginView(account_views.LoginView):  # type: ignore[misc]  # allauth is untyped
    """The sign-in page, with the username field focused and a fixed deadline for the new session."""

    def get_form(self, form_class: Any = None) -> Any:
        form = super().get_form(form_class)
        form.fields["login"].widget.attrs.update(autofocus=True, autocapitalize="none")
        return form

    def form_valid(self, form: Any) -> Any:
        response = super().form_valid(form)
        set_session_deadline(self.request)  # allauth's form has replaced the deadline with a sliding expiry.
        return response


class SecondFactorView(mfa_views.IndexView):  # type: ignore[misc]  # allauth is untyped
    """The page that lists a user's second factors. `is_required` tells the template that the user must have one."""

    def get_context_data(self, **kwargs: Any) -> dict[str, Any]:
        return {**super().get_context_data(**kwargs), "is_required": is_second_factor_required(self.request.user)}


class ActivateTOTPView(totp_views.ActivateTOTPView):  # type: ignore[misc]  # allauth is untyped
    """The page that sets up an authenticator app. Unlike allauth's, it uses up the code that the user enters."""

    @transaction.atomic
    def form_valid(self, form: Any) -> Any:
        response = super().form_valid(form)
        authenticator = Authenticator.objects.get(user=self.request.user, type=Authenticator.Type.TOTP)
        authenticator.wrap().validate_code(form.cleaned_data["code"])  # A code is accepted only once.
        return response


class PasswordChangeView(auth_views.PasswordChangeView):
    """Django's password change page, with an audit entry and a rate limit.

    The rate limit keeps an attacker with a stolen session from guessing the current password.
    """

    template_name = "deadletters/accounts/password_change.html"

    def post(self, request: HttpRequest, *args: Any, **kwargs: Any) -> HttpResponse:
        return ratelimit.consume_or_429(request, action="change_password") or super().post(request, *args, **kwargs)

    @transaction.atomic
    def form_valid(self, form: Any) -> HttpResponse:
        actor = Actor(name=form.user.get_username(), id=str(form.user.pk))
        record(actor=actor, action="user_password_changed", after={"name": actor.name})
        return super().form_valid(form)


@never_cache
def admin_login(request: HttpRequest) -> HttpResponse:
    """Replace the admin's login form, which would skip throttling and the second factor.

    allauth's `secure_admin_login` is not enough: it lets a staff user submit that form with another user's password.
    """
    index = reverse("admin:index")
    if not request.user.is_authenticated:
        return auth_views.redirect_to_login(get_next_redirect_url(request) or index)
    if not request.user.is_staff:
        raise PermissionDenied
    return redirect(index)


@require_POST
def oidc_login(request: HttpRequest, provider_id: str) -> Any:
    """Send the browser to the OpenID Connect provider. Unlike allauth's view, this cannot link an existing account."""
    provider = _get_provider(request, provider_id)
    if throttled := ratelimit.consume_or_429(request, action="login"):  # Each attempt stores a session row.
        return throttled
    try:
        response = provider.redirect(request, process="login", next_url=get_next_redirect_url(request))
    except RequestException as exc:
        return render_authentication_error(request, provider, exception=exc)
    if url := response.get("Location"):
        # The Content Security Policy has `form-action 'self'`, so browsers block a redirect to the provider after a
        # POST. They do allow a page with a Refresh header.
        response = render(request, "socialaccount/redirect.html", {"url": url, "provider": provider})
        response["Refresh"] = f"0; url={url}"
    return response


def oidc_callback(request: HttpRequest, provider_id: str) -> Any:
    """Complete an OpenID Connect sign-in, or show an error page if the provider is unreachable.

    allauth's own view does not catch a failure to fetch the provider's discovery document.
    """
    provider = _get_provider(request, provider_id)
    try:
        return oidc_views.callback(request, provider_id)
    except RequestException as exc:
        return render_authentication_error(request, provider, exception=exc)


def too_many_requests(request: HttpRequest) -> HttpResponse:
    """Render the error page for an exceeded rate limit, with status 429. allauth finds this view as `handler429`."""
    log.warning("sign_in_throttled", path=request.path, ip=get_adapter().get_client_ip(request))
    message = _("There were too many attempts. Wait a minute and try again.")
    return error_response(request, ERROR_TEMPLATE, message, status=429, title=_("Too many attempts"))


def _get_provider(request: HttpRequest, provider_id: str) -> Any:
    for provider in get_oidc_adapter().list_providers(request):
        if provider.app.provider_id == provider_id:
            return provider
    raise Http404
