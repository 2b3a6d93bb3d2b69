"""Property tests: arbitrary payloads and exceptions survive dead-lettering, display and recovery."""

import os
import traceback

import pytest
from django.db import transaction
from django.urls import reverse
from hypothesis import HealthCheck, assume, example, given, settings
from hypothesis import strategies as st

from queues import InvalidMessage, Subject, attribute, detail, send_many
from queues.conf import conf
from queues.core.exceptions import PayloadUnreadable
from queues.core.new_messages import NewMessage
from queues.core.payloads import decode_payload
from queues.core.registry import registry
from tests.support import roundtrip
from tests.support.json_values import is_identical
from tests.support.roundtrip import (
    download_payload,
    drain_until_dead_lettered,
    fix_and_recover,
    insert,
    logged_in_client,
    register_failing_handler,
)

pytestmark = pytest.mark.django_db

example_settings = settings(
    max_examples=int(os.environ.get("EXACTNESS_EXAMPLES", "25")),
    deadline=None,
    suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow],
)


class _Rollback(Exception):
    """Rolls an example back."""


def run_isolated(test):
    """Run one Hypothesis example with its own handler registry, and roll it back.

    A failure is re-raised as plain text, because the generated exceptions can crash pytest's reporting.
    """
    report = ""
    try:
        with registry.temporary(), transaction.atomic():
            try:
                test()
            except BaseException as exc:
                report = f"{type(exc).__name__} {repr(exc)[:500] if type(exc) is AssertionError else ''}\n"
                report += "".join(traceback.format_tb(exc.__traceback__))
            raise _Rollback
    except _Rollback:
        pass
    if report:
        raise AssertionError(report) from None


# --- JSON documents as other programs may write them

numbers = st.one_of(
    st.integers().map(str),
    st.integers(min_value=10**18, max_value=10**40).map(str),
    st.floats(allow_nan=False, allow_infinity=False).map(repr),
    st.sampled_from(["1e400", "-1e400", "-0.0", "-0", "1E5", "1e-400", "1.10", "0.1000000000000000055", "9" * 5_000]),
)
characters = st.one_of(
    st.characters(codec="utf-8", exclude_characters='"\\', exclude_categories=["Cc", "Cs"]),
    st.sampled_from(["\\u0000", "\\ud800", "\\udfff", "\\ud83e\\udd8a", "\\n", '\\"', "\\\\", "\\/", "\\u0001", "🦊"]),
)
texts = st.lists(characters, max_size=8).map(lambda parts: f'"{"".join(parts)}"')
space = st.sampled_from(["", " ", "\n\t"])


def containers(inner):
    member = st.tuples(texts, space, inner).map(lambda part: f"{part[0]}{part[1]}:{part[1]}{part[2]}")
    return st.one_of(
        st.lists(inner, max_size=4).map(lambda items: f"[{','.join(items)}]"),
        st.lists(member, max_size=4).map(lambda members: f"{{{', '.join(members)}}}"),
    )


json_texts = st.recursive(st.one_of(numbers, texts, st.sampled_from(["true", "false", "null"])), containers)


@example_settings
@given(text=json_texts)
@example(text='{"b": 1, "a": {"z": 0, "y": -0.0}}')
@example(text='{"a": 1, "a": 2}')
@example(text='{"a\\u0000": "\\ud800"}')
@example(text="9" * 5_000)
@example(text="[" * 100 + "1e400" + "]" * 100)
@pytest.mark.slow
def test_json_bytes_survive_dead_lettering_and_recovery(text):
    def check():
        handler = register_failing_handler()
        raw = text.encode()
        send_many([NewMessage(type=roundtrip.TYPE, raw=raw)])
        expected = decode_payload(None, raw, limits=conf().payload_limits())

        letter = drain_until_dead_lettered()
        assert is_identical(handler.payloads[0], expected)
        assert is_identical(decode_payload(None, download_payload(letter), limits=conf().payload_limits()), expected)
        assert bytes(letter.envelope_raw) == download_payload(letter) == raw
        assert logged_in_client().get(reverse("deadletters:letter_detail", args=[letter.pk])).status_code == 200
        assert fix_and_recover(letter, handler)
        assert is_identical(handler.payloads[1], expected)

    run_isolated(check)


