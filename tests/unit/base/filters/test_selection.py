"""Scopes and their stored form."""

from uuid import UUID

import pytest
from django.core.exceptions import ValidationError

from deadletters.base.filters import LetterFilter
from deadletters.base.filters.selection import MAX_SELECTED, BuildRetry, Letters, Matching, parse_scope

ONE, TWO = UUID(int=1), UUID(int=2)


@pytest.mark.parametrize(
    "scope",
    [
        Letters(ids=[ONE, TWO]),
        Matching(filters=LetterFilter(type="shop.PlaceOrder", status="open", q="a “b”")),
        Matching(filters=LetterFilter()),
        BuildRetry(group_id=ONE, build="4.2"),
    ],
    ids=["letters", "filter", "everything", "build_retry"],
)
def test_scope_round_trips_through_json(scope):
    assert parse_scope(scope.as_json()) == scope
    assert scope.describe()


def test_duplicate_ids_count_once():
    assert Letters(ids=[ONE, TWO, ONE]).as_json() == {"letters": [str(ONE), str(TWO)]}
    assert Letters(ids=[ONE, ONE]).describe() == Letters(ids=[ONE]).describe()


def test_page_size_is_not_stored():
    assert Matching(filters=LetterFilter(type="a", size=25)).as_json() == {"filter": {"type": "a"}}


@pytest.mark.parametrize(("count", "code"), [(0, "empty_selection"), (MAX_SELECTED + 1, "too_many")])
def test_selection_size_is_bounded(count, code):
    with pytest.raises(ValidationError) as raised:
        Letters(ids=[UUID(int=number) for number in range(count)])

    assert raised.value.code == code


@pytest.mark.parametrize(
    "data", [{}, {"letters": "all"}, {"letters": ["x"]}, {"build_retry": {"group": "x"}}, {"filter": []}]
)
def test_malformed_scope_is_rejected(data):
    with pytest.raises(ValidationError):
        parse_scope(data)
