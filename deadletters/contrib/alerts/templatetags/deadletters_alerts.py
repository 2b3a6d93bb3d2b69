from django import template

from deadletters.contrib.alerts.conf import alerts_conf

register = template.Library()


@register.simple_tag
def has_alert_channels() -> bool:
    return bool(alerts_conf().alert_channels)
