"""Charts of failures over time, by build, with a marker for each deploy."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

from django.utils import timezone
from django.utils.translation import gettext_noop

from deadletters.core.charts import DAY, HOUR, Axis, BarChart, Bucket, Mark, build_bar_chart
from deadletters.groups.queries import counts
from deadletters.models import FailureGroup, Generation

WIDTH, HEIGHT = 720, 180
MAX_MARKS = 12


@dataclass(frozen=True, kw_only=True)
class Span:
    """A time range that users can select: `steps` bars, each covering `step`."""

    name: str
    label: str
    step: timedelta
    steps: int

    def axis(self, now: datetime) -> Axis:
        """Return the axis that ends now. Hours align with the stored UTC counts, and days with the active zone."""
        hour = timezone.localtime(now.astimezone(UTC).replace(minute=0, second=0, microsecond=0))
        last = hour.replace(hour=0, minute=0) if self.step == DAY else hour
        return Axis(start=last - (self.steps - 1) * self.step, step=self.step, steps=self.steps)


SPANS: Mapping[str, Span] = {
    span.name: span
    for span in (
        Span(name="24h", label=gettext_noop("24 hours"), step=HOUR, steps=24),
        Span(name="7d", label=gettext_noop("7 days"), step=HOUR, steps=7 * 24),
        Span(name="30d", label=gettext_noop("30 days"), step=DAY, steps=30),
    )
}


def choose_span(name: str, last_seen_at: datetime, *, now: datetime) -> Span:
    """Return the named span, or else the shortest one that includes `last_seen_at`."""
    spans = list(SPANS.values())
    covering = (span for span in spans if span.axis(now).start <= last_seen_at)
    return SPANS.get(name) or next(covering, spans[-1])


def get_group_trend(group: FailureGroup, span: Span, *, now: datetime) -> BarChart:
    """Return the chart of one group."""
    axis = span.axis(now)
    return _build_chart(counts.get_hourly_counts([group.pk], axis.start)[group.pk], axis)


def get_overall_trend(span: Span, *, now: datetime) -> BarChart:
    """Return the chart of all groups combined."""
    axis = span.axis(now)
    return _build_chart(counts.get_hourly_totals(axis.start), axis)


def _build_chart(hourly_counts: Sequence[counts.HourlyCount], axis: Axis) -> BarChart:
    buckets = [Bucket(at=hour, counts={generation or "–": failures}) for hour, generation, failures in hourly_counts]
    deploys = Generation.objects.filter(first_seen_at__gte=axis.start).order_by("-first_seen_at")[:MAX_MARKS]
    marks = [Mark(at=deploy.first_seen_at, label=deploy.build) for deploy in deploys]
    return build_bar_chart(buckets, axis, width=WIDTH, height=HEIGHT, marks=marks)
