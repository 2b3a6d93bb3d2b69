"""Find out which view a URL path reaches, the way a request for it would."""

from contextlib import suppress
from urllib.parse import unquote

from django.conf import settings
from django.urls import Resolver404, ResolverMatch, get_script_prefix, resolve
from django.utils import translation
from django.utils.module_loading import import_string


def has_middleware(name: str) -> bool:
    """Return True if MIDDLEWARE contains the class with this dotted path, or a subclass."""
    installed = map(import_string, settings.MIDDLEWARE)
    return any(isinstance(entry, type) and issubclass(entry, import_string(name)) for entry in installed)


def resolve_path(path: str) -> ResolverMatch | None:
    """Resolve a path as `reverse()` returns it: quoted, and with the script prefix. Return None without a match."""
    path_info = _get_path_info(path)
    # The patterns of i18n_patterns() match only the active language.
    for language in (translation.get_language(), translation.get_language_from_path(path_info)):
        with translation.override(language), suppress(Resolver404):
            return resolve(path_info)
    return None


def is_reachable(path: str) -> bool:
    """Return True if a path reaches a view, possibly after Django has redirected to add a slash or a language."""
    paths = [_get_path_info(path)]
    if settings.APPEND_SLASH and not path.endswith("/"):
        paths.append(f"{paths[0]}/")
    if has_middleware("django.middleware.locale.LocaleMiddleware"):
        language = translation.get_language() or settings.LANGUAGE_CODE
        paths += [f"/{language}{candidate}" for candidate in paths]
    return any(resolve_path(get_script_prefix() + candidate[1:]) for candidate in paths)


def _get_path_info(path: str) -> str:
    return "/" + unquote(path).removeprefix(get_script_prefix()).removeprefix("/")
