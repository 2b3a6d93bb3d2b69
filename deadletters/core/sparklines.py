"""The geometry of a small chart of deaths by hour, split by build, that the server draws."""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from functools import lru_cache

from django.utils.translation import gettext as _

from deadletters.core.charts import HOUR, OTHERS, Axis, series_name, summary_of

MAX_BUILDS = 4
"""Builds of one chart that are told apart; the smaller ones are one more, OTHERS."""
GAP = 1
"""Units between two bars."""


@dataclass(frozen=True, kw_only=True)
class Layer:
    """One build's parts of the bars, as the path of an SVG; `index` picks its colour."""

    build: str
    index: int
    count: int
    path: str


@dataclass(frozen=True, kw_only=True)
class Sparkline:
    """Stacked bars without axes, `width` x `height` units. `summary`: the text alternative."""

    width: int
    height: int
    layers: Sequence[Layer]
    total: int
    summary: str


def build_sparkline(hours: Sequence[Mapping[str, int]], *, width: int, height: int, ends_at: datetime) -> Sparkline:
    """Draw counts by build, one for each hour, the last of which begins at `ends_at`."""
    # A page of groups has seventy of these, most of one build in a few hours: what is empty is not looked at again.
    counted = {place: counts for place, counts in enumerate(hours) if counts}
    totals = [0] * len(hours)
    for place, counts in counted.items():
        totals[place] = sum([number for number in counts.values() if number > 0])
    names = _names(counted.values())
    if OTHERS in names:
        counted = {place: _folded(counts, names) for place, counts in counted.items()}
    bar = width / max(len(hours), 1)
    layers = _layers(counted, names, bar=bar, height=height, peak=max(totals, default=0))
    said = summary_of(totals, Axis(start=ends_at - (len(hours) - 1) * HOUR, step=HOUR, steps=len(hours)))
    builds = ", ".join(f"{series_name(layer.build)} {layer.count:,}" for layer in layers)
    summary = _("%(said)s; on %(builds)s") % {"said": said, "builds": builds} if len(layers) > 1 else said
    return Sparkline(width=width, height=height, layers=layers, total=sum(totals), summary=summary)


def _names(hours: Iterable[Mapping[str, int]]) -> Sequence[str]:
    """Return the builds that are told apart, in the order of their first appearance."""
    totals: dict[str, int] = {}
    for counts in hours:
        for name, number in counts.items():
            totals[name] = totals.get(name, 0) + number
    if len(totals) <= MAX_BUILDS:
        return [name for name, number in totals.items() if number > 0]
    largest = {name for name, _ in Counter(totals).most_common(MAX_BUILDS)}
    return [*(name for name, number in totals.items() if number > 0 and name in largest), OTHERS]


def _folded(counts: Mapping[str, int], names: Sequence[str]) -> Mapping[str, int]:
    folded: Counter[str] = Counter()
    for name, number in counts.items():
        folded[name if name in names else OTHERS] += max(number, 0)
    return folded


def _layers(
    hours: Mapping[int, Mapping[str, int]], names: Sequence[str], *, bar: float, height: int, peak: int
) -> Sequence[Layer]:
    bases = dict.fromkeys(hours, float(height))
    wide, layers = f"{bar - GAP:.1f}", []
    for index, name in enumerate(names):
        path, count = [], 0
        for place, counts in hours.items():
            if (number := counts.get(name, 0)) > 0:
                bases[place], risen = _risen(bases[place], number / peak * height, wide)
                path.append(_start(place * bar) + risen)
                count += number
        layers.append(Layer(build=name, index=index, count=count, path="".join(path)))
    return layers


# Most counts are small, and the same in many charts: to write their places again was half of what a chart took.
@lru_cache(maxsize=64)
def _start(x: float) -> str:
    return f"M{x:.1f} "


@lru_cache(maxsize=4096)
def _risen(base: float, size: float, wide: str) -> tuple[float, str]:
    """Return where the next part of a bar stands, and the path of one of this size, which can be seen at least."""
    top = base - max(size, 1.5)
    return top, f"{max(top, 0):.1f}h{wide}v{max(size, 1.5):.1f}h-{wide}z"
