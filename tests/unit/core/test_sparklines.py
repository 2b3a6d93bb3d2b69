"""Sparkline layout."""

import re
from datetime import UTC, datetime

from hypothesis import given
from hypothesis import strategies as st

from deadletters.core.charts import OTHERS
from deadletters.core.sparklines import MAX_BUILDS, build_sparkline

NOON = datetime(2026, 1, 15, 12, tzinfo=UTC)
HOURS = st.lists(
    st.dictionaries(st.sampled_from("abcdefg"), st.integers(min_value=1, max_value=10**6)), min_size=24, max_size=24
)


def make_sparkline(hours):
    return build_sparkline(hours, width=96, height=26, ends_at=NOON)


@given(HOURS)
def test_layers_cover_all_counts_within_bounds(hours):
    sparkline = make_sparkline(hours)

    assert (
        sum(layer.count for layer in sparkline.layers)
        == sparkline.total
        == sum(sum(counts.values()) for counts in hours)
    )
    assert len(sparkline.layers) <= MAX_BUILDS + 1
    for x, y in re.findall(r"M([\d.]+) ([\d.-]+)h", "".join(layer.path for layer in sparkline.layers)):
        assert 0 <= float(x) < 96
        assert 0 <= float(y) <= 26


def test_smallest_builds_are_merged_last():
    hours = [{"old": 5}, {"old": 1, "new": 9}, dict.fromkeys("vwxyz", 1)] + [{}] * 21

    assert [layer.build for layer in make_sparkline(hours).layers][:2] == ["old", "new"]
    assert make_sparkline(hours).layers[-1].build == OTHERS


def test_summary_lists_builds():
    assert make_sparkline([{}] * 23 + [{"a": 2, "b": 3}]).summary == "peak 5 at 12:00 UTC, 5 in 24 h; on a 2, b 3"
    assert make_sparkline([{}] * 24).summary == "none in 24 h"
