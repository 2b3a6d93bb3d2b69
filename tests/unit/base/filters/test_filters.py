"""Validation, query strings, chips and cursors of the list filters."""

from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Any
from urllib.parse import parse_qsl
from uuid import UUID

import pytest
from django.core.exceptions import ValidationError
from django.http import QueryDict
from django.utils import timezone
from hypothesis import given
from hypothesis import strategies as st

from deadletters.base.filters import CountCursor, Cursor, GroupFilter, LetterFilter, SubjectFilter, reason_name
from deadletters.base.filters.groups import GROUP_SORTS
from deadletters.models import Disposition

NOON = datetime(2026, 1, 15, 12, tzinfo=UTC)
ID = "0192f0c0-1111-7000-8000-00000000aaaa"
GROUP = UUID("0192f0c0-2222-7000-8000-00000000bbbb")
TEXTS = st.text(st.characters(exclude_characters="\x00", exclude_categories=["Cs"]), max_size=100)


@given(
    at=st.datetimes(min_value=datetime(1000, 1, 1), timezones=st.just(UTC)),  # noqa: DTZ001 - hypothesis adds the zone
    row_id=st.uuids(),
)
def test_cursor_round_trips(at, row_id):
    cursor = Cursor(at=at, id=row_id)

    assert Cursor.parse(str(cursor)) == cursor


@given(TEXTS)
def test_arbitrary_cursor_is_parsed_or_rejected(text):
    with suppress(ValidationError):
        assert isinstance(Cursor.parse(text), Cursor)


@given(st.dictionaries(st.sampled_from(["q", "type", "status", "since", "subject", "size", "after", "x"]), TEXTS))
def test_arbitrary_letter_parameters_are_parsed_or_rejected(parameters):
    with suppress(ValidationError):
        filters = LetterFilter.parse(parameters)
        assert filters.describe()
        assert LetterFilter.parse(filters.terms) == LetterFilter(**filters.terms)


def test_query_string_escapes_values():
    filters = LetterFilter.parse({"q": "a&b", "type": "ü", "status": "held", "since": "7d", "size": "100"})
    assert LetterFilter.parse(dict(parse_qsl(filters.query()))) == filters


@pytest.mark.parametrize(
    ("text", "ago"), [("5m", timedelta(minutes=5)), ("24h", timedelta(hours=24)), ("7d", timedelta(days=7))]
)
def test_age_counts_back_from_now(text, ago):
    since, until = LetterFilter(since=text).times(NOON)

    assert (since, until) == (NOON - ago, None)


def test_time_with_offset_keeps_its_instant():
    filters = LetterFilter(since="2026-01-15T12:00", until="2026-01-15T14:00+01:00")

    assert filters.times(NOON) == (NOON, NOON + timedelta(hours=1))


def test_exact_id_requires_a_complete_uuid():
    row_id = UUID("0192f0c0-1111-7000-8000-00000000aaaa")

    assert LetterFilter(q=str(row_id)).exact_id == LetterFilter(q=row_id.hex).exact_id == row_id
    assert LetterFilter(q=str(row_id)[:-1]).exact_id is None
    assert LetterFilter(q="z" * 36).exact_id is None


def test_unknown_reason_keeps_its_number():
    assert (reason_name(4), reason_name(77)) == ("validation_error", "77")


LETTER_PARAMS: dict[str, str] = {
    "status": "given_up",
    "disposition": "give_up",
    "owner": "ann",
    "type": "shop.Pay: now",
    "reason": "validation_error",
    "cause": "worker_lost",
    "source": "outbox",
    "destination": "topic/eu",
    "perspective": "order totals",
    "stream": ID,
    "subject": "order:a:b",
    "group": GROUP.hex,
    "fingerprint": "0123456789abcdef",
    "generation": "2026.1+g1",
    "schedule": "12",
    "q": "{} 100%",
    "since": "24h",
    "until": "2026-01-31",
    "size": "25",
}


def test_letter_terms_round_trip() -> None:
    filters = LetterFilter.parse(LETTER_PARAMS)

    assert LetterFilter.parse(dict(parse_qsl(filters.query()))) == filters
    assert [chip.name for chip in filters.chips()] == [name for name in LETTER_PARAMS if name != "size"]


def test_terms_convert_to_stored_values() -> None:
    filters = LetterFilter.parse(LETTER_PARAMS)

    assert (filters.group_id, filters.stream_ids[-1]) == (GROUP, UUID(ID))
    assert filters.disposition_number == Disposition.MARK_PERMANENTLY_FAILED
    assert filters.subject_pair == ("order", "a:b")
    assert (LetterFilter().group_id, LetterFilter().stream_ids, LetterFilter().disposition_number) == (None, [], None)


def test_hyphen_selects_unassigned() -> None:
    assert LetterFilter(owner="-").is_unassigned
    assert GroupFilter(owner="-").is_unassigned
    assert not LetterFilter(owner="ann").is_unassigned


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("group", "order 42"),
        ("group", f"{{{ID}}}"),
        ("group", ID[:-1]),
        ("stream", "z" * 501),
        ("fingerprint", "0123456789abcde"),
        ("fingerprint", "0123456789ABCDEF"),
        ("fingerprint", "0123456789abcdef0"),
        ("fingerprint", "٣" * 16),
        ("cause", "lost"),
        ("disposition", "maybe"),
        ("disposition", "3"),
        ("status", "4"),
        ("source", "wh_inbox"),
        ("reason", "4"),
        ("subject", "order"),
        ("owner", "x" * 201),
        ("destination", "x" * 501),
        ("generation", "a\x00b"),
        ("q", "\ud800"),
        ("size", "1000"),
        ("since", "soon"),
        ("causes", "terminal"),
    ],
)
def test_invalid_value_is_rejected(name: str, value: str) -> None:
    with pytest.raises(ValidationError):
        LetterFilter.parse({name: value})


