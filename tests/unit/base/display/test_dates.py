"""Time zones in formatted dates and charts."""

from datetime import UTC, datetime
from zoneinfo import ZoneInfo

import pytest

from deadletters.base.display.charts import DAY, HOUR, Axis, build_bar_chart
from deadletters.base.display.dates import format_with_utc

KOLKATA, BERLIN = ZoneInfo("Asia/Kolkata"), ZoneInfo("Europe/Berlin")


@pytest.mark.parametrize(
    ("zone", "expected"),
    [
        (UTC, "2026-01-31 20:00 UTC"),
        (ZoneInfo("Europe/London"), "2026-01-31 20:00 UTC"),
        (KOLKATA, "2026-02-01 01:30 (20:00 UTC)"),
    ],
)
def test_format_includes_utc(zone, expected) -> None:
    assert format_with_utc(datetime(2026, 1, 31, 20, tzinfo=UTC), zone) == expected


def test_buckets_are_converted_to_axis_time_zone() -> None:
    start = datetime(2026, 1, 30, 19, tzinfo=UTC)
    axis = Axis(start=start.astimezone(KOLKATA), step=HOUR, steps=24)

    chart = build_bar_chart([(start + 2 * HOUR, "", 5)], axis, height=200)

    assert chart.summary == "5 in the last 24 h, at 02:30 (21:00 UTC)"
    assert [bar.total for bar in chart.bars][:4] == [0, 0, 5, 0]
    assert (chart.zone, chart.x_ticks[0].label) == ("IST", "00:30")


def test_daily_buckets_follow_daylight_saving_time() -> None:
    axis = Axis(start=datetime(2026, 3, 28, tzinfo=BERLIN), step=DAY, steps=3)
    late = [datetime(2026, 3, day, 23, 30, tzinfo=BERLIN).astimezone(UTC) for day in (28, 29, 30)]

    chart = build_bar_chart([(at, "", 1) for at in late], axis, height=200)

    assert [bar.total for bar in chart.bars] == [1, 1, 1]
    assert [tick.label for tick in chart.x_ticks] == ["03-28", "03-29", "03-30"]
