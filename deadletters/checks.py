"""System checks for the dashboard."""

from collections.abc import Iterator
from contextlib import suppress
from typing import Any
from urllib.parse import unquote, urlsplit

from django.apps import apps
from django.conf import global_settings, settings
from django.contrib.auth import get_user_model
from django.contrib.auth.models import Group
from django.contrib.staticfiles.storage import staticfiles_storage
from django.core import checks
from django.core.checks import CheckMessage, register
from django.core.exceptions import ImproperlyConfigured, ValidationError
from django.template import TemplateDoesNotExist, engines
from django.template.backends.django import DjangoTemplates
from django.urls import NoReverseMatch, URLResolver, get_resolver, get_script_prefix, reverse

from deadletters.base.display import links
from deadletters.conf import conf
from deadletters.connectors.base import ConnectorError
from deadletters.connectors.brokers import BrokerConnector
from deadletters.connectors.registry import get_connectors
from deadletters.contents.payloads.decoders import check_decoders
from deadletters.subjects.rules import list_configured_rules
from deadletters.web.common.routing import (
    find_default_login_url,
    get_login_url,
    has_middleware,
    is_reachable,
    resolve_path,
)

REQUIRED_APPS = ("django.contrib.auth", "django.contrib.messages", "django.contrib.postgres", "django_htmx")
REQUIRED_MIDDLEWARE = (
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.middleware.csrf.CsrfViewMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
)
REQUIRED_CONTEXT_PROCESSORS = (
    "django.template.context_processors.request",
    "django.contrib.auth.context_processors.auth",
    "django.contrib.messages.context_processors.messages",
)


@register()
def check_settings(**_: Any) -> list[CheckMessage]:
    """Load the settings, connectors and decoders, so that a wrong configuration raises an exception at startup."""
    conf()
    for name, connector in get_connectors().items():
        if isinstance(connector, BrokerConnector):
            try:
                connector.check_options()
            except ConnectorError as error:
                raise ImproperlyConfigured(f'DEADLETTERS["CONNECTORS"][{name!r}]: {error}') from error
    check_decoders()
    return []


@register()
def check_subject_rules(**_: Any) -> list[CheckMessage]:
    """Validate each entry of the SUBJECT_RULES setting with the field validators of the `SubjectRule` model."""
    messages: list[CheckMessage] = []
    for index, rule in enumerate(list_configured_rules()):
        try:
            rule.clean_fields()
        except ValidationError as error:
            messages.append(checks.Warning(f"SUBJECT_RULES[{index}]: {error.messages[0]}", id="deadletters.W007"))
    return messages


@register()
def check_links(**_: Any) -> list[CheckMessage]:
    """Check the URL templates in the LINKS and SUBJECT_LINKS settings.

    If any template is invalid, the pages show no links from either setting.
    """
    hint = "Correct it in the DEADLETTERS setting, or in the file that DEADLETTERS_CONFIG names."
    return [checks.Error(problem, hint=hint, id="deadletters.E007") for problem in links.find_problems()]


@register()
def check_apps(**_: Any) -> list[CheckMessage]:
    """Check that the required apps are installed, and that the user model supports permissions and groups."""
    messages: list[CheckMessage] = [
        checks.Error(f"The dashboard needs {name}.", hint="Add it to INSTALLED_APPS.", id="deadletters.E001")
        for name in REQUIRED_APPS
        if not apps.is_installed(name)
    ]
    if not all(hasattr(get_user_model(), name) for name in ("has_perm", "groups", "user_permissions")):
        message = "The user model does not support Django's permissions and groups."
        hint = "Add django.contrib.auth.models.PermissionsMixin to its base classes."
        messages.append(checks.Error(message, hint=hint, id="deadletters.E002"))
    elif not _has_django_groups():
        message = "The user model has groups of its own, which the default groups, source limits and owners cannot use."
        hint = "Run the stand-alone product beside this project instead. See docs/how-to/install.md."
        messages.append(checks.Warning(message, hint=hint, id="deadletters.W009"))
    return messages


def _has_django_groups() -> bool:
    fields = get_user_model()._meta.many_to_many
    return any(field.name == "groups" and field.related_model is Group for field in fields)


@register(checks.Tags.urls)
def check_pages(**_: Any) -> list[CheckMessage]:
    """Check the URLs, middleware, templates, login page and admin site that the dashboard's pages need.

    A process without a ROOT_URLCONF serves no pages, so nothing is checked there.
    """
    try:
        if not getattr(settings, "ROOT_URLCONF", None) or not reverse("deadletters:overview"):
            return []
    except NoReverseMatch:
        hint = 'Add path("dead-letters/", include("deadletters.urls")) to urlpatterns, outside any namespace.'
        return [checks.Warning("The dashboard's URLs are not included.", hint=hint, id="deadletters.W001")]
    return [
        *check_url_order("deadletters"),
        *_check_middleware(),
        *_check_templates(),
        *_check_login_url(),
        *_check_admin(),
    ]


