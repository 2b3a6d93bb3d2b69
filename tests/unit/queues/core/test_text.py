"""Escaping and truncating text."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from deadletters.common.text import escape_controls, excerpt, excerpt_ends, make_storable, safe_str, truncate
from tests.support.storable import is_storable

ANY_TEXT = st.text("aé💥\x00\x1b\x7f\x9b\r\n\t\ud800\udfff", max_size=30)


@given(ANY_TEXT)
def test_make_storable_removes_nul_and_surrogates(text: str) -> None:
    assert is_storable(make_storable(text))


@given(st.text("aé💥\x1b\x7f\x9b\r\n\t\\"))
def test_make_storable_preserves_valid_text(text: str) -> None:
    assert make_storable(text) == text


def test_escape_controls_preserves_line_breaks_and_tabs() -> None:
    assert escape_controls("bad \x1b[31mred\x7f\x9b\r\n\tnext\rlast") == "bad \\x1b[31mred\\x7f\\x9b\r\n\tnext\\x0dlast"


def test_escape_controls_escapes_bidirectional_overrides() -> None:
    assert escape_controls("bank\u202etxet\u2069 é") == "bank\\u202etxet\\u2069 é"


def test_truncate_reports_original_length() -> None:
    assert truncate("x" * 6_000_000, 3) == "xxx… (truncated, 6,000,000 characters)"
    assert truncate("xxx", 3) == "xxx"


@given(ANY_TEXT, st.integers(0, 20))
def test_excerpt_is_storable_and_within_limit(text: str, limit: int) -> None:
    result = excerpt(text, limit)

    assert is_storable(result)
    assert result == escape_controls(text) or result.endswith(f"… (truncated, {len(text):,} characters)")
    assert len(result.partition("… (truncated, ")[0]) <= max(limit, 0)


def test_excerpt_limit_applies_after_escaping() -> None:
    assert excerpt("\x00" * 10, 10) == "\\x00\\x00\\x… (truncated, 10 characters)"


def test_excerpt_ends_keeps_head_and_tail() -> None:
    result = excerpt_ends("h" * 500 + "t" * 500, 10)

    assert result == "hhhhh\n… (truncated, 1,000 characters) …\nttttt"


@given(ANY_TEXT, st.integers(2, 20))
def test_excerpt_ends_is_storable_and_within_limit(text: str, limit: int) -> None:
    result = excerpt_ends(text, limit)

    assert is_storable(result)
    assert len(result) <= limit + len(f"\n… (truncated, {len(text):,} characters) …\n")


class Unprintable:
    def __str__(self) -> str:
        raise RuntimeError("no")


@pytest.mark.parametrize(("value", "text"), [(42, "42"), (Unprintable(), "<unprintable Unprintable: RuntimeError>")])
def test_safe_str_never_raises(value: object, text: str) -> None:
    assert safe_str(value) == text
