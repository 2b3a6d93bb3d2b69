"""The keys of the `DEADLETTERS` setting that belong to the alerts, with defaults and validation."""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import cache
from importlib.util import find_spec
from typing import Any

from django.core.signals import setting_changed

from deadletters.conf import check_base_url, check_seconds, conf, get_app_settings
from queues.core.exceptions import InvalidSetting
from queues.masking.text import MASK

MAX_INCIDENT_QUIET_SECONDS = 24 * 3600


@dataclass(frozen=True, kw_only=True)
class AlertsConf:
    alert_channels: Mapping[str, str] = field(default_factory=dict, repr=False)
    """Apprise URLs by name. Alert rules refer to the names."""

    incident_quiet_seconds: float = 3600
    """How long a failure group must go without failures before its next failure starts a new incident."""

    def __post_init__(self) -> None:
        channels = self.alert_channels
        if not isinstance(channels, Mapping) or not all(
            re.fullmatch(r"[\w.-]{1,100}", str(name)) and isinstance(url, str) and "://" in url
            for name, url in channels.items()
        ):
            raise InvalidSetting("ALERT_CHANNELS", MASK, "a mapping of names, such as on-call, to Apprise URLs")
        if channels and not find_spec("apprise"):
            raise InvalidSetting("ALERT_CHANNELS", list(channels), "empty unless the alerts extra is installed")
        if channels:  # Notifications contain links.
            check_base_url(conf().base_url)
        check_seconds("INCIDENT_QUIET_SECONDS", self.incident_quiet_seconds, MAX_INCIDENT_QUIET_SECONDS)


@cache
def alerts_conf() -> AlertsConf:
    """Return the current settings. Raises InvalidSetting for an invalid value."""
    return AlertsConf(**get_app_settings("deadletters.contrib.alerts"))


def _clear_cache(*, setting: str, **_: Any) -> None:
    if setting == "DEADLETTERS":
        alerts_conf.cache_clear()


setting_changed.connect(_clear_cache)