@register(checks.Tags.staticfiles, deploy=True)
def check_static_files(**_: Any) -> list[CheckMessage]:
    """Check that `collectstatic` has run since the dashboard was installed."""
    with suppress(ImproperlyConfigured):  # STATIC_ROOT is not set.
        if staticfiles_storage.exists("deadletters/js/strings.js"):
            return []
    message = "The dashboard's static files have not been collected, so its pages have no styles or scripts."
    return [checks.Warning(message, hint="Run `manage.py collectstatic`.", id="deadletters.W004")]


def check_url_order(namespace: str) -> list[CheckMessage]:
    """Warn if an earlier URL pattern of the host project shadows a URL in `namespace`, such as "deadletters".

    Only the URLs that take no arguments are tested.
    """
    shadowed_urls = []
    for name in _iter_url_names(get_resolver(), namespace):
        with suppress(NoReverseMatch):
            url = reverse(f"{namespace}:{name}")
            match = resolve_path(url)
            if match and (match.app_name, match.url_name) != (namespace, name):
                shadowed_urls.append((url, match.route))
    if not shadowed_urls:
        return []
    url, route = min(shadowed_urls)  # One example is enough for the warning.
    message = f"Requests for {url} never reach Deadletters, because the earlier URL pattern {route!r} matches them."
    hint = "Move Deadletters' URLs to the start of urlpatterns, or include them under another prefix."
    return [checks.Warning(message, hint=hint, id="deadletters.W003")]


def _check_middleware() -> list[CheckMessage]:
    return [
        checks.Error(f"The dashboard needs {name}.", hint="Add it or a subclass to MIDDLEWARE.", id="deadletters.E003")
        for name in REQUIRED_MIDDLEWARE
        if not has_middleware(name)
    ]


def _check_templates() -> list[CheckMessage]:
    """Check that a template backend finds the dashboard's templates, and has the required context processors."""
    for backend in engines.all():
        if not isinstance(backend, DjangoTemplates):
            continue
        try:
            backend.get_template("deadletters/errors/error.html")
        except TemplateDoesNotExist:
            continue
        hint = 'Add it to OPTIONS["context_processors"] in TEMPLATES.'
        return [
            checks.Error(f"The dashboard needs {name}.", hint=hint, id="deadletters.E005")
            for name in REQUIRED_CONTEXT_PROCESSORS
            if name not in backend.engine.context_processors
        ]
    hint = 'Add a DjangoTemplates backend with "APP_DIRS": True, or the app_directories loader, to TEMPLATES.'
    return [checks.Error("The dashboard's templates cannot be found.", hint=hint, id="deadletters.E004")]


def _check_login_url() -> list[CheckMessage]:
    """Warn if LOGIN_URL is a path that lacks the script prefix, or that no URL pattern serves."""
    if settings.LOGIN_URL == global_settings.LOGIN_URL:
        if find_default_login_url():
            return []
    else:
        with suppress(NoReverseMatch):
            url = urlsplit(get_login_url())
            if url.netloc or (unquote(url.path).startswith(get_script_prefix()) and is_reachable(url.path)):
                return []
    message = f"LOGIN_URL ({settings.LOGIN_URL}) is no page of this project, so users cannot sign in to the dashboard."
    hint = (
        "Set it to the URL name of your login page. If another server, a middleware or a catch-all pattern serves "
        "that page, silence this check."
    )
    return [checks.Warning(message, hint=hint, id="deadletters.W002")]


def _check_admin() -> list[CheckMessage]:
    """Warn if the project has admin sites, but the dashboard's models are not registered on any of them."""
    # The page for legal holds stands for all the models, because `register_models` adds them together.
    url_names = set(_iter_url_names(get_resolver(), "admin"))
    if not url_names or "deadletters_legalhold_changelist" in url_names:
        return []
    message = "No admin site in the URLconf has Deadletters' pages, so subject rules and legal holds cannot be edited."
    hint = (
        "In urls.py, above the line that uses your AdminSite's urls, add "
        "`from deadletters.admin import register_models; register_models(your_site)`."
    )
    return [checks.Warning(message, hint=hint, id="deadletters.W008")]


def _iter_url_names(resolver: URLResolver, app_name: str, *, is_in_app: bool = False) -> Iterator[str | None]:
    """Yield the URL names of every instance of an application namespace under `resolver`.

    A project can have several admin sites, for example, and `reverse("admin:...")` would look at only one of them.
    """
    for pattern in resolver.url_patterns:
        if isinstance(pattern, URLResolver):
            yield from _iter_url_names(pattern, app_name, is_in_app=is_in_app or pattern.app_name == app_name)
        elif is_in_app:
            yield pattern.name
