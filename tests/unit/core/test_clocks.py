"""Times as they are said in a zone."""

from datetime import UTC, datetime
from zoneinfo import ZoneInfo

import pytest

from deadletters.core.charts import DAY, HOUR, Axis, Bucket, bars
from deadletters.core.dates import format_with_utc

KOLKATA, BERLIN = ZoneInfo("Asia/Kolkata"), ZoneInfo("Europe/Berlin")


@pytest.mark.parametrize(
    ("zone", "words"),
    [
        (UTC, "2026-01-31 20:00 UTC"),
        (ZoneInfo("Europe/London"), "2026-01-31 20:00 UTC"),
        (KOLKATA, "2026-02-01 01:30 (20:00 UTC)"),
    ],
)
def test_utc_is_told_with_every_time(zone, words) -> None:
    assert format_with_utc(datetime(2026, 1, 31, 20, tzinfo=UTC), zone) == words


def test_a_chart_is_in_the_zone_of_its_axis() -> None:
    start = datetime(2026, 1, 30, 19, tzinfo=UTC)
    axis = Axis(start=start.astimezone(KOLKATA), step=HOUR, steps=24)

    drawn = bars([Bucket(at=start + 2 * HOUR, counts={"": 5})], axis, width=640, height=200)

    assert drawn.summary == "peak 5 at 02:30 (21:00 UTC), 5 in 24 h"
    assert [bar.total for bar in drawn.bars][:4] == [0, 0, 5, 0]
    assert (drawn.zone, drawn.x_ticks[0].label) == ("IST", "00:30")


def test_a_day_is_that_of_the_zone_also_when_its_clocks_change() -> None:
    axis = Axis(start=datetime(2026, 3, 28, tzinfo=BERLIN), step=DAY, steps=3)
    late = [datetime(2026, 3, day, 23, 30, tzinfo=BERLIN).astimezone(UTC) for day in (28, 29, 30)]

    drawn = bars([Bucket(at=at, counts={"": 1}) for at in late], axis, width=640, height=200)

    assert [bar.total for bar in drawn.bars] == [1, 1, 1]
    assert [tick.label for tick in drawn.x_ticks] == ["03-28", "03-29", "03-30"]