@pytest.mark.slow
@example_settings
@given(raw=st.one_of(st.binary(max_size=200), json_texts.map(str.encode), json_texts.map(lambda t: t.encode("utf-16"))))
@example(raw=b"\xff")
@example(raw=b"NaN")
@example(raw=b'{"a":' * 101 + b"1" + b"}" * 101)
def test_arbitrary_bytes_are_preserved(raw):
    try:
        expected = decode_payload(None, raw, limits=conf().payload_limits())
    except PayloadUnreadable:
        expected = _UNREADABLE

    def check():
        handler = register_failing_handler()
        insert("{}", raw=raw)
        letter = drain_until_dead_lettered()
        assert (letter.cause == "unreadable") == (expected is _UNREADABLE)
        assert handler.payloads == [] or is_identical(handler.payloads[0], expected)
        assert download_payload(letter) == raw
        page = logged_in_client().get(reverse("deadletters:letter_detail", args=[letter.pk]))
        assert page.status_code == 200
        if expected is not _UNREADABLE:
            assert fix_and_recover(letter, handler)
            assert is_identical(handler.payloads[1], expected)
        else:
            logged_in_client().post(reverse("deadletters:letter_recover", args=[letter.pk]))
            again = drain_until_dead_lettered()
            assert (again.pk, again.occurrence_count, bytes(again.envelope_raw)) == (letter.pk, 2, raw)

    run_isolated(check)


_UNREADABLE = object()

any_text = st.text(st.characters(exclude_categories=[]))  # Includes lone surrogates.
values = st.recursive(
    st.one_of(st.none(), st.booleans(), st.integers(), st.floats(allow_nan=False, allow_infinity=False), any_text),
    lambda inner: st.one_of(st.lists(inner, max_size=4), st.dictionaries(any_text, inner, max_size=4)),
    max_leaves=10,
)


@pytest.mark.slow
@example_settings
@given(value=values)
def test_python_value_survives_dead_lettering_and_recovery(value):
    def check():
        handler = register_failing_handler()
        try:
            roundtrip.send(roundtrip.TYPE, value)
        except InvalidMessage:
            assume(False)

        letter = drain_until_dead_lettered()
        assert fix_and_recover(letter, handler)
        assert len(handler.payloads) == 2
        assert all(payload == value for payload in handler.payloads)

    run_isolated(check)


# --- exceptions


class Unprintable(Exception):
    def __str__(self):
        raise RuntimeError("no text")

    __repr__ = __str__


class BrokenAttributes(Exception):
    __class__ = property(lambda self: 1 / 0)
    __cause__ = property(lambda self: 1 / 0)
    args = property(lambda self: 1 / 0)


class NonStringStr(Exception):
    def __str__(self):
        return 42


class InterruptingStr:
    def __str__(self):
        raise KeyboardInterrupt

    __repr__ = __str__


def cyclic():
    one, other = ValueError("one"), ValueError("other")
    one.__cause__, other.__context__ = other, one
    return one


unusual_exceptions = st.sampled_from([
    Unprintable, BrokenAttributes, NonStringStr, cyclic,
    lambda: ValueError("x" * 1_000_000), lambda: KeyError(Unprintable()),
    lambda: SystemExit(3), lambda: GeneratorExit(), lambda: StopIteration(7), lambda: RecursionError("deep"),
    lambda: MemoryError(), lambda: UnicodeDecodeError("utf-8", b"\xff", 0, 1, "bad"),
    lambda: OSError(2, "no", "\ud800"),
])  # fmt: skip
simple_exceptions = st.builds(lambda text: lambda: ValueError(text), any_text)


def _group(exception_factories):
    return lambda: ExceptionGroup("several", [_exception(build_exception()) for build_exception in exception_factories])


def _exception(exc):
    return exc if isinstance(exc, Exception) else RuntimeError(type(exc).__name__)


def _chain(exception_factories):
    def build_exception():
        first = exception_factories[0]()
        for factory in exception_factories[1:]:
            BaseException.__dict__["__context__"].__set__(first, factory())
        return first

    return build_exception


exception_factories = st.recursive(
    st.one_of(unusual_exceptions, simple_exceptions),
    lambda inner: st.one_of(
        st.lists(inner, min_size=1, max_size=4).map(_group), st.lists(inner, min_size=2, max_size=3).map(_chain)
    ),
    max_leaves=6,
)
anything = st.one_of(
    any_text,
    st.floats(),
    st.integers(),
    st.binary(),
    st.just(InterruptingStr),
    st.dictionaries(any_text, st.floats(), max_size=2),
)


@example_settings
@given(
    build_exception=exception_factories,
    subject_type=anything,
    subject_id=anything,
    extra=st.dictionaries(st.text(max_size=20), anything, max_size=3),
)
@pytest.mark.slow
def test_any_exception_produces_a_recoverable_letter(build_exception, subject_type, subject_id, extra):
    def check():
        handler = register_failing_handler(
            lambda: detail(attribute(build_exception(), Subject(subject_type, subject_id)), extra), max_attempts=1
        )
        roundtrip.send(roundtrip.TYPE, {"order_id": "42"})

        letter = drain_until_dead_lettered()
        assert letter.error_text
        assert letter.error_line
        assert len(letter.error_text) < 50_000
        for url_name in ("letter_detail", "letter_export"):
            assert logged_in_client().get(reverse(f"deadletters:{url_name}", args=[letter.pk])).status_code == 200
        assert fix_and_recover(letter, handler)

    run_isolated(check)
