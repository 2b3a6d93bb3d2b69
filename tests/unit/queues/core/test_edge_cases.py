"""Payloads and failures that are known to break other queue systems."""

import json
from types import TracebackType
from typing import Any

import pytest

from deadletters.common.failures.failure import DEFAULT_LIMITS, Subject, attribute, attribution, detail
from queues.core.exceptions import InvalidMessage, PayloadUnreadable
from queues.core.payloads import PLACEHOLDER_KEY, PayloadLimits, decode_payload, encode_bytes, encode_payload
from queues.masking.documents import mask
from tests.support.raising import raised

LIMITS = PayloadLimits()


# --- NUL in a payload


@pytest.mark.parametrize(
    ("raw", "sent", "escaped"),
    [
        (rb'{"note":"a\u0000b"}', {"note": "a\x00b"}, {"note": "a\\x00b"}),
        (rb'{"a\u0000b":1}', {"a\x00b": 1}, {"a\\x00b": 1}),
    ],
)
def test_nul_in_payload_reaches_handler(raw: bytes, sent: Any, escaped: Any) -> None:
    encoded = encode_bytes(raw, limits=LIMITS)

    placeholder = json.loads(encoded.json)
    assert "not the exact bytes" in placeholder[PLACEHOLDER_KEY]
    assert placeholder["value"] == escaped
    assert "\\u0000" not in encoded.json
    assert encoded.raw == raw
    assert decode_payload(encoded.json, encoded.raw, limits=LIMITS) == sent


def test_escaped_backslash_is_not_mistaken_for_nul() -> None:
    raw = rb'{"note":"a\\u0000b"}'
    encoded = encode_bytes(raw, limits=LIMITS)

    assert (encoded.json.encode(), encoded.raw) == (raw, None)
    assert decode_payload(encoded.json, None, limits=LIMITS) == {"note": "a\\u0000b"}


# --- NaN and the infinities


def test_nested_non_finite_floats_in_detail_become_strings() -> None:
    numbers = {"ratio": float("nan"), "max": float("inf"), "min": float("-inf"), "in": {"list": [float("nan"), 1.5]}}
    failure = attribution(detail(raised(ValueError("no ratio")), {**numbers, "order": 42}))

    stored_detail = json.loads(json.dumps(failure.structure(), allow_nan=False))["detail"]
    marked = [stored_detail["ratio"], stored_detail["max"], stored_detail["min"], stored_detail["in"]["list"][0]]
    assert [text.partition(" ")[0] for text in marked] == ["nan", "inf", "-inf", "nan"]
    assert all(text.endswith(" (not a JSON number)") for text in marked)
    assert (stored_detail["order"], stored_detail["in"]["list"][1]) == (42, 1.5)


@pytest.mark.parametrize("number", ["NaN", "Infinity", "-Infinity"])
def test_non_finite_number_in_payload_is_rejected(number: str) -> None:
    raw = f'{{"score": {number}}}'.encode()

    with pytest.raises(PayloadUnreadable, match=f"^{number} is not JSON$"):
        decode_payload(None, raw, limits=LIMITS)
    with pytest.raises(InvalidMessage, match=f"{number} is not JSON"):
        encode_bytes(raw, limits=LIMITS)


# --- 64-bit numbers


IDS = {
    "id": 1970670598291982291,
    "neg": -9223372036854775808,
    "edge": 9007199254740993,
    "in": {"list": [9007199254740995]},
}


def test_64_bit_integers_keep_all_digits() -> None:
    encoded = encode_payload(IDS, limits=LIMITS)

    assert encoded.json == json.dumps(IDS, separators=(",", ":"))
    assert decode_payload(encoded.json, encoded.raw, limits=LIMITS) == IDS
    assert json.loads(json.dumps(attribution(detail(ValueError(), IDS)).structure())) == {"detail": IDS}
    assert mask(IDS) == IDS


# --- very deep nesting


