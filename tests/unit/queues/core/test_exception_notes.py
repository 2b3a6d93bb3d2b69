"""Recording the notes attached with `add_note()` (PEP 678)."""

import pytest

from deadletters.common.failures.failure import DEFAULT_LIMITS, attribution
from queues.core.outcomes import Terminal
from tests.support.raising import raised


def error_with_notes(*notes: object) -> ValueError:
    exc = ValueError("no such order")
    exc.__notes__ = list(notes)  # type: ignore[list-item]
    return exc


def test_notes_appear_only_in_traceback() -> None:
    failure = attribution(raised(error_with_notes("while row 7 was read", "of file 3")))

    assert failure.message == "ValueError: no such order"
    assert failure.trace.endswith("ValueError: no such order\nwhile row 7 was read\nof file 3")


def test_notes_of_unraised_exception_are_recorded() -> None:
    assert attribution(error_with_notes("row 7")).trace == "ValueError: no such order\nrow 7"
    assert attribution(error_with_notes()).trace == ""


def test_notes_of_causes_and_wrapped_exceptions_are_recorded() -> None:
    with pytest.raises(RuntimeError) as excinfo:
        raise RuntimeError("outer") from error_with_notes("row 7")

    assert "ValueError: no such order\nrow 7" in attribution(excinfo.value).trace
    assert "row 8" in attribution(raised(Terminal(error_with_notes("row 8")))).trace


def test_notes_are_truncated() -> None:
    many = attribution(raised(error_with_notes(*(f"note {n}" for n in range(30))))).trace
    long = attribution(raised(error_with_notes("x" * 100_000))).trace

    assert "note 19" in many
    assert "note 20" not in many
    assert "… (truncated, 30 notes)" in many
    assert len(long) < DEFAULT_LIMITS.trace


@pytest.mark.parametrize("notes", [7, None, "text", ("a",), [1, None, object()]])
def test_malformed_notes_are_ignored(notes: object) -> None:
    exc = ValueError("no such order")
    exc.__notes__ = notes  # type: ignore[assignment]

    assert attribution(raised(exc)).trace.endswith("ValueError: no such order")
