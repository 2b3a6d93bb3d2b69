"""Reduce django-allauth's admin to the parts that the stand-alone product uses."""

from allauth.account.models import EmailAddress
from allauth.mfa import admin as mfa_admin
from allauth.mfa.models import Authenticator
from allauth.socialaccount import admin as oidc_admin
from allauth.socialaccount.models import SocialAccount, SocialApp, SocialToken
from django.contrib import admin
from django.db.models import Model
from django.http import HttpRequest

# allauth has already registered these models, because it comes before this app in INSTALLED_APPS.
admin.site.unregister([Authenticator, EmailAddress, SocialAccount, SocialApp, SocialToken])


@admin.register(Authenticator)
class AuthenticatorAdmin(mfa_admin.AuthenticatorAdmin):  # type: ignore[misc]  # allauth is untyped
    """Lets an administrator delete a lost authenticator without seeing its secret."""

    fields = ("user", "type", "created_at", "last_used_at")

    def has_add_permission(self, request: HttpRequest) -> bool:
        return False

    def has_change_permission(self, request: HttpRequest, obj: Model | None = None) -> bool:
        return False

    def has_delete_permission(self, request: HttpRequest, obj: Authenticator | None = None) -> bool:
        """Forbid administrators to delete their own authenticators here.

        They must use the account pages like other users. Those pages ask for a code, and do not remove a required
        second factor.
        """
        return super().has_delete_permission(request, obj) and (obj is None or obj.user_id != request.user.pk)


@admin.register(SocialAccount)
class SocialAccountAdmin(oidc_admin.SocialAccountAdmin):  # type: ignore[misc]  # allauth is untyped
    """Lets an administrator link an existing user to an account at the OpenID Connect provider.

    `extra_data`, which holds the provider's claims, is read-only because allauth's form would reject an empty value.
    """

    readonly_fields = ("extra_data",)
    raw_id_fields = ()
