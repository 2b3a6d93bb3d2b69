"""A team's own format, apart from any broker."""

import sys
from typing import TYPE_CHECKING

import pytest

from deadletters.connectors import OriginalMessage
from deadletters.contrib.frameworks.custom import MAX_GROWTH_BYTES, CustomFormat

if TYPE_CHECKING:
    from deadletters.connectors import RawRecord

FRAMES = '  File "shop/billing.py", line 3, in charge\n    raise ValueError("no card")'
TRACE = f"Traceback (most recent call last):\n{FRAMES}\nValueError: no card\n"
HUGE = "a" * (MAX_GROWTH_BYTES + 3)
READERS = {
    b"exit": sys.exit,
    b"dict": lambda: {"body": "a"},
    b"false": lambda: False,
    b"1": lambda: OriginalMessage(body=HUGE),
    b"2": lambda: OriginalMessage(body="", error_message=HUGE),
    b"3": lambda: OriginalMessage(body="", headers={"a": HUGE}),
    b"object": lambda: OriginalMessage(body="", headers={"a": object()}),
    b"binary": lambda: OriginalMessage(body=b"\xff"),
}


def read_envelope(record):
    return READERS[record.body]()


@pytest.mark.parametrize("body", READERS)
def test_invalid_result_leaves_the_record_as_it_is(body):
    reading = CustomFormat(None, f"{__name__}.read_envelope", needs_text=True).read(body, None, [])

    assert reading.is_unread
    assert reading.body == body


@pytest.mark.parametrize(
    "headers",
    [
        {"stack_trace": TRACE},
        {"error_message": "no card", "stack_trace": TRACE},
        {"error_type": "ValueError", "error_message": "no card", "stack_trace": FRAMES},
        {"error_type": "ValueError", "error_message": "ValueError: no card"},
        {"error_type": b"ValueError", "error_message": b"no card"},
    ],
)
def test_error_starts_with_its_type_and_message(headers):
    reading = CustomFormat({name: name for name in headers}).read(b"", None, [*headers.items()])

    assert reading.failure.message == "ValueError: no card"


@pytest.mark.parametrize(("value", "number"), [("0", 0), (b"0", 0), (b"\0\0\0\x30", 48), (7, 7), ("x", None)])
def test_number_can_be_digits_or_binary(value, number):
    assert CustomFormat({"partition": "p"}).read(b"", None, [("p", value)]).partition == number


def test_pattern_never_removes_the_token():
    headers = [("deadletters-token", "a"), ("debug", "b")]

    assert CustomFormat({"other": ["de*"]}).read(b"", None, headers).headers == headers[:1]


def read_annotated(record: RawRecord):
    return OriginalMessage(body=record.body.upper(), headers=frozendict(tenant="a"))


def test_reader_may_have_an_annotation_that_only_a_type_checker_imports():
    reading = CustomFormat(None, f"{__name__}.read_annotated").read(b"order", None, [])

    assert reading.body == b"ORDER"
