"""The time range at which a chart opens, and its deploy markers."""

from datetime import timedelta
from itertools import groupby

import pytest
from django.utils import timezone

from deadletters.groups import rollup
from deadletters.groups.queries.counts import FailureCount
from deadletters.groups.queries.trends import choose_span, get_group_trend, get_overall_trend
from deadletters.models import GroupMinute, RemoteSource
from tests.support.factories import NOON, create_build, create_letter
from tests.support.grouping import add_letter, create_group, get_letter_group

HOUR, DAY = 60, 24 * 60
THREE_OUTAGES = [start - minute for start in (170, 100, 20) for minute in range(10) for _ in range(3)]
LAST_NIGHT = range(10 * HOUR, 11 * HOUR)
NIGHTLY = range(10 * HOUR, 21 * DAY, DAY)
STEADY = range(0, 21 * DAY, 5)


@pytest.mark.parametrize(
    ("minutes_ago", "expected"),
    [
        pytest.param([], "24h", id="no failures"),
        pytest.param([5, 20 * DAY], "1h", id="a new outage after quiet weeks"),
        pytest.param(THREE_OUTAGES, "6h", id="three outages"),
        pytest.param([*THREE_OUTAGES, 26 * HOUR], "6h", id="three outages and one yesterday"),
        pytest.param([*THREE_OUTAGES, *NIGHTLY], "24h", id="three outages and nightly ones"),
        pytest.param([*THREE_OUTAGES, *STEADY], "24h", id="three outages among steady failures"),
        pytest.param(LAST_NIGHT, "24h", id="last night"),
        pytest.param(NIGHTLY[:5], "7d", id="five nights"),
        pytest.param(NIGHTLY, "30d", id="three weeks of nights"),
        pytest.param(STEADY, "30d", id="three weeks"),
        pytest.param(range(2 * DAY, 23 * DAY, HOUR), "30d", id="three weeks that have ended"),
    ],
)
def test_chart_opens_at_the_range_of_its_failures(minutes_ago, expected):
    history = sorted(FailureCount(NOON - timedelta(minutes=minutes), "build-1", 1) for minutes in minutes_ago)

    assert choose_span(history, NOON).name == expected


@pytest.mark.django_db
@pytest.mark.parametrize("span", ["", "24h"])
def test_three_outages_within_three_hours_are_apart_in_every_chart(span):
    group, now = create_group(), timezone.now()
    create_group()
    add_letter(group, dead_lettered_at=now - timedelta(minutes=120))
    rollup.roll_up()
    add_letter(group, dead_lettered_at=now - timedelta(minutes=60))  # Not rolled up yet.

    of_group, overall = get_group_trend(group, span, now=now).chart, get_overall_trend(span, now=now).chart

    assert (of_group.total, overall.total) == (3, 4)
    for chart in (of_group, overall):
        assert sum(has_failures for has_failures, _bars in groupby(bar.total > 0 for bar in chart.bars)) == 3


@pytest.mark.django_db
def test_each_failure_counts_once_where_minutes_turn_into_hours():
    now = timezone.now()
    for minutes in range(23 * HOUR, 26 * HOUR, 20):
        create_letter(dead_lettered_at=now - timedelta(minutes=minutes))
    rollup.roll_up()
    rollup.cleanup()

    assert get_overall_trend("7d", now=now).chart.total == 9


@pytest.mark.django_db
def test_old_counts_by_minute_are_deleted():
    create_group()
    GroupMinute.objects.update(minute=timezone.now() - timedelta(hours=26))

    rollup.cleanup()

    assert not GroupMinute.objects.exists()


@pytest.mark.django_db
def test_only_named_builds_are_marked_as_deploys():
    for build in ("unversioned", "b-2"):
        create_build(service="shop", build=build)

    chart = get_overall_trend("1h", now=timezone.now()).chart

    assert [mark.label.partition(",")[0] for mark in chart.marks] == ["b-2"]


@pytest.mark.django_db
def test_dashboards_own_build_is_not_marked_among_the_failures_of_other_services():
    create_build(service="dashboard", build="b-2")
    RemoteSource.objects.create(name="billing")
    create_letter(source_table="billing")
    rollup.roll_up()

    assert not get_overall_trend("1h", now=timezone.now()).chart.marks


@pytest.mark.django_db
@pytest.mark.parametrize("zone", ["Asia/Kolkata", "Asia/Kathmandu", "America/St_Johns", "Europe/Berlin"])
def test_daily_bars_change_at_local_midnight(zone):
    with timezone.override(zone):
        today = timezone.localtime().replace(hour=0, minute=0, second=0, microsecond=0)
        midnight = today - timedelta(days=3)
        for minutes in (-10, 5, 10):
            letter = create_letter(dead_lettered_at=midnight + timedelta(minutes=minutes))
        rollup.roll_up()
        now = today + timedelta(minutes=5)

        for trend in (get_overall_trend("30d", now=now), get_group_trend(get_letter_group(letter), "30d", now=now)):
            assert trend.chart.bars[-1].at == today
            assert [bar.total for bar in trend.chart.bars[-5:]] == [1, 2, 0, 0, 0]
