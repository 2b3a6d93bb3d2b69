"""Build bar charts of failures over time, split by build, with a marker for each deploy.

A chart covers a *span*, such as the last 24 hours. If the user has not selected a span, `choose_span` picks one that
fits the recent failures.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from itertools import groupby, pairwise
from statistics import median
from typing import NamedTuple
from uuid import UUID

from django.db.models import BooleanField, Exists, Func, OuterRef, Q, QuerySet
from django.utils import timezone
from django.utils.translation import gettext, gettext_noop

from deadletters.base.display.charts import DAY, HOUR, MINUTE, Axis, BarChart, Mark, build_bar_chart
from deadletters.conf import conf
from deadletters.groups.queries import counts, sources
from deadletters.models import FailureGroup, Generation, GroupCount, GroupFingerprint, SourceCount
from queues.conf import UNVERSIONED

CHART_HEIGHT = 136
MAX_MARKS = 12
QUIET_DAY = timedelta(hours=25)
"""The gap without failures that ends a wave. It is over a day, so that a nightly job's failures form one wave."""
# True for a row whose source's tasks run in this Django project. The project's own builds have the `source` "".
_FOLLOWS_PROJECT = Func("source_table", function="deadletters_follows_project", output_field=BooleanField())


@dataclass(frozen=True, kw_only=True)
class Span:
    """A time range that users can select: `steps` bars, each covering `step`."""

    name: str
    label: str
    step: timedelta
    steps: int

    def axis(self, now: datetime) -> Axis:
        """Return the time axis whose last bar contains `now`.

        Daily bars start at midnight in the active time zone. Shorter bars are aligned in UTC, like the stored counts.
        """
        if self.step == DAY:
            last = timezone.localtime(now).replace(hour=0, minute=0, second=0, microsecond=0)
        else:
            last = timezone.localtime(_round_down(now, self.step))
        return Axis(start=last - (self.steps - 1) * self.step, step=self.step, steps=self.steps)


def _round_down(at: datetime, step: timedelta) -> datetime:
    return at.astimezone(UTC) - (at - datetime(1970, 1, 1, tzinfo=UTC)) % step


LAST_HOUR = Span(name="1h", label=gettext_noop("1 hour"), step=MINUTE, steps=60)
LAST_DAY = Span(name="24h", label=gettext_noop("24 hours"), step=15 * MINUTE, steps=96)
SPANS = (
    LAST_HOUR,
    Span(name="6h", label=gettext_noop("6 hours"), step=5 * MINUTE, steps=72),
    LAST_DAY,
    Span(name="7d", label=gettext_noop("7 days"), step=HOUR, steps=7 * 24),
    Span(name="30d", label=gettext_noop("30 days"), step=DAY, steps=30),
)


class Trend(NamedTuple):
    """A chart, its time range, and the ranges to choose from."""

    chart: BarChart
    span: Span
    spans: Sequence[Span] = SPANS


def choose_span(history: Sequence[counts.FailureCount], now: datetime) -> Span:
    """Choose a chart's time range: the shortest `Span` that shows the latest wave of failures from its start.

    A *wave* of failures starts after a gap of more than `QUIET_DAY` without any. If the last 24 hours have distinct
    peaks, earlier failures are ignored, because the wider bars of a longer span would merge the peaks.

    `history` must be sorted oldest first.
    """
    day = LAST_DAY.axis(now)
    times = [count.at for count in history if count.at <= now]
    if _has_distinct_peaks(history, day):
        times = [at for at in times if at >= day.start]
    if not times:
        return LAST_DAY
    wave_starts = (later for earlier, later in pairwise(times) if later - earlier > QUIET_DAY)
    since = max(wave_starts, default=times[0])
    return next((span for span in SPANS if span.axis(now).start <= since), SPANS[-1])


def _has_distinct_peaks(history: Sequence[counts.FailureCount], axis: Axis) -> bool:
    """Return True if a chart on `axis` would show several peaks, or one peak above a steady level of failures.

    A peak is a run of adjacent bars that are more than twice as high as the median bar.
    """
    bars = [0] * axis.steps
    for count in history:
        index = axis.offset(count.at) // axis.step
        if 0 <= index < axis.steps:
            bars[index] += count.failures
    usual_height = median(bars)
    high_flags = [bar > 2 * usual_height for bar in bars]
    peaks = [is_high for is_high, _adjacent_bars in groupby(high_flags)].count(True)
    # A median above zero is a steady level of failures, so one peak is enough.
    required_peaks = 1 if usual_height else 2
    return peaks >= required_peaks


