"""Grouping by the statement that failed, and finding the application among the frames."""

import traceback
from itertools import count

import pytest

from deadletters.common.failures.failure import attribution
from deadletters.contents.errors.tracebacks import PartKind, split_traceback
from tests.support.error_texts import HANDLER_FRAME, LIBRARY_FRAME, format_error, get_fingerprint, get_hash

SITE = "/srv/v/lib/python3.11/site-packages"
RUNNER = f"{SITE}/celery/app/trace.py:trace_task"


@pytest.fixture
def fail(tmp_path):
    """Run a new release of a module, and return its error text."""
    releases = count()

    def run(source, *, on_disk=None, describe=lambda error: attribution(error).text, **variables):
        path = tmp_path / str(next(releases)) / "shop" / "jobs.py"
        path.parent.mkdir(parents=True)
        path.write_text(source if on_disk is None else on_disk)
        with pytest.raises((KeyError, ValueError)) as caught:
            exec(compile(source, path, "exec"), {"order": {}, **variables})
        return describe(caught.value.with_traceback(caught.tb.tb_next))

    return run


@pytest.mark.parametrize(
    "source",
    [
        "rate = order['a']\ncode = order['b']",
        "token = order['a']\ntoken = order.pop('b')",
        "dict(\n    rate=order['a'],\n    code=order['b'],\n)",
        "if order:\n    raise ValueError(\n        'full'\n    )\nraise ValueError(\n    'empty'\n)",
    ],
)
def test_failing_lines_differ_but_share_a_site(fail, source):
    first, second = get_fingerprint(fail(source)), get_fingerprint(fail(source, order={"a": 1}))

    assert first.value != second.value
    assert first.site == second.site


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("x=order['a']", '\n\nx = order["a"]  # It\'s needed.'),
        ("x = 1 + order['a'] | 2", "x = (\n    1\n    + order['a']\n    | 2\n)"),
        ("dict(a='é,', b=order['a'])", "dict(\n    a='é,',  # One, two\n    b=order['a'],\n)"),
        ("raise ValueError('it\\'s gone')", 'raise ValueError(\n    "it\'s "\n    "gone"\n)'),
        ("if 1 and \\\n  order['a']:\n    pass", "if (\n    1\n    and order['a']\n):\n    x = 1"),
        ("a, b = 1, order['a']", "a, b = (\n    1,\n    order['a'],\n)"),
        ("order.copy().pop('a')", "(\n    order\n    .copy()\n    .pop('a')\n)"),
        ("token = order['a']", "token = (\n    order['a']\n)"),
    ],
)
def test_reformatting_keeps_the_group(fail, before, after):
    assert get_hash(fail(before)) == get_hash(fail(after))


def test_statement_matches_the_tracebacks_of_python(fail):
    source = "dict(a=1, b=order['a'])"
    native = fail(source, describe=lambda error: "".join(traceback.format_exception(error)))
    python_3_13 = format_error("KeyError", "/a/shop/jobs.py:<module>").replace(
        "call(0)\n    ~~~~^^", "dict(\n        a=1,\n        b=order['a'],\n          ~~~~~^^^^^\n    )"
    )

    assert get_hash(fail(source)) == get_hash(native) == get_hash(python_3_13)


def test_changed_file_is_treated_as_missing(fail):
    changed = fail("order['a']", on_disk="import unrelated")

    assert "unrelated" not in changed
    assert get_hash(changed) == get_hash(fail("order['a']", on_disk=""))


@pytest.mark.parametrize(
    "source",
    [
        "dict(password='%s', b=order['a'])",
        "{\n'api_key':\n'%s',\n1: order['a']}",
        "order['postgres://ann:%s@db']",
        """order['{"password": "%s"}']""",
    ],
)
def test_secret_in_source_does_not_change_the_fingerprint(fail, source):
    assert get_hash(fail(source % "xqZzyvKw")) == get_hash(fail(source % "bRfkpmTjLs"))


def test_line_does_not_count_for_a_soft_time_limit():
    text = format_error("billiard.exceptions.SoftTimeLimitExceeded", HANDLER_FRAME)

    assert get_hash(text) == get_hash(text.replace("call(0)", "wait()"))


@pytest.mark.parametrize(
    "wrapper",
    [
        "sentry_sdk/utils.py:reraise",
        "celery_once/tasks.py:run",
        "opentelemetry/a.py:f",
        "new/a.py:wrapper",
        "deadletters_client/deadletters/client/a.py:f",
    ],
)
def test_installed_task_is_application_code(wrapper):
    installed, checkout = (
        format_error(
            "KeyError",
            RUNNER,
            f"{SITE}/{wrapper}",
            f"{root}/shop/jobs.py:run",
            f"{root}/shop/mail.py:send",
            LIBRARY_FRAME,
        )
        for root in (SITE, "/app")
    )

    assert get_fingerprint(installed) == get_fingerprint(checkout)
    assert [part.frames for part in split_traceback(installed)[0].parts if part.kind is PartKind.IN_APP] == [2]


def test_driver_of_the_result_backend_is_not_application_code():
    text = format_error("OSError", RUNNER, f"{SITE}/celery/backends/redis.py:set", f"{SITE}/redis/client.py:send")

    assert get_fingerprint(text).location == ""


@pytest.mark.parametrize(
    ("text", "custom_key", "groups"),
    [
        ("billiard.exceptions.TimeLimitExceeded: TimeLimitExceeded(5,)", None, 2),
        (None, None, 2),
        ("A consumer rejected the message in the queue work.", "rabbitmq rejected work", 2),
        ("Timeout", "bank-down", 1),
        (format_error("KeyError", HANDLER_FRAME), None, 1),
    ],
)
def test_message_type_counts_only_without_frames(text, custom_key, groups):
    assert len({get_fingerprint(text, custom_key=custom_key, message_type=name).value for name in "ab"}) == groups
