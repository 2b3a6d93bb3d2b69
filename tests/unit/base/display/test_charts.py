"""Bar chart layout."""

import re
from datetime import UTC, datetime, timedelta, timezone
from math import isfinite

import pytest
from hypothesis import given
from hypothesis import strategies as st

from deadletters.base.display.charts import (
    DAY,
    HOUR,
    MARGIN_BOTTOM,
    MARGIN_TOP,
    MAX_SERIES,
    OTHERS,
    Axis,
    BarChart,
    Bucket,
    Mark,
    build_bar_chart,
)

MIDNIGHT = datetime(2026, 1, 31, tzinfo=UTC)
TODAY = Axis(start=MIDNIGHT, step=HOUR, steps=24)
NUMBER = re.compile(r"-?\d+(\.\d+)?")
COUNTS = st.integers(0, 10**18) | st.integers(0, 5)


def make_chart(*counts: dict[str, int], axis: Axis = TODAY, marks: tuple[Mark, ...] = ()) -> BarChart:
    """Build a chart with one bucket per interval."""
    buckets = [(axis.at(index), *item) for index, step_counts in enumerate(counts) for item in step_counts.items()]
    return build_bar_chart(buckets, axis, height=200, marks=marks)


def test_bar_adds_up_the_series_of_its_interval() -> None:
    chart = make_chart({"a": 30}, {}, {"a": 10, "b": 30})

    third = chart.bars[2]
    assert (third.x, third.width, third.y, third.height) == ("8.33", "3.47", "4", "178")
    assert third.counts == [("a", 10), ("b", 30)]
    assert third.label == "02:00 UTC: 40 (a 10, b 30)"
    assert chart.bars[0].label == "00:00 UTC: 30"
    assert (chart.bars[1].total, chart.bars[1].counts) == (0, [])
    assert len(chart.bars) == 24


def test_only_bars_that_end_before_the_newest_deploy_precede_it() -> None:
    marks = (Mark(at=MIDNIGHT + 2.5 * HOUR, build="b"), Mark(at=MIDNIGHT + HOUR, build="a"))

    assert [bar.precedes_deploy for bar in make_chart(marks=marks).bars[:4]] == [True, True, False, False]
    assert not any(bar.precedes_deploy for bar in make_chart().bars)


def test_labels_use_axis_time_zone() -> None:
    india = MIDNIGHT.astimezone(timezone(timedelta(hours=5, minutes=30)))
    chart = make_chart({"a": 1}, axis=Axis(start=india, step=HOUR, steps=24), marks=(Mark(at=india, build="g1"),))

    assert chart.summary == "1 in the last 24 h, at 05:30 (00:00 UTC)"
    assert chart.x_ticks[0].label == "06:30"
    assert chart.marks[0].label == "g1, 2026-01-31 05:30 (00:00 UTC)"


def test_data_outside_the_axis_is_ignored() -> None:
    late, early = MIDNIGHT + 24 * HOUR, MIDNIGHT - timedelta(microseconds=1)
    times = [early, MIDNIGHT, MIDNIGHT + timedelta(minutes=59), late]
    chart = build_bar_chart(
        [(at, *item) for at in times for item in (("a", 1), ("b", -5))],
        TODAY,
        height=200,
        marks=[Mark(at=at, build="g") for at in times],
    )

    assert (chart.total, chart.bars[0].counts) == (2, [("a", 2)])
    assert [mark.position for mark in chart.marks] == ["0", "4.1"]


def test_marks_are_positioned_and_sorted() -> None:
    noon = MIDNIGHT + 12 * HOUR
    chart = make_chart(marks=(Mark(at=noon, build="a"), Mark(at=MIDNIGHT, build="b")))

    assert [(mark.position, mark.label) for mark in chart.marks] == [
        ("0", "b, 2026-01-31 00:00 UTC"),
        ("50", "a, 2026-01-31 12:00 UTC"),
    ]


