"""Parsers finish on inputs for which a quadratic algorithm would need many minutes."""

import pytest

from deadletters.common.stack_traces import ParsedException, parse_error_text
from deadletters.contents.errors.codes import remove_identifier
from deadletters.contents.errors.tracebacks import split_traceback
from deadletters.contents.payloads.editable_json import MAX_DIFF_LINES, diff_lines
from tests.support.error_texts import HEADER

LENGTH = 400_000


@pytest.mark.parametrize("unit", ["-", "+-", " ", "a.", ":1", " (", "<"])
@pytest.mark.parametrize("prefix", [f"{HEADER}\n+", "Error\n    at "], ids=["python", "other"])
def test_long_traceback_line(prefix, unit):
    text = prefix + unit * (LENGTH // len(unit))

    assert split_traceback(text)
    assert parse_error_text(text)


def test_long_frame_with_many_source_lines():
    text = f'{HEADER}\n  File "{"a" * LENGTH}", line 1, in f' + "\n    x" * (LENGTH // 6)

    (exception,) = split_traceback(text)

    assert exception.parts[-1].frames == 1


@pytest.mark.parametrize(("start", "word"), [("", "OutOfStock"), ("Coupon", "Expired")])
def test_class_name_that_repeats_a_known_word(start, word):
    exception = ParsedException(type=f"{start}{word * LENGTH}$Inner", message="A-17")

    assert remove_identifier(exception) == exception


def test_diff_with_a_change_on_every_other_line():
    before = "\n".join(f"{number % 50}\nold" for number in range(2_500))

    assert len(diff_lines(before, before.replace("old", "new"))) == MAX_DIFF_LINES + 1
