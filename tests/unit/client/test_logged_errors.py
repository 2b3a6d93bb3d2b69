"""The option `logged_errors`, and the three that it has replaced."""

import pytest

from deadletters.client.storage.capture import Capture, Options

TASKS = ("mail.send", "mail.ping", "other")
ALL, EXCEPTIONS = "error_logged", "exception_logged"
REPLACED = [
    ({"fail_on_logged_exception": True}, [EXCEPTIONS] * 3),
    ({"fail_on_logged_exception": False}, [None] * 3),
    ({"fail_on_logged_exception": False, "fail_on_logged_error": ["mail.*"]}, [ALL, ALL, None]),
    ({"fail_on_logged_error": ["mail.*"], "ignore_logged_errors": ["*.ping"]}, [ALL, None, None]),
    ({"fail_on_logged_error": ["mail.*"], "ignore_logged_errors": ["*"]}, [None] * 3),
    ({"fail_on_logged_error": ["*"], "fail_on_logged_exception": False}, [ALL] * 3),
    ({"ignore_logged_errors": ["mail.*"], "logged_errors": {"mail.send": "all"}}, [ALL, None, None]),
]


def list_reasons(**options):
    return list(map(Options(**options).get_logged_reason, TASKS))


def test_logged_errors_give_no_letters_by_default():
    assert list_reasons() == [None] * 3


def test_first_pattern_that_matches_decides():
    option = {"mail.ping": "exceptions", "mail.*": "all", "*": "none"}

    assert list_reasons(logged_errors=option) == [ALL, EXCEPTIONS, None]


@pytest.mark.parametrize("value", [["mail.*"], "all", {"mail.*": True}, {"a": "any"}, {"*": "none", "a": "all"}])
def test_invalid_option_is_named(value):
    with pytest.raises(ValueError, match="logged_errors"):
        Options(logged_errors=value)


@pytest.mark.parametrize("value", ["mail.*", True, [ValueError]])
def test_replaced_option_must_be_a_list_of_names(value):
    with pytest.raises(ValueError, match="fail_on_logged_error"):
        Options(fail_on_logged_error=value)


@pytest.mark.parametrize(("options", "reasons"), REPLACED)
def test_replaced_options_keep_their_effect(options, reasons):
    assert list_reasons(**options) == reasons


@pytest.mark.parametrize(("options", "reasons"), REPLACED)
def test_warning_names_the_replaced_options_and_an_option_with_their_effect(tmp_path, options, reasons):
    (warning,) = Capture(tmp_path, "", Options(warn_if_temporary=False, **options)).find_warnings()

    advice = warning.partition("Set ")[2].removesuffix(" instead.")
    assert [name for name in options if name not in warning] == []
    assert list_reasons(**eval(f"dict({advice})")) == reasons


def test_current_options_cause_no_warning(tmp_path):
    options = Options(warn_if_temporary=False, logged_errors={"*": "none"})

    assert list(Capture(tmp_path, "", options).find_warnings()) == []