@pytest.mark.parametrize("depth", [1_500, 10_000])
def test_deeply_nested_payload_is_unreadable(depth: int) -> None:
    text = "[" * depth + "]" * depth

    with pytest.raises(PayloadUnreadable) as excinfo:
        decode_payload(text, None, limits=LIMITS)

    assert "100 levels" in excinfo.value.reason


def test_deeply_nested_detail_is_truncated() -> None:
    deep: Any = "bottom"
    for _ in range(2_000):
        deep = {"in": deep}

    stored_detail = attribution(detail(raised(ValueError()), {"deep": deep, "order": 42})).detail

    assert stored_detail["order"] == 42
    assert "… (truncated)" in json.dumps(stored_detail, ensure_ascii=False)
    assert "bottom" not in json.dumps(stored_detail)


# --- NUL and terminal codes in an error


def test_control_characters_in_failure_are_escaped() -> None:
    exc = attribute(raised(ValueError("bad header \x00\x01\x1b[31mred\x1b[0m")), Subject("or\x00der", "4\x002"))
    failure = attribution(exc)

    assert failure.message == "ValueError: bad header \\x00\\x01\\x1b[31mred\\x1b[0m"
    assert failure.trace.endswith("\n" + failure.message)
    assert failure.subjects == (Subject("or\\x00der", "4\\x002"),)
    assert not set("\x00\x01\x1b") & set(failure.text + str(failure.structure()))


def test_repeated_error_has_identical_text() -> None:
    first, second = (attribution(raised(ValueError("bad \x00"), cause=KeyError("\x00"))).text for _ in range(2))

    assert first == second


# --- a failure too big to record


def build_chain(links: int, root: BaseException) -> BaseException:
    exc = root
    for number in range(links):
        exc = raised(RuntimeError(f"link {number} " + "y" * 10_000), cause=exc)
    return exc


def add_frames(exc: BaseException, frames: int) -> BaseException:
    """Give an exception the traceback of a recursion."""
    innermost = trace = exc.__traceback__
    assert innermost is not None
    for number in range(frames):  # Alternate lines, because Python collapses repeated frames.
        trace = TracebackType(trace, innermost.tb_frame, innermost.tb_lasti, innermost.tb_lineno + number % 2)
    return exc.with_traceback(trace)


def test_every_part_of_huge_failure_is_truncated() -> None:
    exc = add_frames(raised(ValueError("x" * 6_000_000), cause=build_chain(300, KeyError("root"))), 20_000)
    attribute(exc, *(Subject("order", str(number)) for number in range(50_000)))
    detail(exc, {"order": 42, "body": "z" * 12_000_000, "after": 1})

    failure = attribution(exc)

    assert failure.message.endswith("… (truncated, 6,000,012 characters)")
    assert "… (truncated, 20,001 frames)" in failure.trace
    assert failure.trace.endswith("… (truncated, 302 exceptions in all)")
    assert len(failure.subjects) == DEFAULT_LIMITS.subjects
    assert failure.detail["… subjects"] == "truncated, 50,000 in all"
    assert failure.detail["order"] == 42
    assert failure.detail["body"].endswith("… (truncated, 12,000,000 characters)")
    assert len(failure.text) < DEFAULT_LIMITS.message + DEFAULT_LIMITS.trace + 200
    assert len(json.dumps(failure.structure())) < 2 * DEFAULT_LIMITS.detail


def test_longest_subjects_stay_within_size_limit() -> None:
    subjects = (Subject(f"{number}" + "é" * 9_000, "💥" * 9_000) for number in range(200))
    failure = attribution(attribute(ValueError(), *subjects))

    structure = json.dumps(failure.structure(), ensure_ascii=False)
    assert len(structure) < DEFAULT_LIMITS.subjects * (2 * (DEFAULT_LIMITS.subject + 50) + 50)
    assert all("… (truncated, 9,000 characters)" in subject.id for subject in failure.subjects)
