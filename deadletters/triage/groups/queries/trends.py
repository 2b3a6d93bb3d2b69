"""Charts of failures over time, by build, with a marker for each deploy."""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

from django.db.models import BooleanField, Exists, Func, OuterRef, Q, QuerySet
from django.utils import timezone
from django.utils.translation import gettext_noop

from deadletters.base.display.charts import DAY, HOUR, MINUTE, Axis, BarChart, Mark, build_bar_chart
from deadletters.conf import conf
from deadletters.models import FailureGroup, Generation, GroupCount, GroupFingerprint
from deadletters.triage.groups.queries import counts, sources
from queues.conf import UNVERSIONED

HEIGHT = 150
MAX_MARKS = 12


@dataclass(frozen=True, kw_only=True)
class Span:
    """A time range that users can select: `steps` bars, each covering `step`."""

    name: str
    label: str
    step: timedelta
    steps: int

    def axis(self, now: datetime) -> Axis:
        """Return the axis that ends now. Days align with the active time zone, shorter steps with the UTC counters."""
        last = now.astimezone(UTC).replace(second=0, microsecond=0)
        if self.step != MINUTE:
            last = last.replace(minute=0)
        last = timezone.localtime(last)
        if self.step == DAY:
            last = last.replace(hour=0, minute=0)
        return Axis(start=last - (self.steps - 1) * self.step, step=self.step, steps=self.steps)


LAST_HOUR = Span(name="1h", label=gettext_noop("1 hour"), step=MINUTE, steps=60)
GROUP_SPANS = (
    Span(name="24h", label=gettext_noop("24 hours"), step=HOUR, steps=24),
    Span(name="7d", label=gettext_noop("7 days"), step=HOUR, steps=7 * 24),
    Span(name="30d", label=gettext_noop("30 days"), step=DAY, steps=30),
)
OVERALL_SPANS = (LAST_HOUR, *GROUP_SPANS)
"""Counts by minute are stored only for all groups combined."""


def choose_span(spans: Sequence[Span], name: str, last_seen_at: datetime, *, now: datetime) -> Span:
    """Return the named span, or else the shortest one that includes `last_seen_at`."""
    named = [span for span in spans if span.name == name]
    covering = [span for span in spans if span.axis(now).start <= last_seen_at]
    return (named or covering or spans[-1:])[0]


def get_group_trend(group: FailureGroup, span: Span, *, now: datetime, source: str | None = None) -> BarChart:
    """Return the chart of one group, for one of `GROUP_SPANS`."""
    axis = span.axis(now)
    fingerprints = GroupFingerprint.objects.filter(group=group).values("fingerprint")
    group_counts = GroupCount.objects.filter(fingerprint__in=fingerprints)
    follows_project = Func("source_table", function="deadletters_follows_project", output_field=BooleanField())
    is_project_build = Q(Exists(group_counts.filter(follows_project)), source="")
    builds = sources.get_builds(source).filter(is_project_build | Q(source__in=group_counts.values("source_table")))
    return _build_chart(counts.get_hourly_counts([group.pk], axis.start, source)[group.pk], axis, builds)


def get_overall_trend(span: Span, *, now: datetime, source: str | None = None) -> BarChart:
    """Return the chart of all groups combined."""
    axis = span.axis(now)
    totals = counts.get_totals("minute" if span.step == MINUTE else "hour", axis.start, source)
    return _build_chart(totals, axis, sources.get_builds(source))


def _build_chart(failure_counts: Sequence[counts.FailureCount], axis: Axis, builds: QuerySet[Generation]) -> BarChart:
    buckets = [(at, generation or "–", failures) for at, generation, failures in failure_counts]
    # A connector, such as the one for Celery, may run this project's builds. One deploy gets one marker.
    in_project = Exists(builds.filter(source="", build=OuterRef("build")))
    named_builds = builds.exclude(build=UNVERSIONED).exclude(in_project, source__in=list(conf().connectors))
    deploys = named_builds.filter(deployed_at__gte=axis.start).order_by("-deployed_at", "-first_seen_at")[:MAX_MARKS]
    marks = [
        Mark(at=deploy.deployed_at, label=f"{deploy.build} ({deploy.source})" if deploy.source else deploy.build)
        for deploy in deploys
        if deploy.deployed_at
    ]
    return build_bar_chart(buckets, axis, height=HEIGHT, marks=marks)
