"""The time zone of who looks. Script says which it is, in a cookie; without script it is UTC."""

from datetime import UTC, tzinfo
from functools import lru_cache
from zoneinfo import ZoneInfo, available_timezones

from django.http import HttpRequest

COOKIE = "deadletters_zone"
FIELD = "zone"
"""What a form says that its times are in: the zone may be another one by the time it is sent."""


def zone_of(request: HttpRequest) -> tzinfo:
    """Return the zone in which a request writes and reads times; one that is not known is UTC."""
    name = request.POST.get(FIELD) or request.COOKIES.get(COOKIE, "")
    return ZoneInfo(name) if name in _known() else UTC


@lru_cache(maxsize=1)
def _known() -> frozenset[str]:
    return frozenset(available_timezones())
