"""System checks for the dashboard."""

from typing import Any

from django.conf import settings
from django.core.checks import CheckMessage, register
from django.core.checks import Warning as CheckWarning

from deadletters.conf import conf

HTMX_MIDDLEWARE = "django_htmx.middleware.HtmxMiddleware"


@register()
def check_settings(**_: Any) -> list[CheckMessage]:
    """Load the settings at startup, so that an invalid value raises InvalidSetting immediately."""
    conf()
    return []


@register()
def check_middleware(**_: Any) -> list[CheckMessage]:
    """Warn about recommended middleware that is not installed."""
    warnings: list[CheckMessage] = []
    if HTMX_MIDDLEWARE not in settings.MIDDLEWARE:
        message = "The dashboard cannot detect htmx requests, so partial page updates do not work."
        warnings.append(CheckWarning(message, hint=f"Add {HTMX_MIDDLEWARE} to MIDDLEWARE.", id="deadletters.W001"))
    if not any("csp" in name.lower() for name in settings.MIDDLEWARE):
        hint = "Add csp.middleware.CSPMiddleware. The dashboard needs only the source 'self'."
        warnings.append(CheckWarning("No Content-Security-Policy is sent.", hint=hint, id="deadletters.W002"))
    return warnings
