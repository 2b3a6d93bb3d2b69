"""Fingerprints of native, truncated and malformed tracebacks."""

import traceback

import pytest
from hypothesis import given
from hypothesis import strategies as st

from deadletters.common.failures.failure import attribution
from deadletters.common.stack_traces import MAX_TEXT_LENGTH
from deadletters.common.text import escape_controls
from deadletters.contents.errors.fingerprints import MAX_TITLE_LENGTH, compute_fingerprint
from deadletters.contents.errors.normalize import MAX_PATTERN_LENGTH
from tests.support.error_texts import (
    BASE,
    HANDLER_FRAME,
    HEADER,
    format_error,
    format_exception,
    get_fingerprint,
    get_hash,
)


def format_both_ways(statement: str) -> tuple[str, str]:
    """Return a chained exception as Python prints it and as the drainer stores it."""
    source = f"def find():\n    dict()['a']\ntry:\n    find()\nexcept KeyError as e:\n    {statement}"
    try:
        exec(compile(source, "/a/shop/handlers.py", "exec"), {})
    except Exception as exc:
        exc = exc.with_traceback(exc.__traceback__ and exc.__traceback__.tb_next)
        return "".join(traceback.format_exception(exc)), attribution(exc).text
    raise AssertionError("The statement did not raise.")


@pytest.mark.parametrize(
    "statement",
    [
        "raise ValueError(1) from e",
        "raise ValueError(1)",
        "raise ValueError(1) from None",
        "raise ExceptionGroup('several', [e, OSError('x')]) from None",
    ],
)
def test_native_and_stored_tracebacks_match(statement: str) -> None:
    python, stored = format_both_ways(statement)

    assert get_hash(python) == get_hash(stored)
    assert get_fingerprint(python).title in ("ValueError", "ExceptionGroup")


def test_truncated_chain_marker_is_ignored() -> None:
    causes = (format_exception("OSError: x", "/a/shop/files.py:read"),)

    assert get_hash(format_error(*BASE, causes=(*causes, "… (cut, 25 exceptions in all)"))) == get_hash(
        format_error(*BASE, causes=causes)
    )


def test_incomplete_last_exception_is_ignored() -> None:
    whole = format_error(
        *BASE, causes=(format_exception("KeyError: 'a'", HANDLER_FRAME), format_exception("OSError: x", HANDLER_FRAME))
    )
    end = whole.rindex("\n    call(0)")

    assert get_hash(whole[:end]) == get_hash(
        format_error(*BASE, causes=(format_exception("KeyError: 'a'", HANDLER_FRAME),))
    )


@given(st.integers(0, 400), st.integers(2, 30))
def test_truncated_middle_keeps_complete_exceptions(offset: int, length: int) -> None:
    frames = ("/a/shop/files.py:read", "/a/shop/files.py:open_one")
    causes = tuple(format_exception(f"OSError: {number}", *frames) for number in range(20))
    text = format_error(*BASE, causes=causes)
    at = text.index("Caused by:") + offset
    truncated = f"{text[:at]}\n… (cut, 90,000 characters) …\n{text[at + length :]}"

    assert get_hash(truncated) == get_hash(text)


def test_truncated_stack_uses_innermost_frames() -> None:
    stack = format_error("ValueError: no", *["/a/shop/tree.py:down"] * 300, "/a/shop/tree.py:leaf")
    truncated = f"{stack[:2000]}\n… (cut, 90,000 characters) …\n{stack[-2000:]}"

    assert get_hash(truncated) == get_hash(
        format_error("ValueError: no", "/a/shop/tree.py:down", "/a/shop/tree.py:leaf")
    )


def test_traceback_inside_message_does_not_hide_real_one() -> None:
    remote = f"shop.Remote: worker says\n{format_exception('KeyError: x', '/far/depot/jobs.py:run')}"

    assert get_hash(format_error(remote, HANDLER_FRAME)) != get_hash(
        format_error("shop.Remote: worker says", HANDLER_FRAME)
    )
    assert get_hash(format_error(remote, HANDLER_FRAME)) != get_hash(format_error(remote, "/a/shop/handlers.py:refund"))
    assert get_fingerprint(format_error(remote, HANDLER_FRAME)).title == "Remote"


@pytest.mark.parametrize(
    "unit", ["x", "\n", " \n", '\n  File "/a/b/c.py", line 1, in f', f"\n{HEADER}", "'", "\x00", "« "]
)
def test_only_ends_of_huge_text_are_parsed(unit: str) -> None:
    def huge(length: int) -> str:
        text = format_error("ValueError: no", HANDLER_FRAME)
        return f"{text[:-14]}{unit * (length // len(unit))}{text[-14:]}"

    assert get_hash(huge(6 * MAX_TEXT_LENGTH)) == get_hash(huge(7 * MAX_TEXT_LENGTH))


LINES = [
    HEADER,
    *('  File "/a/shop/x.py", line 3, in f', "    call()", "Caused by:", "ValueError [5]: x", "ValueError", "x: y", ""),
    *("… (cut, 5 characters) …", "  … (cut, 90 frames)", "  | ", "  + Exception Group " + HEADER, "  +-+---- 1 ----"),
    *("The above exception was the direct cause of the following exception:", "\x00", "\ud800", "\r", "   at A.B()"),
    *('  File "", line ٣, in ', "“", "\U0001f600", "x" * 500, "²: ٣", "a.<locals>.b: c", ".a: b", "A.: b", ": "),
]
TEXTS = st.lists(st.sampled_from(LINES), max_size=30).map("\n".join) | st.text(max_size=300)


@given(st.none() | TEXTS, st.text(max_size=20) | st.just("\ud800"), st.integers())
def test_any_text_has_a_fingerprint(text: str | None, cause: str, reason: int) -> None:
    fingerprint = compute_fingerprint(text, cause=cause, reason=reason)

    assert len(fingerprint.value) == 16
    assert 0 < len(fingerprint.title) <= MAX_TITLE_LENGTH
    assert len(fingerprint.pattern) <= MAX_PATTERN_LENGTH
    assert f"{fingerprint.title}{fingerprint.pattern}".encode()
    assert "\n" not in f"{fingerprint.title}{fingerprint.pattern}"


@given(TEXTS)
def test_escaping_for_storage_keeps_fingerprint(text: str) -> None:
    assert get_fingerprint(escape_controls(text)) == get_fingerprint(text)