def get_group_trend(group: FailureGroup, span_name: str, *, now: datetime, source: str | None = None) -> Trend:
    """Return the chart of one group's failures. If `span_name` is not in `SPANS`, a span is chosen automatically."""
    fingerprints = GroupFingerprint.objects.filter(group=group).values("fingerprint")
    group_counts = GroupCount.objects.filter(fingerprint__in=fingerprints)
    # Mark only the deploys that concern the sources of the group's letters.
    is_project_build = Q(Exists(group_counts.filter(_FOLLOWS_PROJECT)), source="")
    builds = sources.get_builds(source).filter(is_project_build | Q(source__in=group_counts.values("source_table")))
    span, history = _read_history(span_name, now, group.pk, source)
    return Trend(_build_chart(history, span.axis(now), builds), span)


def get_group_span(group: FailureGroup, *, now: datetime, source: str | None = None) -> Span:
    """Return the span that `get_group_trend` chooses automatically, without building the chart."""
    span, _history = _read_history("", now, group.pk, source)
    return span


def get_overall_trend(span_name: str, *, now: datetime, source: str | None = None) -> Trend:
    """Return the chart of all groups' failures. If `span_name` is not in `SPANS`, a span is chosen automatically."""
    span, history = _read_history(span_name, now, None, source)
    # If all letters come from other services, leave out this project's deploys, which cannot have caused the failures.
    # They stay if there are no letters at all. `SourceCount` has the number of letters of each source.
    has_own_letters = Exists(SourceCount.objects.filter(_FOLLOWS_PROJECT)) | ~Exists(SourceCount.objects.all())
    builds = sources.get_builds(source).filter(~Q(source="") | has_own_letters)
    return Trend(_build_chart(history, span.axis(now), builds), span)


def _read_history(
    span_name: str, now: datetime, group_id: UUID | None, source: str | None
) -> tuple[Span, Sequence[counts.FailureCount]]:
    """Return the span to show, and the failure counts for it: by minute for the last day, and by hour before that."""
    named = next((span for span in SPANS if span.name == span_name), None)
    since = (named or SPANS[-1]).axis(now).start
    minutes_since = max(since, _round_down(now - DAY, HOUR))
    history = counts.get_history(since=since, minutes_since=minutes_since, group_id=group_id, source=source)
    span = named or choose_span(history, now)
    axis = span.axis(now)
    midnights = [axis.at(day).astimezone(UTC) for day in range(axis.steps)] if span.step == DAY else []
    if splits := [at for at in midnights if at.minute and at < minutes_since]:  # In a time zone such as India's.
        history = counts.split_hours(history, splits, group_id=group_id, source=source)
    return span, history


def _build_chart(failure_counts: Sequence[counts.FailureCount], axis: Axis, builds: QuerySet[Generation]) -> BarChart:
    """Return a chart of `failure_counts`, with markers for the newest deploys. A `Generation` is one build."""
    buckets = [(at, generation or gettext("No build"), failures) for at, generation, failures in failure_counts]
    # A connector, such as the one for Celery, may report the same build as this project. Leave out the connector's
    # copy, so that one deploy gets one marker. Also leave out `UNVERSIONED`, the placeholder for an unnamed build.
    in_project = Exists(builds.filter(source="", build=OuterRef("build")))
    named_builds = builds.exclude(build=UNVERSIONED).exclude(in_project, source__in=list(conf().connectors))
    deploys = named_builds.filter(deployed_at__gte=axis.start).order_by("-deployed_at", "-first_seen_at")[:MAX_MARKS]
    marks = []
    for deploy in deploys:
        if deploy.deployed_at:
            marks.append(Mark(at=deploy.deployed_at, build=deploy.build, source=deploy.source))
    return build_bar_chart(buckets, axis, height=CHART_HEIGHT, marks=marks)
