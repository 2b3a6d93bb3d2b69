"""The title, the list line and the search text of an error agree, whichever program formatted it."""

import textwrap
import traceback

import pytest

from deadletters.common.failures.failure import attribution
from deadletters.contents.errors.error_lines import mask_error_line, mask_other_error_lines
from deadletters.contents.errors.fingerprints import compute_fingerprint


def raised(exception, cause=None, note=None):
    if note:
        exception.add_note(note)
    try:
        raise exception from cause
    except BaseException:
        return exception


def printed(exception):
    return "".join(traceback.format_exception(exception))


ERROR = printed(raised(ValueError("no order")))
GROUP = printed(raised(ExceptionGroup("two", [raised(KeyError("a")), raised(OSError("b"))])))
SYNTAX = SyntaxError("bad", ("rule.py", 1, 2, "a b\n"))
CHAIN = printed(raised(ValueError("no order"), raised(KeyError("zebra"))))
JAVA = (
    "java.lang.RuntimeException: wrapper\n\tat shop.A.run(A.java:1)\n"
    "Caused by: java.io.IOException: disk\n\tat shop.B.write(B.java:2)"
)
CASES = [
    (ERROR, "ValueError: no order"),
    (ERROR.replace("\n", "\r\n"), "ValueError: no order"),
    (f"ERROR:root:Task failed\n{ERROR}", "ValueError: no order"),
    (f"[12:00] Task failed\n{ERROR}", "ValueError: no order"),
    (f"[12:00] {ERROR}", "ValueError: no order"),
    (CHAIN, "ValueError: no order"),
    (printed(raised(ValueError("no order"), KeyError("never raised"))), "ValueError: no order"),
    (printed(raised(ValueError("no order\nHint: retry"), note="OtherError: a note")), "ValueError: no order"),
    (printed(raised(ValueError())), "ValueError"),
    (ERROR.replace("\n", "\n" + '  File "a.py", line 1, in f\n' * 5_000, 1), "ValueError: no order"),
    (f"no order\n{ERROR}", "ValueError: no order"),
    (textwrap.indent(CHAIN, "    "), "ValueError: no order"),
    (textwrap.indent(CHAIN, "web-1 | "), "ValueError: no order"),
    (printed(raised(OSError("gave up\nlast error: timeout"))), "OSError: gave up"),
    (printed(raised(OSError(f"child failed\n{CHAIN}"))), "OSError: child failed"),
    (printed(raised(TypeError("outer"), raised(OSError(f"child failed\n{CHAIN}")))), "TypeError: outer"),
    (printed(raised(TypeError("outer"), OSError(f'\n"""\n{CHAIN}"""'))), "TypeError: outer"),
    (
        printed(raised(ExceptionGroup("one", [raised(KeyError("a"), raised(OSError("b")))]))),
        "ExceptionGroup: one (1 sub-exception)",
    ),
    (GROUP, "ExceptionGroup: two (2 sub-exceptions)"),
    (GROUP.strip(), "ExceptionGroup: two (2 sub-exceptions)"),
    (printed(SYNTAX), "SyntaxError: bad"),
    (printed(raised(SYNTAX)), "SyntaxError: bad"),
    (attribution(raised(OSError(f"remote\n{CHAIN}"), raised(KeyError("a")))).text, "OSError: remote"),
    (JAVA, "java.io.IOException: disk"),
    ("Unhandled exception. System.Exception: a\n ---> Shop.Declined: no\n   at Shop.A.Run()", "Shop.Declined: no"),
    ("/srv/a.js:1\n  x.y\n    ^\n\nTypeError: x is null\n    at run (/srv/a.js:1:5)", "TypeError: x is null"),
    ("exiting\npanic: no order\n\ngoroutine 1 [running]:\nmain.run()\n\t/src/a.go:4 +0x1d", "panic: no order"),
    ("/app/a.rb:4:in `charge': no funds (Declined)\n\tfrom /app/b.rb:7:in `run'", "Declined: no funds"),
]


@pytest.mark.parametrize(("text", "line"), CASES, ids=range(len(CASES)))
def test_line_and_title_name_the_exception(text, line):
    assert mask_error_line(text) == line
    assert compute_fingerprint(text, cause="imported", reason=0).title == line.partition(":")[0].rpartition(".")[2]


def test_exception_with_a_very_long_message_is_found():
    text = printed(raised(ValueError("x" * 70_000)))

    assert mask_error_line(text).startswith("ValueError: xxx")
    assert compute_fingerprint(text, cause="imported", reason=0).title == "ValueError"


def test_plain_text_is_shown_by_its_first_line():
    assert mask_error_line("\n the bank said no\ntry later") == "the bank said no"


def test_other_exceptions_of_the_chain_can_be_searched():
    assert "KeyError: 'zebra'" in mask_other_error_lines(CHAIN, 1_000)
    assert "java.lang.RuntimeException: wrapper" in mask_other_error_lines(JAVA, 1_000)


def test_secrets_are_masked():
    text = printed(raised(ValueError("password=hunter2"), raised(OSError("amqp://shop:hunter2@broker"))))

    assert "hunter2" not in "".join([mask_error_line(text), *mask_other_error_lines(text, 1_000)])


@pytest.mark.parametrize(
    "text",
    [
        'ValueError: {"value": "hunter2",\n "order": 1,\n "name": "password"}',
        "password:\n  hunter2\n    at a.b(C.java:1)",
        "Bad key -----BEGIN " + "PRIVATE KEY-----\nabc\nhunter2\n\tat a.b(C.java:1)",
    ],
)
def test_value_is_masked_when_another_line_makes_it_secret(text: str) -> None:
    assert "hunter2" not in mask_error_line(text)
