"""Parsing and formatting of the search syntax."""

from contextlib import suppress

import pytest
from django.core.exceptions import ValidationError
from hypothesis import given
from hypothesis import strategies as st

from deadletters.base.filters import LetterFilter
from deadletters.base.filters.search import format_search, parse_search, suggest_correction

TEXTS = st.text(st.characters(exclude_characters="\x00", exclude_categories=["Cs"]), min_size=1, max_size=60)
SEARCH_TEXTS = st.one_of(TEXTS, st.text(st.sampled_from('a:"\\ \t-/é'), min_size=1, max_size=20))
FREE_TEXT_TERMS = ("type", "owner", "destination", "perspective", "generation", "q")


@given(st.dictionaries(st.sampled_from(FREE_TEXT_TERMS), SEARCH_TEXTS.filter(str.strip)))
def test_filter_round_trips_through_search(values):
    filters = LetterFilter.parse(values)

    assert parse_search(format_search(filters.terms)) == filters


@given(SEARCH_TEXTS)
def test_arbitrary_search_round_trips_or_is_rejected(text):
    with suppress(ValidationError):
        filters = parse_search(text)
        assert parse_search(format_search(filters.terms)) == filters


def test_token_order_does_not_matter():
    expected = LetterFilter(type="order.placed", reason="validation_error", since="24h", q="boom bang")

    assert parse_search("type:order.placed reason:validation_error since:24h boom bang") == expected
    assert parse_search(" boom since:24h  bang reason:validation_error type:order.placed ") == expected
    assert parse_search("") == LetterFilter()


@pytest.mark.parametrize(
    ("text", "filters"),
    [
        ('type:"shop.Pay: now"', LetterFilter(type="shop.Pay: now")),
        ("subject:order:a:b", LetterFilter(subject="order:a:b")),
        ("owner:-", LetterFilter(owner="-")),
        ("state:held", LetterFilter(status="held")),
        ("status:Open", LetterFilter(status="open")),
        ('status:"Given up" reason:THROTTLED', LetterFilter(status="given_up", reason="throttled")),
        ("build:2026.1", LetterFilter(generation="2026.1")),
        ('"status:held"', LetterFilter(q="status:held")),
        ('"a \\"b\\" \\\\ c"', LetterFilter(q='a "b" \\ c')),
        ("ValueError: no such order", LetterFilter(q="ValueError: no such order")),
        ("error: no such order", LetterFilter(q="error: no such order")),
        ("https://shop.example/pay", LetterFilter(q="https://shop.example/pay")),
        ("shop.errors.Declined:51", LetterFilter(q="shop.errors.Declined:51")),
        ('5" nails', LetterFilter(q='5" nails')),
        ("- x", LetterFilter(q="- x")),
    ],
)
def test_terms_are_separated_from_text(text, filters):
    assert parse_search(text) == filters


@pytest.mark.parametrize(
    ("text", "code"),
    [
        ("stauts:held", "unknown"),
        ("host:5432", "unknown"),
        ("q:x", "unknown"),
        ("after:x", "unknown"),
        ("status:held status:open", "repeated"),
        ("state:held status:open", "repeated"),
        ("status:", "required"),
        ('type:" "', "required"),
        ("-status:held", "negated"),
        ('"boom', "unclosed_quote"),
        ('type:"boom', "unclosed_quote"),
        ("status:zombie", "invalid_choice"),
        ("again:no", "invalid_choice"),
        pytest.param("x" * 8_001, "max_length", id="too long"),
    ],
)
def test_invalid_search_is_rejected(text, code):
    with pytest.raises(ValidationError) as raised:
        parse_search(text)

    errors_by_field = raised.value.update_error_dict({})
    assert [error.code for errors in errors_by_field.values() for error in errors] == [code]


@pytest.mark.parametrize(
    ("text", "search"),
    [
        ("Typ:billing", "type:billing"),
        ("typ: billing boom", "type:billing boom"),
        ("boom type=billing.Charge", "boom type:billing.Charge"),
        ('Sujbect:"order:42"', 'subject:"order:42"'),
        ("TYPE:billing", "type:billing"),
        *(
            (text, "")
            for text in ("http://shop.example/pay", "12:30", "at 12:30:11", "order:42", "error: no such order")
        ),
        *(
            (text, "")
            for text in ("TypeError: x", "Status: 500", "shop.type:x", "type", "type:", "", "Reason: bad gateway")
        ),
    ],
)
def test_mistyped_term_is_corrected(text, search):
    assert suggest_correction(text) == search


@pytest.mark.parametrize(
    ("search", "suggestion"),
    [
        ("reason:throtled", "throttled"),
        ("reason:xyz", "validation_error"),
        ("stauts:held", "status"),
        ("sate:held", "status"),
    ],
)
def test_misspelling_gets_a_suggestion(search, suggestion):
    with pytest.raises(ValidationError, match=suggestion):
        parse_search(search)
