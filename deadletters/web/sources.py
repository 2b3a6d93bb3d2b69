"""The Sources page, and the pages that manage a remote source.

A new token is shown only once, in the response to the POST that issued it. These views do not redirect after such a
POST, because the token would have to be stored for the next request. If the browser repeats the POST, the response has
status 409 and no token is issued.
"""

from http import HTTPStatus
from typing import Any

from django import forms
from django.apps import apps
from django.contrib import messages
from django.core.exceptions import ObjectDoesNotExist, ValidationError
from django.http import Http404, HttpRequest, HttpResponse
from django.shortcuts import get_object_or_404, redirect, render
from django.urls import NoReverseMatch, reverse
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy
from django.views.decorators.debug import sensitive_variables
from django.views.decorators.http import require_POST, require_safe

from deadletters.base import permissions
from deadletters.base.exceptions import StaleChange
from deadletters.base.fields import ReasonField
from deadletters.base.source_permissions import get_allowed_sources
from deadletters.base.urls import build_public_url
from deadletters.common.text import escape_controls, excerpt
from deadletters.connectors.remote import services
from deadletters.letters.services.bulk import revoke_and_hold
from deadletters.models import RemoteSource
from deadletters.monitoring.sources import get_sources
from deadletters.web.common.decorators import require_permission
from deadletters.web.common.errors import invalid_request
from deadletters.web.common.forms import ActionForm
from deadletters.web.common.http import wants_fragment
from deadletters.web.common.params import allow_params
from queues.store.controls import database_now

# The set-up instructions on a remote source's page.
INSTALL_COMMAND = 'pip install "git+REPOSITORY_URL#subdirectory=deadletters/client"'
ENVIRONMENT = "export DEADLETTERS_URL={url}\nexport DEADLETTERS_TOKEN={token}"
CONNECT_CODE = "from deadletters.client import connect\n\nconnect(app)  # The Celery app."


class AddSourceForm(ActionForm):
    name = forms.CharField(
        label=gettext_lazy("Name"),
        help_text=gettext_lazy("The service's name in lower case, such as billing. It cannot be changed."),
    )


class RotateForm(ActionForm):
    """Replaces a source's token with a new one.

    `newest_token_id` is the ID of the source's newest token at the time when the page was loaded. Issuing a token makes
    that ID outdated, so a repeated submission is rejected.
    """

    newest_token_id = forms.IntegerField(widget=forms.HiddenInput)
    grace_hours = forms.IntegerField(
        label=gettext_lazy("Hours until the current token expires"),
        help_text=gettext_lazy("Deploy the new token in this time."),
        initial=services.GRACE_HOURS,
        min_value=0,
        max_value=services.MAX_GRACE_HOURS,
    )
    reason = ReasonField()


class RevokeForm(forms.Form):
    token_id = forms.IntegerField()
    hold_letters = forms.BooleanField(required=False)


class RemoveForm(ActionForm):
    reason = ReasonField(
        required=True,
        help_text=gettext_lazy("Its tokens stop working at once. Its letters are kept, but cannot be recovered."),
    )


@require_permission(permissions.VIEW)
@require_safe
@allow_params("worker")
def source_list(request: HttpRequest) -> HttpResponse:
    """Show each source's state, workers and last error.

    The `worker` query parameter filters the workers by name, queue or build.
    """
    return _render_list(request, AddSourceForm())


@require_permission(permissions.VIEW)
@require_safe
@allow_params()
def detail(request: HttpRequest, source_name: str) -> HttpResponse:
    """Show a remote source with its set-up instructions and tokens. An htmx poll gets only the source's status."""
    return _render_detail(request, source_name)


@sensitive_variables()
@require_permission(permissions.ADD_SOURCE)
@require_POST
def add(request: HttpRequest) -> HttpResponse:
    """Add a remote source and show its token. If the name is taken, show the existing source with status 409."""
    form = AddSourceForm(request.POST)
    if form.is_valid():
        name = form.cleaned_data["name"]
        try:
            token = services.add_source(user=request.user, name=name)
            return _render_detail(request, name, token=token)
        except ValidationError as error:
            form.add_service_error(error)
        if form.has_error("name", "unique"):
            conflict = _("This source already exists. Its token is shown only once. If you have lost it, rotate it.")
            return _render_detail(request, name, HTTPStatus.CONFLICT, conflict=conflict)
    return _render_list(request, form)


