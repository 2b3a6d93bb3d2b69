"""System checks for the alerts."""

from typing import Any

from django.core import checks
from django.core.checks import CheckMessage, register

from deadletters.contrib.alerts.channels import is_valid_url
from deadletters.contrib.alerts.conf import alerts_conf


@register()
def check_alert_channels(**_: Any) -> list[CheckMessage]:
    """Check the Apprise URLs in ALERT_CHANNELS. An error names only the channel, because URLs contain credentials."""
    hint = "Compare its scheme and parts with the service's page in the Apprise documentation."
    return [
        checks.Error(f"The alert channel {name!r} has an invalid Apprise URL.", hint=hint, id="deadletters.E006")
        for name, url in alerts_conf().alert_channels.items()
        if not is_valid_url(url)
    ]
