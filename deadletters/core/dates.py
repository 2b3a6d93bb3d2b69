"""Times as they are said in a zone."""

from datetime import UTC, datetime, timedelta, tzinfo


def format_with_utc(at: datetime, zone: tzinfo | None, shape: str = "%Y-%m-%d %H:%M") -> str:
    """Say a time in a zone, with UTC behind it: "08:30 (03:00 UTC)", or "03:00 UTC" where that is the same."""
    here = at.astimezone(zone)
    if here.utcoffset() == timedelta():
        return f"{here:{shape}} UTC"
    return f"{here:{shape}} ({at.astimezone(UTC):%H:%M} UTC)"
