"""Check that a project has what the API needs."""

from importlib.util import find_spec
from typing import Any

from django.apps import apps
from django.conf import settings
from django.core.checks import CheckMessage
from django.core.exceptions import ImproperlyConfigured

from deadletters.checks import check_url_order


def require_dependencies() -> None:
    """Raise `ImproperlyConfigured` if the `api` extra or the app "knox" is missing.

    This cannot be a system check. Django's own checks import the URLs, which would fail with an obscure error.
    """
    for module in ("rest_framework", "drf_spectacular", "knox"):
        if find_spec(module) is None:
            raise ImproperlyConfigured(f"deadletters.contrib.api needs {module}. Install the `api` extra.")
    if not apps.is_installed("knox"):
        raise ImproperlyConfigured('deadletters.contrib.api needs "knox" in INSTALLED_APPS.')


def check_urls(**_: Any) -> list[CheckMessage]:
    """Warn if an earlier URL pattern of the host project shadows a URL of the API."""
    return check_url_order("deadletters_api") if getattr(settings, "ROOT_URLCONF", None) else []
