"""Resolve URL paths to views, allowing for the script prefix, language prefixes and Django's automatic redirects."""

from contextlib import suppress
from urllib.parse import unquote

from django.conf import global_settings, settings
from django.shortcuts import resolve_url
from django.urls import NoReverseMatch, Resolver404, ResolverMatch, get_script_prefix, resolve, reverse
from django.utils import translation
from django.utils.module_loading import import_string


def has_middleware(name: str) -> bool:
    """Return True if MIDDLEWARE contains the class with this dotted path, or a subclass."""
    installed = map(import_string, settings.MIDDLEWARE)
    return any(isinstance(entry, type) and issubclass(entry, import_string(name)) for entry in installed)


def resolve_path(path: str) -> ResolverMatch | None:
    """Return the match for a URL path, or None if no view serves it.

    `path` has the form that `reverse()` returns: percent-encoded, and with the script prefix.
    """
    path_info = _get_path_info(path)
    # i18n_patterns() match only the active language, so also try the language that the path names.
    for language in (translation.get_language(), translation.get_language_from_path(path_info)):
        with translation.override(language), suppress(Resolver404):
            return resolve(path_info)
    return None


def is_reachable(path: str) -> bool:
    """Return True if a path reaches a view, possibly after Django has redirected to add a slash or a language."""
    return bool(_list_routes(path))


def _list_routes(path: str) -> set[str]:
    """Return the URL patterns that match a path, or a path that Django may redirect it to."""
    paths = [_get_path_info(path)]
    if settings.APPEND_SLASH and not path.endswith("/"):
        paths.append(f"{paths[0]}/")
    if has_middleware("django.middleware.locale.LocaleMiddleware"):
        language = translation.get_language() or settings.LANGUAGE_CODE
        paths += [f"/{language}{candidate}" for candidate in paths]
    matches = [resolve_path(get_script_prefix() + candidate[1:]) for candidate in paths]
    return {match.route for match in matches if match}


def _get_path_info(path: str) -> str:
    """Decode a path and remove its script prefix, which gives the form that `resolve()` expects."""
    return "/" + unquote(path).removeprefix(get_script_prefix()).removeprefix("/")


def find_default_login_url() -> str | None:
    """Return the login page of a project that has kept Django's default LOGIN_URL, or None if it has no such page.

    The project may not serve that path, and the admin's login page is then used instead.
    """
    paths = [get_script_prefix() + global_settings.LOGIN_URL.removeprefix("/")]
    # This middleware redirects to LOGIN_URL before our views can choose another page.
    if not has_middleware("django.contrib.auth.middleware.LoginRequiredMiddleware"):
        with suppress(NoReverseMatch):
            paths.append(reverse("admin:login"))
    return next(filter(_has_own_pattern, paths), None)


def _has_own_pattern(path: str) -> bool:
    """Return True if a URL pattern other than a catch-all matches a path.

    A catch-all pattern, as in a CMS, matches the path but answers 404. It is recognised because it also matches a
    neighbouring page that cannot exist.
    """
    parent, _slash, _name = path.rstrip("/").rpartition("/")
    return bool(_list_routes(path) - _list_routes(f"{parent}/nosuchpage/"))


def get_login_url() -> str:
    """Return the URL of the login page, which is normally the LOGIN_URL setting."""
    if settings.LOGIN_URL == global_settings.LOGIN_URL:
        return find_default_login_url() or global_settings.LOGIN_URL
    return resolve_url(settings.LOGIN_URL)