def test_longest_subject_and_type_are_accepted() -> None:
    assert LetterFilter.parse({"subject": f"{'t' * 500}:{'i' * 500}"}).subject_pair == ("t" * 500, "i" * 500)
    assert LetterFilter.parse({"type": "t" * 500}).type == "t" * 500


@given(
    st.dictionaries(
        st.sampled_from(["state", "owner", "type", "q", "sort", "after", "size", "status"]),
        TEXTS | st.sampled_from(["new", "open", "-", "25", f"5_{'0' * 32}"]),
    ),
    st.sampled_from([GroupFilter, SubjectFilter]),
)
def test_arbitrary_group_and_subject_parameters_are_parsed_or_rejected(
    parameters: dict[str, str], filter_class: Any
) -> None:
    with suppress(ValidationError):
        filters = filter_class.parse(parameters)
        assert filters.describe()
        assert filter_class.parse(dict(parse_qsl(filters.query(after=str(filters.after or ""))))) == filters


@pytest.mark.parametrize("sort", GROUP_SORTS)
def test_group_filter_round_trips(sort: str) -> None:
    filters = GroupFilter.parse({"state": "held", "owner": "ann", "type": "shop.Pay", "q": "no funds", "sort": sort})

    assert GroupFilter.parse(dict(parse_qsl(filters.query()))) == filters


def test_group_cursor_must_match_sort_order() -> None:
    by_time, by_count = Cursor(at=NOON, id=UUID(ID)), CountCursor(count=1_000_000, id=UUID(ID))

    assert GroupFilter.parse({"after": str(by_time)}).after == by_time
    assert GroupFilter.parse({"after": str(by_time), "sort": "first_seen"}).after == by_time
    assert GroupFilter.parse({"after": str(by_count), "sort": "total"}).after == by_count
    for sort, cursor in (("open", by_time), ("last_seen", by_count)):
        with pytest.raises(ValidationError):
            GroupFilter.parse({"sort": sort, "after": str(cursor)})


@pytest.mark.parametrize("parameters", [{"sort": "owner"}, {"sort": "-open"}, {"state": "closed"}, {"sort": ""}])
def test_constructor_rejects_invalid_values(parameters: dict[str, str]) -> None:
    with pytest.raises(ValidationError):
        GroupFilter(**parameters)


def test_changing_sort_resets_the_page() -> None:
    filters = GroupFilter(after=Cursor(at=NOON, id=UUID(ID)), state="new")

    assert filters.query(sort="open") == "state=new&sort=open"


@given(st.integers(0, 10**18 - 1), st.uuids())
def test_count_cursor_round_trips(count: int, row_id: UUID) -> None:
    cursor = CountCursor(count=count, id=row_id)

    assert CountCursor.parse(str(cursor)) == cursor


@pytest.mark.parametrize(
    "text", ["", "5", "5_", "_" + "0" * 32, "-5_" + "0" * 32, "٣_" + "0" * 32, "9" * 19 + "_" + "0" * 32]
)
def test_malformed_count_cursor_is_rejected(text: str) -> None:
    with pytest.raises(ValidationError):
        CountCursor.parse(text)


def test_subject_filter_round_trips() -> None:
    after = CountCursor(count=3, id=UUID(ID))
    filters = SubjectFilter.parse({"type": "order", "q": "a:b", "after": str(after), "size": "100"})

    assert filters == SubjectFilter(type="order", q="a:b", after=after, size=100)
    assert filters.query() == "q=a%3Ab&type=order&size=100"


def test_all_errors_are_reported_at_once():
    with pytest.raises(ValidationError) as raised:
        LetterFilter.parse(QueryDict("tpye=x&status=zombie&group=1&owner=a&owner=b&after=x"))

    assert {name: errors[0].code for name, errors in raised.value.error_dict.items()} == {
        "__all__": "unknown",
        "status": "invalid_choice",
        "group": "invalid",
        "owner": "repeated",
        "after": "invalid_cursor",
    }


def test_chip_links_to_first_page_without_its_term():
    filters = LetterFilter(status="given_up", group=ID, size=25, after=Cursor(at=NOON, id=GROUP))

    status, group = filters.chips({"group": "KeyError"})

    assert (status.label, status.value, status.remove_url) == ("Status", "Given up", f"?group={ID}&size=25")
    assert (group.value, group.remove_url) == ("KeyError", "?status=given_up&size=25")


def test_description_includes_every_term(time_machine):
    time_machine.move_to(NOON, tick=False)  # The chip for "24h" shows the current minute.
    filters = LetterFilter.parse(LETTER_PARAMS)

    assert all(chip.value in filters.describe() for chip in filters.chips())


def test_time_without_offset_uses_active_time_zone():
    with timezone.override("Europe/Berlin"):
        filters = LetterFilter.parse({"since": "2026-01-15T13:00"})

        assert filters.times(NOON) == (NOON, None)
        assert filters.chips()[0].value == "2026-01-15 13:00 CET"


def test_link_means_the_same_instant_in_another_time_zone():
    with timezone.override("Europe/Berlin"):
        query = LetterFilter.parse({"since": "2026-01-15T13:00"}).query()

    with timezone.override("Asia/Tokyo"):
        assert LetterFilter.parse(QueryDict(query)).times(NOON) == (NOON, None)


@pytest.mark.parametrize("until", ["", "2030-01-01"])
def test_frozen_time_range_does_not_move(until):
    filters = LetterFilter(since="1h", until=until).frozen_at(NOON)

    assert filters.times(NOON + timedelta(days=1)) == (NOON - timedelta(hours=1), NOON)
