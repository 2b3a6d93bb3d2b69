"""Layout of the small hourly bar charts shown in table rows."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime

from django.utils.translation import gettext as _

from deadletters.core.charts import HOUR, Axis, get_series_label, limit_series, summarize

MAX_BUILDS = 4
"""The number of builds shown separately. The rest share one colour."""

# In SVG units.
BAR_GAP = 1
MIN_SEGMENT_HEIGHT = 1.5


@dataclass(frozen=True, kw_only=True)
class Layer:
    """All bar segments of one build, as a single SVG path. `index` selects the colour."""

    build: str
    index: int
    count: int
    path: str


@dataclass(frozen=True, kw_only=True)
class Sparkline:
    """Stacked bars without axes. `summary` is the text alternative."""

    width: int
    height: int
    layers: Sequence[Layer]
    total: int
    summary: str


def build_sparkline(hours: Sequence[Mapping[str, int]], *, width: int, height: int, ends_at: datetime) -> Sparkline:
    """Lay out one bar per hour.

    Args:
        hours: Counts by build for each hour, oldest first.
        width: The width in SVG units.
        height: The height in SVG units.
        ends_at: The start of the last hour, in the time zone to use for the summary.
    """
    builds, counts = limit_series(hours, MAX_BUILDS)
    totals = [hour_counts.total() for hour_counts in counts]
    peak = max(totals, default=0)
    spacing = width / max(len(hours), 1)
    bar_width = f"{spacing - BAR_GAP:.1f}"
    tops = [float(height)] * len(hours)
    layers = []
    for index, build in enumerate(builds):
        path, build_total = "", 0
        for hour, hour_counts in enumerate(counts):
            if count := hour_counts.get(build):
                segment_height = max(count / peak * height, MIN_SEGMENT_HEIGHT)
                tops[hour] = max(tops[hour] - segment_height, 0)
                path += f"M{hour * spacing:.1f} {tops[hour]:.1f}h{bar_width}v{segment_height:.1f}h-{bar_width}z"
                build_total += count
        layers.append(Layer(build=build, index=index, count=build_total, path=path))

    summary = summarize(totals, Axis(start=ends_at - (len(hours) - 1) * HOUR, step=HOUR, steps=len(hours)))
    if len(layers) > 1:
        breakdown = ", ".join(f"{get_series_label(layer.build)} {layer.count:,}" for layer in layers)
        summary = _("%(summary)s; on %(builds)s") % {"summary": summary, "builds": breakdown}
    return Sparkline(width=width, height=height, layers=layers, total=sum(totals), summary=summary)