@sensitive_variables()
@require_permission(permissions.CHANGE_SOURCE)
@require_POST
def rotate(request: HttpRequest, source_name: str) -> HttpResponse:
    """Issue and show a new token. Return 409 if another token has been issued since the form was loaded."""
    form = RotateForm(request.POST)
    if not form.is_valid():
        return _render_detail(request, source_name, form.status_code, rotate_form=form)
    try:
        token = services.rotate_token(user=request.user, name=source_name, **form.cleaned_data)
    except RemoteSource.DoesNotExist:
        raise Http404 from None
    except StaleChange:
        conflict = _("A new token has already been issued, and is shown only once. If you have lost it, rotate again.")
        return _render_detail(request, source_name, HTTPStatus.CONFLICT, conflict=conflict)
    return _render_detail(request, source_name, token=token)


@require_permission(permissions.CHANGE_SOURCE)
@require_POST
def revoke(request: HttpRequest, source_name: str) -> HttpResponse:
    """Revoke a token. Return 409 if it has already expired or been revoked.

    The user can also hold the source's letters, because a leaked token may have been used to forge some.
    """
    form = RevokeForm(request.POST)
    if not form.is_valid():
        return invalid_request(request, _("The token ID is invalid. Nothing was changed."))
    token_id = form.cleaned_data["token_id"]
    message = _("Revoked the token.")
    try:
        if form.cleaned_data["hold_letters"]:
            _revoked, held = revoke_and_hold(user=request.user, name=source_name, token_id=token_id)
            message = _("Revoked the token. Letters held: %(count)s.") % {"count": f"{held:,}"}
        else:
            services.revoke_tokens(user=request.user, name=source_name, token_id=token_id)
    except ObjectDoesNotExist:
        conflict = _("That token had already expired or been revoked. Nothing was changed.")
        return _render_detail(request, source_name, HTTPStatus.CONFLICT, conflict=conflict)
    messages.success(request, message)
    return redirect("deadletters:source_detail", source_name)


@require_permission(permissions.REMOVE_SOURCE)
@require_POST
def remove(request: HttpRequest, source_name: str) -> HttpResponse:
    """Remove a source, and keep its letters."""
    form = RemoveForm(request.POST)
    if not form.is_valid():
        return _render_detail(request, source_name, form.status_code, remove_form=form)
    try:
        services.remove_source(user=request.user, name=source_name, **form.cleaned_data)
    except RemoteSource.DoesNotExist:
        raise Http404 from None
    messages.success(request, _("Removed the source %(name)s.") % {"name": source_name})
    return redirect("deadletters:source_list")


def _render_list(request: HttpRequest, form: AddSourceForm) -> HttpResponse:
    now = database_now()
    search = excerpt(escape_controls(request.GET.get("worker", "").strip()), 200)
    sources = get_sources(now, search=search)
    context = {
        "sources": sources,
        "search": search,
        "has_workers": any(source.summary and source.summary.last_seen_at for source in sources),
        "now": now,
        "form": form,
        # A user whose permission is limited to some sources cannot add a source.
        "can_add": get_allowed_sources(request.user, permissions.ADD_SOURCE).is_all,
        "is_api_installed": apps.is_installed("deadletters.contrib.api"),
    }
    return render(request, "deadletters/sources/list.html", context, status=form.status_code)


@sensitive_variables()
def _render_detail(request: HttpRequest, name: str, status: HTTPStatus = HTTPStatus.OK, **extra: Any) -> HttpResponse:
    """Render a remote source's page. `extra` adds to the context, for example a new `token` or a rejected form."""
    remote = get_object_or_404(RemoteSource, name=name)
    now = database_now()
    url = _get_client_url(request)
    context = {
        "source": get_sources(now, only=name)[0],
        "now": now,
        "tokens": remote.tokens.valid().order_by("-pk"),
        "can_change": name in get_allowed_sources(request.user, permissions.CHANGE_SOURCE),
        "can_hold": name in get_allowed_sources(request.user, permissions.TRIAGE),
        "can_remove": name in get_allowed_sources(request.user, permissions.REMOVE_SOURCE),
        "has_api": bool(url),
        "install_command": INSTALL_COMMAND,
        "environment": ENVIRONMENT.format(url=url or "API_URL", token=extra.get("token", "TOKEN")),
        "connect_code": CONNECT_CODE,
        "rotate_form": RotateForm(initial={"newest_token_id": services.get_newest_token_id(remote)}),
        "remove_form": RemoveForm(),
        **extra,
    }
    template = "_status.html" if request.method != "POST" and wants_fragment(request) else "detail.html"
    return render(request, f"deadletters/sources/{template}", context, status=status)


def _get_client_url(request: HttpRequest) -> str:
    """Return the URL that a remote worker should use as DEADLETTERS_URL.

    The worker appends "api/v1/" to this URL. The result is therefore "" if the path of the project's API does not end
    with "api/v1/", or if the project does not serve the API.
    """
    try:
        path = reverse("deadletters_api:schema").removesuffix("schema/")
    except NoReverseMatch:
        return ""
    if not path.endswith("/api/v1/"):
        return ""
    return build_public_url(path.removesuffix("api/v1/"), request)
