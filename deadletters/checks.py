"""System checks for the dashboard."""

from typing import Any

from django.core.checks import CheckMessage, register

from deadletters.conf import conf


@register()
def check_settings(**_: Any) -> list[CheckMessage]:
    """Load the settings at startup, so that an invalid value raises InvalidSetting immediately."""
    conf()
    return []
