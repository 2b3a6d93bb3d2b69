"""Describe a beat entry's schedule in a form that can be stored, compared and put into words."""

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from typing import Self
from zoneinfo import ZoneInfo

from celery import schedules
from cron_descriptor import DescriptionTypeEnum, ExpressionDescriptor, Options
from django.utils.translation import gettext as _

from deadletters.recovery.progress import format_exact_duration

MIN_GRACE = timedelta(minutes=10)
MAX_GRACE = timedelta(hours=1)
MIN_POSTPONEMENT = timedelta(hours=1)
MAX_POSTPONEMENT = timedelta(days=1)


@dataclass(frozen=True, kw_only=True)
class Timing:
    """When beat sends an entry. Without `seconds`, `crontab` or `is_one_off`, its due times are unknown.

    Attributes:
        seconds: A fixed interval.
        crontab: The five fields of a crontab, which follows the clock of `zone`.
        starts_at: Beat sends nothing before this ISO 8601 time. A one-off without another schedule is due at it.
        other: The name of a schedule whose times we cannot predict.
        countdown: The seconds for which each run waits before it may start.
    """

    seconds: float | None = None
    crontab: str = ""
    zone: str = ""
    starts_at: str = ""
    is_one_off: bool = False
    other: str = ""
    countdown: float = 0

    @classmethod
    def from_schedule(cls, schedule: schedules.BaseSchedule) -> Self:
        """Convert one of Celery's schedules. A subclass is unknown, because it may skip some of its times."""
        if type(schedule) is schedules.schedule:
            return cls(seconds=schedule.seconds)
        # A crontab's `nowfun` can be any clock, so its times are unknown too.
        if type(schedule) is schedules.crontab and not schedule.nowfun:
            return cls(crontab=_format_crontab(schedule), zone=getattr(schedule.tz, "key", "") or str(schedule.tz))
        return cls(other=type(schedule).__name__)

    @property
    def is_known(self) -> bool:
        if self.crontab:
            return _load_crontab(self.crontab, self.zone) is not None
        return not self.other

    def get_due_time(self, after: datetime) -> datetime | None:
        """Return the first time after `after` at which beat sends the entry, if it has last sent it at `after`."""
        start = datetime.fromisoformat(self.starts_at) if self.starts_at else after
        try:
            if self.seconds is not None:
                return max(start, after + timedelta(seconds=self.seconds))
            if self.crontab and (crontab := _load_crontab(self.crontab, self.zone)):
                return _get_next_match(crontab, max(start, after))
        except OverflowError, ValueError:  # After the year 9999, which some projects use for "never".
            return None
        return start if start > after and not self.other else None

    def get_next_send(self, after: datetime, last_sent_at: datetime | None) -> datetime | None:
        """Return the first due time after `after`. An interval counts from beat's last send, if that is known."""
        due_at = self.get_due_time(after)
        if self.seconds is None or due_at is None:
            return due_at
        if last_sent_at is None:  # Beat sends a row that has never run at its start time.
            start = datetime.fromisoformat(self.starts_at) if self.starts_at else after
            return start if start > after else due_at
        if last_sent_at > after:
            return min(due_at, last_sent_at)
        following_at = self.get_due_time(last_sent_at)
        return following_at if following_at and following_at > after else due_at

    def get_grace(self, due_at: datetime) -> timedelta:
        return min(max(self._get_interval(due_at), MIN_GRACE), MAX_GRACE) + timedelta(seconds=self.countdown)

    def get_postponement(self, due_at: datetime) -> timedelta:
        """Return the time that replaces the grace while a run is running or retrying."""
        postponement = min(max(self._get_interval(due_at), MIN_POSTPONEMENT), MAX_POSTPONEMENT)
        return postponement + timedelta(seconds=self.countdown)

    def _get_interval(self, due_at: datetime) -> timedelta:
        following_at = self.get_due_time(due_at)
        return following_at - due_at if following_at else timedelta.max

    def describe(self) -> str:
        """Return words such as "Every 5 min" or "At 06:00 (Europe/Oslo)"."""
        if self.seconds is not None:
            words = _("Every %(interval)s") % {"interval": format_exact_duration(max(round(self.seconds), 1))}
        elif self.crontab:
            words = f"{_describe_crontab(self.crontab) if self.is_known else self.crontab} ({self.zone})"
        elif self.other:
            words = self.other
        else:
            words = f"{datetime.fromisoformat(self.starts_at).astimezone(UTC):%Y-%m-%d %H:%M} UTC"
        return _("Once: %(schedule)s") % {"schedule": words} if self.is_one_off else words


@lru_cache(maxsize=2_000)
def parse_crontab(minute: str, hour: str, day_of_month: str, month_of_year: str, day_of_week: str) -> str:
    """Return the value of `Timing.crontab` for fields in Celery's syntax, or "" if they are invalid."""
    try:
        return _format_crontab(schedules.crontab(minute, hour, day_of_week, day_of_month, month_of_year))
    except ValueError, schedules.ParseException:
        return ""


def _format_crontab(crontab: schedules.crontab) -> str:
    fields = [
        (crontab.minute, range(60)),
        (crontab.hour, range(24)),
        (crontab.day_of_month, range(1, 32)),
        (crontab.month_of_year, range(1, 13)),
        (crontab.day_of_week, range(7)),
    ]
    return " ".join(_format_field(sorted(values), every_value) for values, every_value in fields)


def _format_field(values: list[int], every_value: range) -> str:
    if values == list(every_value):
        return "*"
    if len(values) > 2:
        step = values[1] - values[0]
        if values == list(every_value[::step]) and len(every_value) % step == 0:
            return f"*/{step}"
        if values[-1] - values[0] == len(values) - 1:
            return f"{values[0]}-{values[-1]}"
    return ",".join(map(str, values))


@lru_cache(maxsize=2_000)
def _load_crontab(expression: str, zone: str) -> schedules.crontab | None:
    """Return Celery's schedule, or None if the zone is unknown or the crontab never matches, such as on 30 February."""
    minute, hour, day_of_month, month_of_year, day_of_week = expression.split(" ")
    try:
        crontab = schedules.crontab(minute, hour, day_of_week, day_of_month, month_of_year)
        crontab.tz = ZoneInfo(zone)
        _get_next_match(crontab, datetime.now(UTC))
    except ValueError, KeyError, RuntimeError, schedules.ParseException:
        return None
    return crontab


def _get_next_match(crontab: schedules.crontab, after: datetime) -> datetime:
    """Return a crontab's next time. Beat sends nothing while an hour is repeated, so skip the times in such an hour."""
    local = after.astimezone(crontab.tz)
    while True:  # At most once for each minute of the repeated hour.
        # Unlike `remaining_estimate`, the delta does not depend on the current time and its UTC offset.
        _start, delta, _now = crontab.remaining_delta(local)
        match: datetime = (local + delta).astimezone(UTC)
        if match > after:
            return match
        local += delta


@lru_cache(maxsize=2_000)
def _describe_crontab(expression: str) -> str:
    options = Options()
    options.locale_code = "en_US"  # The default is the server's locale.
    options.use_24hour_time_format = True
    # cron-descriptor 2 joins the two day fields with "or", but in Celery both must match. So describe them apart.
    other_fields, _space, day_of_week = expression.rpartition(" ")
    words = ExpressionDescriptor(f"{other_fields} *", options).get_description()
    weekdays = ExpressionDescriptor(f"* * * * {day_of_week}", options).get_description(DescriptionTypeEnum.DAYOFWEEK)
    return f"{words}{weekdays}"
