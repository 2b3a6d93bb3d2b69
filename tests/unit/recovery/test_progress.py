"""How far a run is, without a database."""

import re

import pytest
from django.core.exceptions import ValidationError
from hypothesis import given
from hypothesis import strategies as st

from deadletters.filters import ITEM_STATES, ItemCursor, ItemFilter, RunFilter
from deadletters.recovery.progress import STATE_LABELS, Progress, format_duration, meter

COUNTS = st.dictionaries(st.sampled_from(list(ITEM_STATES)), st.integers(0, 10**6))


def test_every_state_of_an_item_has_a_name_and_a_place_in_the_meter() -> None:
    assert set(STATE_LABELS) == set(ITEM_STATES)
    assert len(meter(dict.fromkeys(ITEM_STATES, 1), width=100, height=10).segments) == len(ITEM_STATES)


@given(COUNTS)
def test_a_meter_shows_every_state_that_is_there_within_its_width(counts: dict[str, int]) -> None:
    drawn = meter(counts, width=200, height=12)

    assert {part.state: part.count for part in drawn.segments} == {key: n for key, n in counts.items() if n}
    assert drawn.total == sum(counts.values())
    assert all(float(part.width) >= 1 for part in drawn.segments)
    assert all(float(part.x) + float(part.width) <= 200.1 for part in drawn.segments)
    assert all(f"{part.count:,} {part.label}" in drawn.summary for part in drawn.segments)


@given(COUNTS)
def test_the_numbers_of_a_run_add_up(counts: dict[str, int]) -> None:
    progress = Progress(state="running", counts=counts)

    assert progress.waiting + progress.in_flight + progress.ended == progress.total == sum(counts.values())


def test_one_failure_of_a_hundred_thousand_is_seen() -> None:
    drawn = meter({"recovered": 99_999, "failed_again": 1}, width=600, height=20)

    assert [(part.state, part.width) for part in drawn.segments] == [("recovered", "596.0"), ("failed_again", "2.0")]


@pytest.mark.parametrize(
    ("progress", "numbers"),
    [
        (Progress(state="freezing", counts={"waiting": 1200}), []),
        (Progress(state="ready", counts={"waiting": 7, "skipped": 2}), [7]),
        (Progress(state="starting", counts={"waiting": 7}), [7]),
        (Progress(state="running", canary=5, counts={"waiting": 9, "sent": 2, "recovered": 3}), [3, 5]),
        (Progress(state="running", canary=5, counts={"sent": 2}), [0, 2]),
        (Progress(state="paused", batch=2, canary=5, counts={"waiting": 9, "sent": 2, "recovered": 3}), [2, 5, 14]),
        (Progress(state="running", counts={"waiting": 7}, stop_message="4 of 5 failed"), [4, 5, 7]),
        (Progress(state="stopped", counts={"sent": 1}, stop_message="4 of 5 failed"), [4, 5, 1]),
        (Progress(state="stopped", counts={}), []),
        (Progress(state="finished", counts={}, stop_message="no letters match"), []),
        (Progress(state="finished", counts={"recovered": 9, "skipped": 1}), [9, 10]),
    ],
)
def test_summary_shows_the_counts_for_each_state(progress: Progress, numbers: list[int]) -> None:
    assert [int(number) for number in re.findall("[0-9]+", progress.describe())] == numbers


def test_the_rest_takes_what_the_rate_says_and_longer_where_answers_are_slower() -> None:
    counts = {"waiting": 100, "recovered": 50}

    assert Progress(state="running", counts=counts).seconds_left(rate=10, elapsed=0) == 10
    assert Progress(state="running", counts=counts).seconds_left(rate=10, elapsed=100) == 200
    assert Progress(state="running", counts=counts).seconds_left(rate=0.1, elapsed=1) == 1000
    assert Progress(state="running", counts={"waiting": 9}).seconds_left(rate=None, elapsed=5) is None
    assert Progress(state="paused", counts=counts).seconds_left(rate=10, elapsed=5) is None
    assert Progress(state="running", counts=counts, canary=5).seconds_left(rate=10, elapsed=5) is None


@pytest.mark.parametrize(
    ("seconds", "words"),
    [(0.2, "0 s"), (59, "59 s"), (90, "2 min"), (7199, "120 min"), (86_400, "24 h"), (1e6, "12 d")],
)
def test_a_span_is_said_in_one_unit(seconds: float, words: str) -> None:
    assert format_duration(seconds) == words


def test_runs_are_filtered_by_state_kind_person_and_group() -> None:
    group = "0192f0c0-2222-7000-8000-00000000bbbb"
    filters = RunFilter.parse({"state": "running", "kind": "person", "actor": "olga", "group": group})

    assert [chip.name for chip in filters.chips()] == list(filters.terms)
    assert str(filters.group_id) == group
    for wrong in ({"state": "gone"}, {"kind": "cat"}, {"group": "x"}, {"after": "x"}, {"owner": "olga"}):
        with pytest.raises(ValidationError):
            RunFilter.parse(wrong)


@given(st.integers(-(2**62), 2**62))
def test_a_page_of_a_run_begins_after_a_place(place: int) -> None:
    filters = ItemFilter.parse({"state": "failed_again", "after": str(ItemCursor(position=place))})

    assert filters.after == ItemCursor(position=place)
    assert [chip.name for chip in filters.chips()] == list(filters.terms)


@pytest.mark.parametrize("parameters", [{"state": "gone"}, {"after": "x"}, {"after": "9" * 19}, {"after": "٣"}])
def test_a_page_of_a_run_that_cannot_be_is_refused(parameters: dict[str, str]) -> None:
    with pytest.raises(ValidationError):
        ItemFilter.parse(parameters)
