"""Root URLconf of the stand-alone project."""

from django.contrib import admin
from django.contrib.auth import views as auth_views
from django.urls import include, path
from knox.models import AuthToken

from deadletters.standalone.demo.styleguide import styleguide

admin.site.site_title = admin.site.site_header = "Deadletters administration"
admin.site.unregister(AuthToken)  # Its pages would create tokens that never expire, without an audit entry.

urlpatterns = [
    path("admin/", admin.site.urls),
    path(
        "accounts/login/", auth_views.LoginView.as_view(template_name="deadletters/accounts/login.html"), name="login"
    ),
    path("accounts/logout/", auth_views.LogoutView.as_view(), name="logout"),
    path(
        "accounts/password_change/",
        auth_views.PasswordChangeView.as_view(template_name="deadletters/accounts/password_change.html"),
        name="password_change",
    ),
    path(
        "accounts/password_change/done/",
        auth_views.PasswordChangeDoneView.as_view(template_name="deadletters/accounts/password_change_done.html"),
        name="password_change_done",
    ),
    path("styleguide", styleguide, name="styleguide"),
    path("api/v1/", include("deadletters.api.urls")),
    path("", include("deadletters.urls")),
]

handler400 = "deadletters.web.common.errors.bad_request"
handler403 = "deadletters.web.common.errors.permission_denied"
handler404 = "deadletters.web.common.errors.page_not_found"
handler500 = "deadletters.web.common.errors.server_error"
