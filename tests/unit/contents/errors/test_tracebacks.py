"""Splitting error texts for display."""

import traceback
from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st

from deadletters.contents.errors.tracebacks import PartKind, Relation, split_traceback

HEADER = "Traceback (most recent call last):"
CAUSE = "The above exception was the direct cause of the following exception:"
CONTEXT = "During handling of the above exception, another exception occurred:"
LINES = st.lists(
    st.sampled_from(
        [
            '  File "/srv/shop/a.py", line 3, in f',
            '  File "/srv/venv/lib/python3.11/site-packages/x/y.py", line 3, in g',
            '  File "<frozen runpy>", line 1, in h',
            "    call()",
            "    ~~~~^^",
            "ValueError: x",
            "",
            HEADER,
            CAUSE,
            CONTEXT,
            "Caused by:",
            "  | ValueError: in a group",
            "  +-+---------------- 1 ----------------",
            "    +---------------- ... ----------------",
            "  + Exception Group Traceback (most recent call last):",
            '  |   File "/srv/shop/b.py", line 3, in f',
        ]
    )
)


@given(LINES, st.sampled_from([[], [HEADER], ["ValueError: x", HEADER], ["two", "lines", "", HEADER, HEADER]]))
def test_every_line_is_preserved(lines, head):
    text = "\n".join([*head, *lines])

    visible = [
        line for exception in split_traceback(text) for part in exception.parts for line in part.text.split("\n")
    ]
    assert Counter(filter(None, visible)) == Counter(filter(None, text.split("\n")))


def get_kinds(exception):
    return [part.kind for part in exception.parts]


def test_consecutive_library_frames_are_collapsed():
    (exception,) = split_traceback(
        'ValueError: x\nTraceback (most recent call last):\n  File "/srv/a.py", line 1, in f\n    g()\n'
        '  File "/x/site-packages/b.py", line 1, in g\n    h()\n    ^^^\n'
        '  File "/usr/lib/python3.11/c.py", line 1, in h\n    i()\n'
        "ValueError: x"
    )

    assert get_kinds(exception) == [
        PartKind.MESSAGE,
        PartKind.HEADER,
        PartKind.IN_APP,
        PartKind.LIBRARY,
        PartKind.REPEATED,
    ]
    assert exception.parts[2].text.endswith("    g()")
    assert exception.parts[3].frames == 2


def test_in_app_paths_override_library_detection():
    text = f'E: x\n{HEADER}\n  File "/venv/site-packages/shop/a.py", line 1, in f\n  File "/srv/b.py", line 1, in g'

    assert PartKind.LIBRARY in get_kinds(split_traceback(text)[0])
    assert PartKind.LIBRARY not in get_kinds(split_traceback(text, in_app_paths=["/venv/site-packages/shop/"])[0])


def test_last_frame_is_shown_without_application_frames():
    frame = '  File "/venv/site-packages/shop/{}.py", line 1, in f'
    (exception,) = split_traceback("\n".join(["E: x", HEADER, frame.format("a"), frame.format("b"), "E: x"]))

    (visible,) = [part for part in exception.parts if part.kind is PartKind.IN_APP]
    assert "shop/b.py" in visible.text


def test_other_languages_are_unchanged():
    (exception,) = split_traceback("System.Exception: no\n   at Shop.Pay()\n   at Shop.Run()")

    assert get_kinds(exception) == [PartKind.MESSAGE, PartKind.TEXT]
    assert exception.parts[1].text == "   at Shop.Pay()\n   at Shop.Run()"


def build_chained_exception():
    try:
        try:
            try:
                raise KeyError("first")
            except KeyError as exc:
                raise TypeError("second") from exc
        except TypeError:
            third = ValueError("third")
            third.add_note("look at the map")
            raise third  # noqa: B904 - tests implicit chaining
    except ValueError as exc:
        return exc


def test_native_chain_is_reversed():
    chain = split_traceback("".join(traceback.format_exception(build_chained_exception())).strip())

    messages = [next(part.text for part in exception.parts if part.kind is PartKind.MESSAGE) for exception in chain]
    assert messages == ["ValueError: third", "TypeError: second", "KeyError: 'first'"]
    assert [exception.relation for exception in chain] == [Relation.NONE, Relation.CONTEXT, Relation.CAUSE]
    assert any("look at the map" in part.text for part in chain[0].parts)


