"""System checks for the dashboard."""

from typing import Any

from django.core.checks import CheckMessage, register

from deadletters.conf import conf
from deadletters.connectors.registry import get_connectors


@register()
def check_settings(**_: Any) -> list[CheckMessage]:
    """Load the settings at startup, so that an invalid value raises InvalidSetting immediately."""
    conf()
    get_connectors()
    return []