def test_smallest_series_are_merged() -> None:
    counts = {f"g{number}": 100 - number for number in range(MAX_SERIES + 3)}
    chart = make_chart({"late": 0, **counts}, {"g0": 1, "g7": 1})

    assert [name for name, _count in chart.bars[0].counts] == ["g0", "g1", "g2", "g3", "g4", OTHERS]
    assert [count for _name, count in chart.bars[0].counts] == [100, 99, 98, 97, 96, 95 + 94 + 93]
    assert chart.bars[1].label == "01:00 UTC: 2 (g0 1, others 1)"


@pytest.mark.parametrize(
    ("peak", "labels"),
    [
        (0, ["0", "1"]),
        (1, ["0", "1"]),
        (4, ["0", "1", "2", "3", "4"]),
        (5, ["0", "2", "4", "6"]),
        (120, ["0", "50", "100", "150"]),
        (8000, ["0", "2,000", "4,000", "6,000", "8,000"]),
        (25_000, ["0", "10k", "20k", "30k"]),
        (1_900_000, ["0", "500k", "1M", "1.5M", "2M"]),
    ],
)
def test_y_ticks_are_round_and_cover_the_peak(peak: int, labels: list[str]) -> None:
    chart = make_chart({"a": peak})

    assert [tick.label for tick in chart.y_ticks] == labels
    assert chart.y_ticks[0].position == chart.bottom == str(200 - MARGIN_BOTTOM)
    assert chart.y_ticks[-1].position == chart.top == str(MARGIN_TOP)


@pytest.mark.parametrize(
    ("axis", "labels"),
    [
        (TODAY, ["00:00", "06:00", "12:00", "18:00"]),
        (Axis(start=MIDNIGHT + 22 * HOUR, step=HOUR, steps=3), ["22:00", "23:00", "00:00"]),
        (Axis(start=MIDNIGHT + 5 * HOUR, step=HOUR, steps=96), ["02-01", "02-02", "02-03", "02-04"]),
        (Axis(start=MIDNIGHT, step=DAY, steps=3), ["01-31", "02-01", "02-02"]),
        (Axis(start=MIDNIGHT, step=7 * DAY, steps=4), ["01-31", "02-07", "02-14", "02-21"]),
        (Axis(start=MIDNIGHT, step=timedelta(minutes=7), steps=30), []),
    ],
)
def test_x_ticks_are_at_round_times(axis: Axis, labels: list[str]) -> None:
    actual = [tick.label for tick in make_chart(axis=axis).x_ticks]

    assert actual[: len(labels)] == labels
    assert len(actual) <= 8


def test_small_count_stays_visible() -> None:
    chart = make_chart({"a": 1}, {"a": 5_000_000})

    assert chart.bars[0].height == "1"


BUCKETS = st.lists(
    st.tuples(
        st.datetimes(datetime(2026, 1, 30), datetime(2026, 2, 3), timezones=st.just(UTC)),  # noqa: DTZ001 - zone added
        st.text(max_size=3),
        COUNTS,
    ),
    max_size=160,
)


@given(BUCKETS, st.sampled_from([timedelta(minutes=1), HOUR, DAY]), st.integers(0, 300))
def test_coordinates_stay_within_bounds(buckets: list[Bucket], step: timedelta, steps: int) -> None:
    chart = build_bar_chart(buckets, Axis(start=MIDNIGHT, step=step, steps=steps), height=120)

    for bar in chart.bars:
        assert 0 <= float(bar.x) <= float(bar.x) + float(bar.width) <= 100.02
        assert sum(count for _name, count in bar.counts) == bar.total
        assert len(bar.counts) <= MAX_SERIES + 1
        assert NUMBER.fullmatch(bar.y)
        assert NUMBER.fullmatch(bar.height)
        assert MARGIN_TOP - 0.02 <= float(bar.y) <= float(bar.y) + float(bar.height) <= 120 - MARGIN_BOTTOM + 0.02
    assert all(isfinite(float(tick.position)) for tick in (*chart.y_ticks, *chart.x_ticks))
    assert chart.total == sum(bar.total for bar in chart.bars)