def test_stored_chain_keeps_its_order():
    stored = f'shop.Down: x\n{HEADER}\n  File "/srv/a.py", line 1, in f\nshop.Down: x'
    chain = split_traceback(f"{stored}\n\nCaused by:\nConnectionError: refused")

    assert [exception.relation for exception in chain] == [Relation.NONE, Relation.INNER]
    assert get_kinds(chain[1]) == [PartKind.SEPARATOR, PartKind.MESSAGE]
    assert chain[1].parts[1].text == "ConnectionError: refused"


def test_repeated_message_is_separated_from_notes():
    (exception,) = split_traceback(f'E: x\n{HEADER}\n  File "/srv/a.py", line 1, in f\nE: x\nlook at the map')

    assert get_kinds(exception)[-2:] == [PartKind.REPEATED, PartKind.TEXT]
    assert exception.parts[-1].text == "look at the map"


def test_exception_group_members_are_split():
    def with_traceback(exc):
        try:
            raise exc
        except Exception as caught:
            return caught

    group = with_traceback(ExceptionGroup("two", [with_traceback(ValueError("a")), with_traceback(OSError("b"))]))
    chain = split_traceback("".join(traceback.format_exception(group)).strip())

    assert [exception.relation for exception in chain] == [Relation.NONE, Relation.MEMBER, Relation.MEMBER]
    for exception, message in zip(chain, ("two", "ValueError: a", "OSError: b"), strict=True):
        assert any(message in part.text for part in exception.parts if part.kind is PartKind.MESSAGE)


@pytest.mark.parametrize("text", ["x" * 64_000, "\n" * 64_000, f"{HEADER}\n" * 2_000, "  + | " * 10_000, " |" * 32_000])
def test_long_malformed_text_is_accepted(text):
    assert split_traceback(text)


def test_repeated_frame_marker_belongs_to_frame():
    def endless():
        endless()

    try:
        endless()
    except RecursionError as exc:
        (exception,) = split_traceback("".join(traceback.format_exception(exc)).rstrip())

    message = [part.text for part in exception.parts if part.kind is PartKind.MESSAGE]
    assert message == ["RecursionError: maximum recursion depth exceeded"]
    assert "more times]" in next(part.text for part in exception.parts if part.kind is PartKind.IN_APP)


def test_cause_with_same_message_is_marked_repeated():
    stored = f'shop.Declined: no\n{HEADER}\n  File "/srv/a.py", line 1, in f\nshop.Declined: no\n\nCaused by:'

    assert [exception.is_repeated for exception in split_traceback(f"{stored}\nshop.Declined: no")] == [False, True]
    assert [exception.is_repeated for exception in split_traceback(f"{stored}\nshop.Declined: stolen")] == [
        False,
        False,
    ]


def test_java_trace_shows_its_causes_and_the_applications_frames():
    lines = [
        "org.springframework.kafka.listener.ListenerExecutionFailedException: Listener failed",
        "\tat org.springframework.kafka.listener.Container.invoke(Container.java:9)",
        "\tat java.base/java.lang.Thread.run(Thread.java:840)",
        "Caused by: shop.CardDeclined: The card",
        "was declined",
        "\tat shop.Billing.charge(Billing.java:42)",
        "\tat shop.Billing$$SpringCGLIB$$0.charge(Unknown Source)",
        "\t... 2 more",
        "\tSuppressed: java.io.IOException: Closed",
        "Caused by: java.net.ConnectException: Refused",
        "\tat java.base/sun.nio.ch.Net.connect0(Native Method)",
        "\tat java.base/sun.nio.ch.Net.connect(Net.java:579)",
    ]

    chain = split_traceback("\n".join(lines))

    assert [exception.relation for exception in chain] == [Relation.NONE, Relation.INNER, Relation.INNER]
    assert [[(part.kind, part.frames) for part in exception.parts] for exception in chain] == [
        [("message", 0), ("library", 2)],
        [("message", 0), ("text", 0), ("in-app", 1), ("library", 1), ("text", 0)],
        [("message", 0), ("in-app", 1), ("library", 1)],
    ]
    shown = "\n".join(part.text for exception in chain for part in exception.parts)
    assert shown.split("\n") == [line.removeprefix("Caused by: ") for line in lines]
