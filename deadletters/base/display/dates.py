"""Date and time formatting."""

from datetime import UTC, datetime, timedelta, tzinfo


def format_with_utc(value: datetime, zone: tzinfo | None, date_format: str = "%Y-%m-%d %H:%M") -> str:
    """Format a time in `zone`, followed by the UTC time if it differs: "08:30 (03:00 UTC)" or "03:00 UTC"."""
    local = value.astimezone(zone)
    if local.utcoffset() == timedelta():
        return f"{local:{date_format}} UTC"
    return f"{local:{date_format}} ({value.astimezone(UTC):%H:%M} UTC)"
