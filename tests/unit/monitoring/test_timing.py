"""A stored schedule has the due times of Celery's own, and a readable description."""

from datetime import UTC, datetime, timedelta
from itertools import pairwise
from zoneinfo import ZoneInfo

import pytest
from celery import Celery, schedules

from deadletters.monitoring.schedules.timing import Timing

MINUTE = timedelta(minutes=1)


def get_timing(zone="UTC", **fields):
    app = Celery(set_as_current=False)
    app.conf.timezone = zone
    return Timing.from_schedule(schedules.crontab(app=app, **fields))


def list_sends(fields, zone, start, end):
    """Ask Celery's schedule each minute, as beat does."""
    app = Celery(set_as_current=False)
    app.conf.timezone = zone
    now = last_run_at = start
    crontab = schedules.crontab(app=app, nowfun=lambda: now.astimezone(ZoneInfo(zone)), **fields)
    while now < end:
        now += MINUTE
        if crontab.is_due(last_run_at.astimezone(ZoneInfo(zone))).is_due:
            last_run_at = now
            yield now


@pytest.mark.parametrize(
    ("zone", "start"),
    [
        ("America/New_York", datetime(2027, 3, 13, tzinfo=UTC)),
        ("America/New_York", datetime(2027, 11, 6, tzinfo=UTC)),
        ("Australia/Lord_Howe", datetime(2027, 4, 2, tzinfo=UTC)),  # The clocks go back by half an hour.
    ],
)
@pytest.mark.parametrize(
    "fields", [{"minute": "*/5"}, {"minute": 0}, {"minute": 30, "hour": 1}, {"minute": 30, "hour": 2}], ids=str
)
def test_no_time_is_due_before_beat_sends_it_when_the_clocks_change(zone, start, fields):
    timing = get_timing(zone, **fields)
    sends = list(list_sends(fields, zone, start, start + timedelta(days=3)))

    assert len(sends) >= 3
    for sent_at, next_sent_at in pairwise(sends):
        assert timing.get_due_time(sent_at) == next_sent_at
        for run_minutes in (1, 7, 50):  # A slow run can end in the repeated hour.
            assert timing.get_due_time(sent_at + run_minutes * MINUTE) >= next_sent_at


def test_due_time_of_an_earlier_day_stays_due():
    last_success_at = datetime(2026, 5, 4, 23, 1, tzinfo=UTC)

    assert get_timing(minute="0,30", hour=23).get_due_time(last_success_at) == last_success_at + 29 * MINUTE


def test_monthly_entry_skips_the_months_that_lack_its_day():
    timing = get_timing(minute=0, hour=4, day_of_month=31)

    assert timing.get_due_time(datetime(2027, 1, 31, 5, tzinfo=UTC)) == datetime(2027, 3, 31, 4, tzinfo=UTC)


@pytest.mark.parametrize(
    ("timing", "minutes"),
    [
        (Timing(seconds=5), 10),
        (Timing(seconds=1800), 30),
        (Timing(seconds=86_400), 60),
        (get_timing(minute="*/20"), 20),
        (get_timing(minute=0, hour=0, day_of_month=1), 60),
    ],
)
def test_grace_is_the_interval_between_ten_minutes_and_an_hour(timing, minutes):
    assert timing.get_grace(datetime(2027, 1, 1, tzinfo=UTC)) == minutes * MINUTE


@pytest.mark.parametrize(
    ("timing", "words"),
    [
        (Timing(seconds=300), "Every 5 min"),
        (get_timing(minute="*/15"), "Every 15 minutes (UTC)"),
        (
            get_timing("Europe/Oslo", minute=0, hour=6, day_of_week="mon-fri"),
            "At 06:00, Monday through Friday (Europe/Oslo)",
        ),
        (
            get_timing(minute=0, hour=6, day_of_week="mon", day_of_month="1-7"),
            "At 06:00, between day 1 and 7 of the month, only on Monday (UTC)",
        ),
        (
            get_timing(minute=0, hour=6, day_of_week="mon-fri", day_of_month="1"),
            "At 06:00, on day 1 of the month, Monday through Friday (UTC)",
        ),
        (Timing(starts_at="2027-01-05T07:00:00+01:00", is_one_off=True), "Once: 2027-01-05 06:00 UTC"),
    ],
)
def test_schedule_in_words(timing, words):
    assert timing.describe() == words


def test_subclass_and_crontab_with_its_own_clock_are_unknown():
    class Workdays(schedules.crontab):
        pass

    for schedule in (Workdays(minute=0), schedules.crontab(minute=0, nowfun=lambda: datetime.now(UTC)), object()):
        timing = Timing.from_schedule(schedule)
        assert not timing.is_known
        assert timing.get_due_time(datetime.now(UTC)) is None
